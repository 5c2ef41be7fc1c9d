//! The rebuild of a volume that has lost its write quorum, from the three members that are left.
//!
//! ```text
//!  ABC def ──▶ ABC promise ──▶ ABC start, and ──▶ ABC persist ──▶ GHI are assigned, and can vote
//!                              share the slots    ABC GHI
//! ```
//! Every write quorum of the old membership has a survivor, and so has every one of the new membership. Each stage ends on
//! **all three** survivors before the next one begins:
//!
//! * After the promises, no earlier epoch acknowledges anything, and the chosen log has all that was acknowledged.
//! * After the starts, any quorum of the new membership finds that log and the slots.
//! * After the change, any taker under the old membership meets the new one. Only now may the new members vote: with them, one
//!   survivor is a quorum of the new membership, while another one would be a quorum with the lost members.
//!
//! Healing then copies log and pages. The operator vouches for one thing: nobody rebuilds from the other three members.

use std::cmp::Reverse;
use std::collections::VecDeque;

use types::{ComputeId, Membership, NodeName, Owner, SegmentId, SegmentMember, Share, VolumeId, Way};
use uuid::Uuid;

use super::heal::Candidate;
use super::{Attempt, ChooseError, Takeover, choose_log};
use crate::QuorumSet;
use crate::segment::Granted;

const MEMBERS_PER_ZONE: usize = 2;

/// Returns the owner of a rebuild's epoch. Unlike a maintainer, it supersedes the last writer, which therefore cannot renew its epoch.
pub fn rebuilder() -> Owner {
    Owner {
        compute: ComputeId(Uuid::max()),
        description: "a rebuild by quorumctl".to_owned(),
    }
}

/// The reason why a rebuild must not go on.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RebuildError {
    #[error(
        "the volume has a write quorum and needs no rebuild; its server or quorumctl heal replaces lost members"
    )]
    NotNeeded,
    #[error(
        "fewer than three members are left, and they may lack acknowledged commits; bring another node back, or restore from the archive"
    )]
    TooFew,
    #[error(
        "a replacement was under way, and fewer than three of the members that stay are left; bring another node back, or use quorumctl volume export"
    )]
    Joint,
    #[error(
        "none of the remaining members is known to have the volume's whole log; bring another node back, or restore from the archive"
    )]
    Incomplete,
    #[error("the membership has changed in the meantime")]
    NewerMembership,
    #[error(transparent)]
    Contradiction(#[from] ChooseError),
}

/// Returns the members to rebuild from. During a replacement, only those count that are in both sets.
///
/// # Errors
/// The members that vote are a write quorum, or too few.
pub fn survivors(
    membership: &Membership,
    votes: impl Fn(SegmentId) -> bool,
) -> Result<Vec<SegmentMember>, RebuildError> {
    let quorum = QuorumSet::of(membership);
    if quorum.is_write_quorum(&votes) {
        return Err(RebuildError::NotNeeded);
    }
    if !quorum.is_read_quorum(&votes) {
        return Err(RebuildError::TooFew);
    }
    let mut staying = membership.members.clone();
    staying.retain(|member| member.way == Way::Stays && votes(member.segment));
    if !quorum.is_read_quorum(|segment| staying.iter().any(|member| member.segment == segment)) {
        return Err(RebuildError::Joint);
    }
    Ok(staying)
}

/// Returns up to one node for each survivor. Zones are filled up to two members, those of `old` first. A zone gets more only if
/// there are no other nodes.
pub fn place(old: &Membership, survivors: &[SegmentMember], candidates: &[Candidate]) -> Vec<Candidate> {
    let mut taken = Vec::from_iter(survivors.iter().map(|member| (&member.node, &member.az)));
    let has_page_member = |node: &NodeName| old.page_members.iter().any(|member| member.node == *node);
    let next = || {
        let free = candidates
            .iter()
            .filter(|candidate| taken.iter().all(|(node, _)| **node != candidate.node))
            .filter(|candidate| !has_page_member(&candidate.node));
        let best = free.min_by_key(|candidate| {
            let in_zone = taken.iter().filter(|(_, az)| **az == candidate.az).count();
            let is_new_zone = old.members.iter().all(|member| member.az != candidate.az);
            let excess = (in_zone + 1).saturating_sub(MEMBERS_PER_ZONE);
            (excess, is_new_zone, Reverse(candidate.free_bytes))
        })?;
        taken.push((&best.node, &best.az));
        Some(best.clone())
    };
    std::iter::from_fn(next).take(survivors.len()).collect()
}

/// Gives each new member the share of a lost voter, if possible one that its zone lacks.
fn with_lost_shares(
    old: &Membership,
    survivors: &[SegmentMember],
    new: Vec<SegmentMember>,
) -> Vec<SegmentMember> {
    let is_lost = |member: &&SegmentMember| survivors.iter().all(|other| other.segment != member.segment);
    let mut lost = Vec::from_iter(old.new_set().filter(is_lost).map(|member| member.share));
    let mut members = survivors.to_vec();
    let mut open = new;
    // A zone with a survivor has less choice.
    open.sort_by_key(|member| survivors.iter().all(|other| other.az != member.az));
    for member in open {
        let is_in_zone = |share: Share| {
            members
                .iter()
                .any(|other| other.az == member.az && other.share == share)
        };
        lost.sort_by_key(|share| !is_in_zone(*share));
        let share = lost.pop().unwrap_or_default();
        members.push(SegmentMember { share, ..member });
    }
    members
}

