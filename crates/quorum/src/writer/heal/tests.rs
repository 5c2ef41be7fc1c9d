use std::time::Duration;

use types::{AzName, NodeName, Share};
use uuid::Uuid;

use super::*;
use crate::Monotonic;

const VDL: Lsn = Lsn(100);

fn member(name: char) -> SegmentMember {
    SegmentMember {
        segment: SegmentId(Uuid::from_u128(name.into())),
        node: NodeName(name.into()),
        az: AzName("az1".into()),
        address: name.into(),
        way: Way::Stays,
        share: Share::WHOLE,
    }
}

fn six() -> Membership {
    Membership::first(('A'..='F').map(member).collect())
}

/// G replaces F.
fn joint() -> Membership {
    joint_membership(&six(), vec![(member('F').segment, member('G'))])
}

fn planner() -> Planner {
    let mut planner = Planner::default();
    planner.replace_after = Some(Duration::from_secs(600));
    planner
}

/// Decides with one letter for each member: `v` votes, `.` is silent, `m` is missing, `d` is damaged, `p` lacks the pages, `l`
/// lacks the VDL, `u` has not persisted the membership, `n` is too new for its node.
fn decide(planner: &mut Planner, membership: Membership, letters: &str, seconds: u64) -> String {
    let view_of = |letter| MemberView {
        condition: match letter {
            '.' => Condition::Unavailable,
            'm' => Condition::Missing,
            'd' => Condition::Damaged,
            'n' => Condition::TooNew,
            _ => Condition::Voting,
        },
        scl: if "vpu".contains(letter) { VDL } else { Lsn(50) },
        indexed: if letter == 'p' { Lsn::INVALID } else { VDL },
        has_membership: letter != 'u',
    };
    let segments = membership.members.iter().map(|member| member.segment);
    let view = VolumeView {
        members: segments.zip(letters.chars().map(view_of)).collect(),
        membership,
        vdl: VDL,
    };
    let name = |segment: SegmentId| char::from(segment.0.as_bytes()[15]);
    match planner.decide(&view, Monotonic(Duration::from_secs(seconds))) {
        Decision::Replace(due) => format!("replace {}", String::from_iter(due.iter().map(|due| name(due.0)))),
        Decision::Finish(set) | Decision::Revert(set) => {
            set.members.iter().map(|member| name(member.segment)).collect()
        }
        other => format!("{other:?}"),
    }
}

#[test]
fn a_missing_member_is_replaced_immediately_and_a_silent_one_after_the_wait() {
    let planner = &mut planner();
    assert_eq!(decide(planner, six(), "vvvvvv", 0), "Healthy");
    assert_eq!(decide(planner, six(), "vvvv.m", 1), "replace F");
    assert_eq!(decide(planner, six(), "vvvv.d", 600), "Wait(Member)");
    assert_eq!(decide(planner, six(), "vvvv.d", 610), "replace EF");
    planner.replace_after = None;
    assert_eq!(decide(planner, six(), "vvvv.m", 611), "Wait(Member)");
}

#[test]
fn a_member_that_is_too_new_for_its_node_is_replaced_only_by_order() {
    let planner = &mut planner();
    assert_eq!(decide(planner, six(), "vvvvvn", 0), "Wait(Upgrade)");
    assert_eq!(decide(planner, six(), "vvvvvn", 86_400), "Wait(Upgrade)");
    assert_eq!(decide(planner, six(), "vvvvmn", 86_400), "replace E");
    planner.order(
        member('F').segment,
        "G".into(),
        Monotonic(Duration::from_secs(86_400)),
    );
    assert_eq!(decide(planner, six(), "vvvvvn", 86_400), "replace F");
}

#[test]
fn a_new_member_that_is_too_new_for_its_node_does_not_hold_up_healing() {
    assert_eq!(decide(&mut planner(), joint(), "vvvvv.n", 0), "ABCDEF");
}

#[test]
fn time_without_a_quorum_counts_against_no_member() {
    let planner = &mut planner();
    assert_eq!(decide(planner, six(), "vvv...", 0), "Wait(Quorum)");
    assert_eq!(decide(planner, six(), "vvv...", 900), "Wait(Quorum)");
    assert_eq!(decide(planner, six(), "vvvv..", 901), "Wait(Member)");
}

#[test]
fn a_change_ends_only_when_a_quorum_has_membership_log_and_pages() {
    let end = |letters| decide(&mut planner(), joint(), letters, 0);
    assert_eq!(end("vvvuuvu"), "Wait(Membership)");
    assert_eq!(end("vvvvv.l"), "Wait(Log)");
    assert_eq!(end("vvlll.v"), "Wait(Log)");
    assert_eq!(end("vvvpp.p"), "Wait(Pages)");
    assert_eq!(end("vvvvv.p"), "ABCDEG");
}

#[test]
fn a_change_is_taken_back_when_the_member_returns_or_the_new_one_fails() {
    assert_eq!(decide(&mut planner(), joint(), "vvvvvv.", 0), "ABCDEF");
    assert_eq!(decide(&mut planner(), joint(), "vvvvvvp", 0), "Wait(Pages)");
    let planner = &mut planner();
    assert_eq!(decide(planner, joint(), "vvvvv..", 0), "Wait(Log)");
    assert_eq!(decide(planner, joint(), "vvvvv..", 60), "ABCDEF");
}

#[test]
fn a_good_member_leaves_only_if_it_is_not_needed_and_after_its_pages_were_copied() {
    let planner = &mut planner();
    planner.order(member('F').segment, "G".into(), Monotonic::default());
    assert_eq!(decide(planner, six(), "vvv..v", 0), "Wait(Member)");
    assert_eq!(decide(planner, six(), "vvvppv", 0), "Wait(Pages)");
    assert_eq!(decide(planner, six(), "vvvv.v", 0), "replace F");
    assert_eq!(decide(planner, joint(), "vvvvvvp", 100), "Wait(Pages)");
    assert_eq!(decide(planner, joint(), "vvvvvvv", 200), "ABCDEG");
}

#[test]
fn a_new_member_goes_to_its_old_node_or_to_the_emptiest_free_one_of_its_zone() {
    let nodes = [
        ("A", "az1", 9),
        ("F", "az1", 1),
        ("G", "az1", 2),
        ("H", "az1", 3),
        ("I", "az2", 9),
    ];
    let candidates = nodes.map(|(name, az, free_bytes)| Candidate {
        node: NodeName(name.into()),
        az: AzName(az.into()),
        address: name.into(),
        free_bytes,
    });
    let ranked = |cause| -> String {
        let ranked = rank_candidates(&member('F'), &cause, &six().members, &candidates);
        ranked
            .iter()
            .map(|candidate| candidate.address.as_str())
            .collect()
    };
    assert_eq!(ranked(Cause::Gone), "FHG");
    assert_eq!(ranked(Cause::Unavailable), "HG");
    assert_eq!(ranked(Cause::Ordered("I".into())), "I");
    assert_eq!(ranked(Cause::Ordered("A".into())), "");
}
