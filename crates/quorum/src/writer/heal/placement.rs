//! Chooses the node for a new member.

use std::cmp::Reverse;

use types::{AzName, Membership, NodeName, SegmentMember, Way};

use super::Cause;

/// A node that answers and takes new segments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    pub node: NodeName,
    pub az: AzName,
    pub address: String,
    pub free_bytes: u64,
}

impl Cause {
    /// Returns the explanation for people if [`rank_candidates`] finds no node.
    pub fn lack_of_node(&self, old: &SegmentMember) -> String {
        match self {
            Cause::Ordered(address) if !old.share.is_whole() => format!(
                "{address} does not answer, is draining, has a member already, or is in another zone that holds share {}",
                old.share
            ),
            Cause::Ordered(address) => {
                format!("{address} does not answer, is draining, or has a member already")
            }
            Cause::Gone | Cause::Unavailable => {
                format!(
                    "there is no spare node in zone {}; start one, and add it to the list of nodes",
                    old.az
                )
            }
        }
    }
}

/// Whether the successor of `old` may be in the zone `az`: no zone gets a share twice.
pub fn may_hold(membership: &Membership, old: &SegmentMember, az: &AzName) -> bool {
    let mut others = membership.holders(old.share);
    !membership.has_shares()
        || *az == old.az
        || others.all(|other| other.az != *az || other.way != Way::Stays)
}

/// Returns the nodes that may take the place of `old`, the best one first: its own if only the segment is gone, then the
/// emptiest of its zone. No node gets two of `members`. An order names its node, which may be in any zone.
pub fn rank_candidates<'a>(
    old: &SegmentMember,
    cause: &Cause,
    members: &[SegmentMember],
    candidates: &'a [Candidate],
) -> Vec<&'a Candidate> {
    let is_free = |candidate: &&Candidate| {
        let mut others = members.iter().filter(|member| member.segment != old.segment);
        others.all(|member| member.node != candidate.node)
    };
    let fits = |candidate: &&Candidate| match cause {
        Cause::Gone if old.is_unnamed() => candidate.address == old.address,
        Cause::Gone => candidate.az == old.az,
        Cause::Unavailable => candidate.az == old.az && candidate.node != old.node,
        Cause::Ordered(address) => candidate.address == *address,
    };
    let mut ranked: Vec<&Candidate> = candidates.iter().filter(is_free).filter(fits).collect();
    ranked.sort_by_key(|candidate| (candidate.node != old.node, Reverse(candidate.free_bytes)));
    ranked
}