/// The kinds of a rebuild's requests, in their order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    Promise,
    /// Repeated until the segment has started.
    Start,
    LoadSlots,
    /// With the newest of the loaded slots.
    SaveSlots,
    ChangeMembership,
    Assign,
}

/// One attempt to rebuild, one request at a time. It may be abandoned at any point.
#[derive(Clone, Debug)]
pub struct Rebuild {
    takeover: Takeover,
    old: Membership,
    new: Membership,
    steps: VecDeque<(Stage, SegmentId)>,
}

/// The members before and after a rebuild.
#[derive(Clone, Debug)]
pub struct RebuildMembers {
    pub old: Membership,
    /// The result of [`survivors`].
    pub survivors: Vec<SegmentMember>,
    /// As many segments that have no membership yet.
    pub unassigned: Vec<SegmentMember>,
}

impl Rebuild {
    /// Returns an attempt whose epoch is formed as in [`Takeover::new`].
    ///
    /// # Panics
    /// If the new members would be a quorum without a survivor, or the survivors one without them.
    pub fn new(volume: VolumeId, members: RebuildMembers, above: u64, writer: Uuid) -> Rebuild {
        let RebuildMembers {
            old,
            survivors,
            unassigned,
        } = members;
        assert_eq!(
            survivors.len(),
            unassigned.len(),
            "one new member for each survivor"
        );
        let attempt = Attempt {
            volume,
            membership: old.clone(),
            owner: rebuilder(),
            last_held_epoch: 0,
            force: true,
        };
        let takeover = Takeover::new(attempt, above, writer);
        let steps = [
            Stage::Promise,
            Stage::Start,
            Stage::LoadSlots,
            Stage::SaveSlots,
            Stage::ChangeMembership,
        ]
        .into_iter()
        .flat_map(|stage| survivors.iter().map(move |member| (stage, member.segment)))
        .chain(unassigned.iter().map(|member| (Stage::Assign, member.segment)))
        .collect();
        let new = Membership {
            version: old.version + 1,
            members: match old.has_shares() {
                true => with_lost_shares(&old, &survivors, unassigned),
                false => [survivors, unassigned].concat(),
            },
            ..takeover.membership()
        };
        Rebuild {
            takeover,
            old,
            new,
            steps,
        }
    }

    /// Returns the epoch, which provides the requests for promises and starts.
    pub fn takeover(&self) -> &Takeover {
        &self.takeover
    }

    /// Returns the new membership.
    pub fn membership(&self) -> &Membership {
        &self.new
    }

    /// Returns the request that is due and its receiver, or `None` when the new membership has its quorum.
    pub fn step(&self) -> Option<(Stage, SegmentId)> {
        self.steps.front().copied()
    }

    /// Notes that the request that was due has succeeded, if it was not a promise.
    pub fn on_done(&mut self) {
        assert!(self.takeover.history().is_some(), "the log has not been chosen");
        self.steps.pop_front();
    }

    /// Notes the promise that was due, and chooses the log after the last one.
    ///
    /// # Errors
    /// The attempt is over.
    pub fn on_promise(&mut self, granted: Granted) -> Result<(), RebuildError> {
        if granted.membership.rank() > self.old.rank() {
            return Err(RebuildError::NewerMembership);
        }
        let Some((Stage::Promise, segment)) = self.steps.pop_front() else {
            panic!("no promise is due");
        };
        self.takeover.on_promise(segment, Ok(granted));
        match self.step() {
            Some((Stage::Start, _)) => self.choose(),
            _ => Ok(()),
        }
    }

    fn choose(&mut self) -> Result<(), RebuildError> {
        let promises = Vec::from_iter(self.takeover.promised());
        // The new members of an earlier rebuild are a read quorum before any of them has the log. They are listed last. Every other
        // read quorum has all that was acknowledged, even if it waits for the rest of a newer epoch's log.
        let mut first = self.old.members.iter().take(promises.len());
        let may_be_new = self.old.version > 1
            && !first.any(|member| promises.iter().any(|(segment, _)| *segment == member.segment));
        let has_started = |granted: &Granted| {
            let last = granted.history.last();
            last.is_some_and(|last| last.epoch >= granted.membership.stamp)
        };
        let is_complete = !may_be_new || promises.iter().any(|(_, granted)| has_started(granted));
        let log = choose_log(promises.into_iter())?
            .filter(|_| is_complete)
            .ok_or(RebuildError::Incomplete)?;
        // The source starts without a wait, so that the next attempt finds a complete member if this one breaks off.
        let source = self
            .steps
            .iter()
            .position(|step| *step == (Stage::Start, log.source));
        self.steps.swap(0, source.expect("the source is a survivor"));
        Ok(self.takeover.start_with_log(&log)?)
    }
}
