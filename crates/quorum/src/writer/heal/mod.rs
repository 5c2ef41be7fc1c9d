//! Healing: the holder of an epoch replaces members. Its view of them goes in, and one proposal at a time comes out.
//!
//! ```text
//!              a member is due             the new member votes
//!  one set ───────────────────▶ joint ─────────────────────────▶ the new set
//!     ▲                           │
//!     └───────────────────────────┘ the old member is back, or the new one fails
//! ```
//!
//! The rules on which durability depends:
//! * The writer counts under a membership from the moment when it proposes it ([`crate::watermark::Watermarks::set_quorum`]).
//! * A change begins only when a write quorum of each set has persisted the current membership.
//! * Two memberships in a row have a set in common.
//! * A set is left alone only if a write quorum of it has the VDL and the pages.
//!
//! `holders` has the rules for page members and splits.
//!
//! Time decides only when a replacement is worth its cost.

#[cfg(test)]
mod holder_tests;
mod holders;
mod placement;
mod planner;
mod split_plan;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use types::{Lsn, Membership, SegmentId, SegmentMember, Way};

pub use holders::{HolderDecision, halved, with_page_members};
pub use placement::{Candidate, may_hold, rank_candidates};
pub use planner::Planner;
pub use split_plan::{SplitObstacle, SplitStep, plan_split};

/// The most members that one change replaces. With more missing, there is no write quorum.
pub const MAX_REPLACEMENTS: usize = 2;

/// A member's condition, as its writer sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    Voting,
    /// It gets log from its peers, and has come to this LSN.
    CatchingUp(Lsn),
    /// It is silent, or its disk takes no writes.
    Unavailable,
    /// It refuses to vote: its log is damaged, was rolled back, or can no longer be completed.
    Damaged,
    /// Its node answers, and does not have it.
    Missing,
    /// Its node is too old for its files. It is replaced only by order.
    TooNew,
}

/// The writer's view of one member.
#[derive(Clone, Copy, Debug)]
pub struct MemberView {
    pub condition: Condition,
    /// As it counts in the watermarks.
    pub scl: Lsn,
    /// It serves pages up to here. [`Lsn::INVALID`] without pages.
    pub indexed: Lsn,
    /// Whether it has confirmed that it has persisted the current membership.
    pub has_membership: bool,
}

/// The writer's view of its volume at one moment.
#[derive(Clone, Debug)]
pub struct VolumeView {
    pub membership: Membership,
    /// Everything that was ever acknowledged is below this, so it is at least the epoch's start.
    pub vdl: Lsn,
    /// One entry for each voter and each page member.
    pub members: BTreeMap<SegmentId, MemberView>,
}

/// The reason to replace a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The segment is missing or damaged. Its node may take the new one.
    Gone,
    /// It has been unavailable for too long.
    Unavailable,
    /// An operator wants it on the node at this address.
    Ordered(String),
}

/// The writer's next step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// There is one set, and all its members vote and have pages.
    Healthy,
    Wait(Waiting),
    /// Make new segments for as many of these members as possible, and propose [`joint_membership`].
    Replace(Vec<(SegmentId, Cause)>),
    /// Propose the new set.
    Finish(Membership),
    /// Propose the old set.
    Revert(Membership),
}

/// The thing that healing waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Waiting {
    Quorum,
    Membership,
    Member,
    Log,
    Pages,
    Upgrade,
    Zones,
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Waiting::Quorum => "waiting for a write quorum",
            Waiting::Membership => "waiting for the segments to persist the membership",
            Waiting::Member => "waiting for a member to come back",
            Waiting::Log => "waiting for a member to get the log",
            Waiting::Pages => "waiting for a member to get the pages",
            Waiting::Upgrade => "waiting for a member's node to get a newer quorumd",
            Waiting::Zones => "waiting for each share to have a member in each of three zones",
        })
    }
}

/// Returns the membership after `current` in which the first of each pair leaves and the second joins.
///
/// # Panics
/// If a change is under way.
pub fn joint_membership(current: &Membership, replacements: Vec<(SegmentId, SegmentMember)>) -> Membership {
    assert!(
        !current.is_joint(),
        "a change begins while another one is under way"
    );
    let mut joint = next_membership(current, current.members.iter());
    for (old, new) in replacements {
        if let Some(at) = joint.members.iter().position(|member| member.segment == old) {
            joint.members[at].way = Way::Leaves;
            let way = Way::Joins;
            joint.members.insert(at + 1, SegmentMember { way, ..new });
        }
    }
    joint
}

/// Returns the membership after `current` that consists of `set`.
fn next_membership<'a>(current: &Membership, set: impl Iterator<Item = &'a SegmentMember>) -> Membership {
    let staying = |member: &SegmentMember| SegmentMember {
        way: Way::Stays,
        ..member.clone()
    };
    Membership {
        version: current.version + 1,
        members: set.map(staying).collect(),
        ..current.clone()
    }
}
