//! A segment whose log has lost its end votes again when it has all that it can have helped to commit.
//!
//! The metadata gives only a lower bound, because it is written every few seconds. But three peers also had each such commit, so
//! one of any three intact peers has it.

use types::{History, Lsn, SegmentId};

use super::SegmentMachine;
use crate::QuorumSet;
use crate::catch_up::PullRange;

/// The state of a peer's log, as of a time after the loss.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TailWitness {
    pub segment: SegmentId,
    pub history: History,
    pub scl: Lsn,
    /// Whether the peer has all that it has acknowledged.
    pub is_intact: bool,
}

#[derive(Clone, Debug)]
pub(super) struct LostTail {
    /// The log has reached at least this LSN.
    reached: Lsn,
    pub message: String,
}

impl SegmentMachine {
    /// Notes that the log has once reached `reached`, and may have been longer. The segment does not vote until
    /// [`Self::regain_tail`] succeeds.
    pub fn lose_tail(&mut self, reached: Lsn) {
        let reached = reached.max(self.lost_tail.as_ref().map_or(self.meta.scl, |lost| lost.reached));
        let message = format!(
            "the log has lost its end, which was at {reached} or later: mending it takes three intact peers"
        );
        self.lost_tail = Some(LostTail { reached, message });
    }

    /// Whether the tail is lost, and there is no damage that makes its repair useless.
    pub fn wants_tail(&self) -> bool {
        self.lost_tail.is_some() && self.damaged.is_none()
    }

    /// Returns the part of a peer's log that may have been lost here. It may be empty.
    pub fn tail_from(&self, witness: &TailWitness) -> PullRange {
        let history = self
            .meta
            .starting
            .as_ref()
            .map_or(&self.meta.history, |target| &target.history);
        let most = match &self.lost_tail {
            None => self.scl,
            Some(_) if self.takes_appends() => Lsn::MAX,
            Some(lost) => lost.reached,
        };
        PullRange {
            from: self.scl,
            until: most.min(witness.scl).min(history.common_end(&witness.history)),
            history: history.clone(),
        }
    }

    /// Lets the segment vote again if the witnesses show that nothing is missing. Returns whether they do.
    pub fn regain_tail(&mut self, witnesses: &[TailWitness]) -> bool {
        let (Some(lost), Some(assignment)) = (&self.lost_tail, &self.meta.assignment) else {
            return false;
        };
        let confirms = |segment| {
            witnesses.iter().any(|witness| {
                let is_comparable = self.meta.history.last_common(&witness.history).is_some();
                witness.segment == segment
                    && witness.is_intact
                    && is_comparable
                    && self.tail_from(witness).until <= self.scl
            })
        };
        let is_whole = self.scl >= lost.reached
            && (!self.takes_appends() || QuorumSet::of(&assignment.membership).is_read_quorum(confirms));
        if is_whole {
            self.lost_tail = None;
            self.check();
        }
        is_whole
    }

    /// Otherwise a promise has persisted the SCL, and nothing was acknowledged after that.
    fn takes_appends(&self) -> bool {
        self.meta.promised == self.meta.started()
    }
}
