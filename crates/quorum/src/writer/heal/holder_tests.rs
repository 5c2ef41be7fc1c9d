use std::time::Duration;

use types::Share;

use super::*;
use crate::Monotonic;
use crate::shares::tests::{count, member, volume};

const VDL: Lsn = Lsn(100);

struct Volume {
    planner: Planner,
    membership: Membership,
    now: Monotonic,
}

impl Volume {
    fn new(shares: u32) -> Volume {
        let mut planner = Planner::default();
        planner.replace_after = Some(Duration::ZERO);
        Volume {
            planner,
            membership: volume(shares),
            now: Monotonic::default(),
        }
    }

    /// `troubles` has names with a suffix: `.` is silent, `m` is missing, `p` lacks the pages, `u` has not persisted the membership.
    fn view(&self, troubles: &str) -> VolumeView {
        let view_of = |member: &SegmentMember| {
            let trouble = troubles
                .split(' ')
                .find_map(|word| word.strip_prefix(&member.node.0));
            let condition = match trouble {
                Some(".") => Condition::Unavailable,
                Some("m") => Condition::Missing,
                _ => Condition::Voting,
            };
            let indexed = if trouble == Some("p") { Lsn::INVALID } else { VDL };
            (
                member.segment,
                MemberView {
                    condition,
                    scl: VDL,
                    indexed,
                    has_membership: trouble != Some("u"),
                },
            )
        };
        let members = self.membership.all_members().map(view_of).collect();
        VolumeView {
            membership: self.membership.clone(),
            vdl: VDL,
            members,
        }
    }

    /// Carries out the holders' steps until there is none. A new member's number is `spare`.
    fn run(&mut self, troubles: &str, spare: u32) -> HolderDecision {
        loop {
            let view = self.view(troubles);
            self.planner.decide(&view, self.now);
            let new = |az: &types::AzName, share: Share| SegmentMember {
                share,
                ..member(&format!("{az}{}", spare + share.index()))
            };
            self.membership = match self.planner.decide_for_holders(&view, self.now) {
                HolderDecision::Propose(next, _) => next,
                HolderDecision::Add(share, zones) => with_page_members(
                    &self.membership,
                    zones.iter().map(|az| (None, new(az, share))).collect(),
                ),
                HolderDecision::Replace(due) => {
                    let old = self.membership.member(due[0].0).unwrap();
                    with_page_members(
                        &self.membership,
                        vec![(Some(old.segment), new(&old.az, old.share))],
                    )
                }
                end => return end,
            };
        }
    }

    fn order(&mut self, shares: u32) {
        self.planner.order_split(count(shares), self.now);
    }

    fn zone_a(&self) -> String {
        let members = self.membership.all_members().filter(|member| member.az.0 == "a");
        let text = |member: &SegmentMember| format!("{} {} {}", member.node, member.share, member.way.name());
        Vec::from_iter(members.map(text)).join(", ").replace(" stays", "")
    }
}

#[test]
fn a_volume_is_split_from_one_share_to_four() {
    let mut volume = Volume::new(1);
    assert_eq!(volume.run("", 0), HolderDecision::Healthy);
    assert!(!volume.membership.has_shares());
    volume.order(4);
    assert_eq!(volume.run("b1p", 0), HolderDecision::Wait(Waiting::Pages));
    assert!(
        !volume.membership.has_shares(),
        "a voter without pages would be a holder"
    );
    assert_eq!(volume.run("", 0), HolderDecision::Healthy);
    assert_eq!(volume.zone_a(), "a0 0/4, a1 1/4, a2 2/4, a3 3/4");
}

#[test]
fn the_parents_keep_their_share_until_three_zones_have_the_half() {
    let mut volume = Volume::new(2);
    volume.order(4);
    assert_eq!(volume.run("c2p", 0), HolderDecision::Wait(Waiting::Pages));
    assert_eq!(volume.zone_a(), "a0 0/2, a1 1/2, a2 2/4");
    volume.planner = Planner::default();
    assert_eq!(
        volume.run("", 0),
        HolderDecision::Healthy,
        "the next holder continues"
    );
    assert_eq!(volume.zone_a(), "a0 0/4, a1 1/4, a2 2/4, a3 3/4");
}

#[test]
fn an_unfinished_split_is_taken_back_but_a_finished_one_is_not() {
    let mut volume = Volume::new(2);
    volume.order(4);
    volume.run("c3p", 0);
    volume.order(2);
    assert_eq!(volume.run("", 0), HolderDecision::Healthy);
    assert_eq!(volume.zone_a(), "a0 0/4, a1 1/2, a2 2/4");
    volume.order(1);
    volume.run("", 0);
    assert_eq!(volume.membership.share_count, count(2));
}

#[test]
fn a_store_narrows_only_under_a_settled_membership_with_three_zones() {
    let mut volume = Volume::new(4);
    volume.run("", 0);
    let parent = Share::new(0, count(2)).unwrap();
    let may_narrow = |troubles| volume.planner.may_narrow(&volume.view(troubles), parent);
    assert!(may_narrow("") && may_narrow("a3. b1p"));
    assert!(!may_narrow("a0u b0u c0u"));
    assert!(!may_narrow("c2.") && !may_narrow("c2p"));
}

#[test]
fn a_silent_page_member_stays_until_its_successor_has_pages() {
    let mut volume = Volume::new(4);
    volume.run("a2. a7p", 5);
    assert_eq!(
        volume.zone_a(),
        "a0 0/4, a1 1/4, a2 2/4 leaves, a3 3/4, a7 2/4 joins"
    );
    assert_eq!(volume.run("a2.", 5), HolderDecision::Healthy);
    assert_eq!(volume.zone_a(), "a0 0/4, a1 1/4, a3 3/4, a7 2/4");
    volume.run("a3m a8p", 5);
    assert_eq!(volume.zone_a(), "a0 0/4, a1 1/4, a7 2/4, a8 3/4 joins");
}

#[test]
fn a_replacement_is_taken_back_if_the_old_page_member_returns_first() {
    let mut volume = Volume::new(4);
    volume.run("a2. a7.", 5);
    assert_eq!(volume.run("a7.", 5), HolderDecision::Healthy);
    assert_eq!(volume.zone_a(), "a0 0/4, a1 1/4, a2 2/4, a3 3/4");
}

#[test]
fn a_silent_voter_loses_its_vote_and_stays_a_holder() {
    let mut volume = Volume::new(2);
    let old = volume.membership.members[1].clone();
    let new = SegmentMember {
        share: old.share,
        ..member("a7")
    };
    volume.membership = joint_membership(&volume.membership, vec![(old.segment, new)]);
    let Decision::Finish(next) = volume.planner.decide(&volume.view("a1. a7p"), volume.now) else {
        panic!("the new member votes");
    };
    volume.membership = next;
    assert_eq!(volume.run("a1. a7p", 0), HolderDecision::Wait(Waiting::Pages));
    assert_eq!(volume.zone_a(), "a0 0/2, a7 1/2, a1 1/2 leaves");
    assert!(!volume.membership.is_voter(old.segment));
    volume.run("a1.", 0);
    assert_eq!(volume.zone_a(), "a0 0/2, a7 1/2");
}
