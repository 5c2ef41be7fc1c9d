//! Decides which volume to split and which segment to move: the nodes' sizes and the time go in, at most one step comes out.
//!
//! * `planner`: the order of the steps, and the waits that keep them from repeating
//! * `space`: when a holder is too large, and where a segment is better off
//!
//! Invariant: a volume with one share is never split here, because that gives up three of its six copies of each page.
//! A [`GrowthPlanner`] may be replaced at any moment. The new one waits again.

mod planner;
mod space;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use types::{AzName, Membership, NodeName, SegmentId, ShareCount, VolumeId};

pub use planner::GrowthPlanner;

#[derive(Clone, Copy, Debug)]
pub struct GrowthSettings {
    /// How long a need must last before a split or a move begins. With `None`, only unfinished splits continue.
    pub grow_after: Option<Duration>,
    /// The pages of a share above which its volume is split, however large the nodes are.
    pub max_share_bytes: Option<u64>,
}

/// A storage node that answers.
#[derive(Clone, Debug)]
pub struct Node {
    pub name: NodeName,
    pub az: AzName,
    pub address: String,
    pub free_bytes: u64,
    /// The largest segment that it takes. `None` if it is draining or too old.
    pub room_bytes: Option<u64>,
    pub max_segment_bytes: Option<u64>,
    /// The segments of all volumes, and their sizes.
    pub segments: u64,
    pub page_bytes: u64,
    pub log_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Condition {
    /// Every member has its pages, and no change is under way.
    Settled,
    /// A member is being replaced, or lacks pages or log.
    Healing,
    /// A share has yet to be split, or a store still has pages that it has given up.
    Splitting,
    /// The same, but this node's member must come back or be replaced first.
    SplitWaitsFor(NodeName),
}

/// The volume of a database.
#[derive(Clone, Debug)]
pub struct Volume {
    pub id: VolumeId,
    pub membership: Membership,
    pub condition: Condition,
    /// Of the members that answer.
    pub page_bytes: BTreeMap<SegmentId, u64>,
    /// Servers that are run by hand may not reach other nodes than those in their settings.
    pub is_managed: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Begin or continue a split into this many shares.
    Split(ShareCount),
    Move {
        from: NodeName,
        to: NodeName,
        address: String,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Split(count) => write!(f, "splitting into {count} shares"),
            Step::Move { from, to, .. } => write!(f, "moving the segment of node {from} to node {to}"),
        }
    }
}

#[derive(PartialEq, Eq, Default, Debug)]
pub struct Decision {
    pub start: Option<(VolumeId, Step)>,
    /// The volumes that need a step which is not possible, each with the reason and its remedy.
    pub obstacles: BTreeMap<VolumeId, String>,
}
