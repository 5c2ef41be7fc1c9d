//! Finds out beforehand whether a split has the nodes and the space that it needs.

use std::cmp::Reverse;

use types::{AzName, Membership, NodeName, SegmentMember, Share, ShareCount, Way};

use super::{Candidate, halved};
use crate::shares::{ZONES, covers};

/// One new page member of a split.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SplitStep {
    pub share: Share,
    pub az: AzName,
    pub node: NodeName,
    pub address: String,
    /// The size of the parent, which it copies before it deletes the other half.
    pub bytes: u64,
}

/// The reason why a volume cannot be split with these nodes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SplitObstacle {
    #[error("shares need as many members in each of three zones; move members with quorumctl node replace")]
    Zones,
    #[error(
        "{count} shares need {count} nodes in each zone, and zone {az} lacks {lacking}; start more nodes, and add them to the list of nodes"
    )]
    Nodes {
        count: ShareCount,
        az: AzName,
        lacking: usize,
    },
    #[error(
        "a new holder of share {share} in zone {az} needs room for {} MB, but node {node} takes at most {} MB; free space there, or add a larger node",
        .bytes.div_ceil(1 << 20), .room_bytes >> 20
    )]
    Space {
        share: Share,
        az: AzName,
        node: NodeName,
        bytes: u64,
        room_bytes: u64,
    },
}

/// Returns the page members that a split to `count` shares has yet to add, in the order in which the volume's holder adds them. A candidate's
/// `free_bytes` is the largest segment that it takes, and `bytes` returns the size of a member's pages.
///
/// # Errors
/// See [`SplitObstacle`].
pub fn plan_split(
    current: &Membership,
    count: ShareCount,
    candidates: &[Candidate],
    bytes: impl Fn(&SegmentMember) -> u64,
) -> Result<Vec<SplitStep>, SplitObstacle> {
    let first = match current.has_shares() {
        true => Some(current.clone()).filter(|current| covers(current, ZONES, |_| true)),
        false => halved(current),
    };
    let first = first.ok_or(SplitObstacle::Zones)?;
    let divisor = if current.has_shares() { 1 } else { 2 };
    let staying = first.all_members().filter(|member| member.way != Way::Leaves);
    let mut holders =
        Vec::from_iter(staying.map(|member| (member.share, &member.az, bytes(member) / divisor)));
    let mut wanted = Vec::new();
    while let Some(parent) = holders
        .iter_mut()
        .filter(|(share, ..)| share.count() < count)
        .min_by_key(|(share, ..)| *share)
    {
        let (share, az, bytes) = *parent;
        let [kept, given] = share.halves().expect("a narrower share is wanted");
        *parent = (kept, az, bytes / 2);
        match holders.iter_mut().find(|half| (half.0, half.1) == (given, az)) {
            Some(half) => half.2 = bytes / 2,
            None => {
                holders.push((given, az, bytes / 2));
                wanted.push((given, az, bytes));
            }
        }
    }

    let is_free = |candidate: &&Candidate| current.all_members().all(|member| member.node != candidate.node);
    let mut free = Vec::from_iter(candidates.iter().filter(is_free));
    free.sort_by_key(|candidate| (Reverse(candidate.free_bytes), &candidate.node));
    free.dedup_by_key(|candidate| &candidate.node);
    let mut steps = Vec::new();
    for (at, &(share, az, bytes)) in wanted.iter().enumerate() {
        let Some(best) = free.iter().position(|candidate| candidate.az == *az) else {
            let lacking = wanted[at..].iter().filter(|other| other.1 == az).count();
            let az = az.clone();
            return Err(SplitObstacle::Nodes { count, az, lacking });
        };
        let Candidate {
            node,
            az,
            address,
            free_bytes,
        } = free.remove(best).clone();
        if free_bytes < bytes {
            let room_bytes = free_bytes;
            return Err(SplitObstacle::Space {
                share,
                az,
                node,
                bytes,
                room_bytes,
            });
        }
        steps.push(SplitStep {
            share,
            az,
            node,
            address,
            bytes,
        });
    }
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shares::tests::{count, member, volume};

    fn plan(
        current: &Membership,
        shares: u32,
        nodes_per_zone: u32,
        room: u64,
    ) -> Result<String, SplitObstacle> {
        let names = ["a", "b", "c"].map(|az| (0..nodes_per_zone).map(move |index| format!("{az}{index}")));
        let candidates = Vec::from_iter(names.into_iter().flatten().map(|name| {
            let SegmentMember {
                node, az, address, ..
            } = member(&name);
            Candidate {
                node,
                az,
                address,
                free_bytes: room,
            }
        }));
        let steps = plan_split(current, count(shares), &candidates, |_| 800)?;
        let of_a = steps.iter().filter(|step| step.az.0 == "a");
        Ok(Vec::from_iter(of_a.map(|step| format!("{} {}", step.share, step.bytes))).join(", "))
    }

    #[test]
    fn each_new_member_needs_room_for_its_parent() {
        assert_eq!(plan(&volume(1), 2, 2, 0).unwrap(), "");
        assert_eq!(plan(&volume(1), 4, 4, 400).unwrap(), "2/4 400, 3/4 400");
        assert_eq!(
            plan(&volume(2), 8, 8, 800).unwrap(),
            "2/4 800, 3/4 800, 4/8 400, 5/8 400, 6/8 400, 7/8 400"
        );
        assert!(matches!(
            plan(&volume(2), 4, 4, 799),
            Err(SplitObstacle::Space { .. })
        ));
    }

    #[test]
    fn a_zone_needs_a_node_for_each_share() {
        assert!(matches!(
            plan(&volume(2), 8, 5, 800),
            Err(SplitObstacle::Nodes { lacking: 3, .. })
        ));
        let mut lopsided = volume(1);
        lopsided.members[5].az = AzName("a".into());
        assert_eq!(plan(&lopsided, 2, 2, 800), Err(SplitObstacle::Zones));
    }

    #[test]
    fn an_interrupted_split_plans_only_the_rest() {
        let mut current = volume(2);
        current.page_members = volume(4).page_members.into_iter().step_by(2).collect();
        assert_eq!(plan(&current, 4, 4, 800).unwrap(), "3/4 800");
    }
}
