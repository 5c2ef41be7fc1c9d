//! Promises: a segment promises an epoch above all others and freezes its log.

use types::{Base, ClusterFacts, History, Lsn, Membership, Owner};

use super::{Command, SegmentMachine, Step};
use crate::{Monotonic, Refusal, RequestContext};

/// Maximum distance of an epoch's number from the highest one that a segment has promised. Each start takes the next
/// free number, so a number further away must be wrong. If it were promised, there might be no number left above it.
pub const MAX_EPOCH_STEP: u64 = 1 << 32;

/// A writer's request for an epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PromiseRequest {
    /// Contains the requested epoch.
    pub context: RequestContext,
    pub owner: Owner,
    /// The highest epoch number under which this owner has held the volume, or up to which it knows that no other owner
    /// has held it; 0 for none.
    pub last_held_epoch: u64,
    /// Take the volume even from a live owner, or take it back after having been fenced.
    pub force: bool,
}

/// The state of a segment, reported together with its promise.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Granted {
    pub history: History,
    /// [`Lsn::INVALID`] without a complete base.
    pub scl: Lsn,
    pub base: Option<Base>,
    /// The highest VDL that the segment knows under its history.
    pub vdl: Lsn,
    pub membership: Membership,
    pub facts: Option<ClusterFacts>,
}

impl SegmentMachine {
    /// Processes a writer's request for an epoch. If it is granted, the log is frozen immediately and then drained. The
    /// commands that [`Self::log_drained`] returns persist the promise.
    ///
    /// Repeating the request returns the same answer.
    pub fn promise(&mut self, request: PromiseRequest, now: Monotonic) -> Step {
        assert!(!self.draining, "two promises at the same time");
        self.check_context(&request.context, now)?;
        self.refuse_if_damaged(now)?;
        let epoch = request.context.epoch;
        if !epoch.is_some() || epoch < self.meta.promised {
            return Err(self.fenced(epoch, now));
        }
        if epoch.number - self.meta.promised.number > MAX_EPOCH_STEP {
            return Err(self.refuse(
                Refusal::OutOfRange,
                now,
                format!(
                    "epoch {epoch} is too far above epoch {}, the highest one promised here",
                    self.meta.promised
                ),
            ));
        }
        if epoch > self.meta.promised {
            self.refuse_rival(&request, now)?;
            self.lease.reset_length();
            // A contender's lease begins with its first promise and is extended only when it starts. If two contenders
            // block each other, both leases therefore expire.
            let compute = request.owner.compute;
            let before = self.meta.owner.replace(request.owner);
            if before.is_none_or(|owner| owner.compute != compute) {
                self.renew_lease(now);
            }
            self.meta.promised = epoch;
            self.meta.starting = None;
        }
        self.draining = true;
        Ok(vec![Command::DrainLog])
    }

    /// Continues a promise after the log has been drained. The log now ends at `scl`.
    pub fn log_drained(&mut self, scl: Lsn) -> Vec<Command> {
        assert!(self.draining, "no promise waits for the log");
        self.draining = false;
        // A log that was begun for a base that was never persisted does not count.
        if self.meta.base.is_some() {
            self.advance_scl(scl);
        }
        // There is a Start here only if the promise was repeated, because a new promise discards it.
        self.adopt_reached_entries();
        let meta = self.recorded();
        let granted = self.granted();
        vec![
            Command::Persist(Box::new(meta)),
            Command::AnswerPromise(Box::new(granted)),
        ]
    }

    /// Returns the state that a promise reports. Without a promise, the log may change at any time.
    pub fn granted(&self) -> Granted {
        let membership = match &self.meta.assignment {
            Some(assignment) => assignment.membership.clone(),
            None => Membership {
                version: 0,
                ..Membership::first(Vec::new())
            },
        };
        Granted {
            history: self.meta.history.clone(),
            scl: self.scl,
            base: self.meta.base.map(|complete| complete.base),
            vdl: self.vdl,
            membership,
            facts: self.meta.base.map(|complete| complete.facts),
        }
    }

    /// Refuses the request if another owner may be alive, or may have taken the volume from this one.
    fn refuse_rival(&self, request: &PromiseRequest, now: Monotonic) -> Result<(), Box<crate::Refused>> {
        if request.force {
            return Ok(());
        }
        if let Some(holder) = &self.meta.holder
            && request.last_held_epoch > 0
            && holder.owner.compute != request.owner.compute
            && holder.epoch.number > request.last_held_epoch
        {
            return Err(self.refuse(
                Refusal::Superseded,
                now,
                format!(
                    "this compute last held epoch {}; {} has since taken the volume with epoch {}",
                    request.last_held_epoch, holder.owner, holder.epoch
                ),
            ));
        }
        let remaining = self.lease.remaining(now);
        if let Some(owner) = &self.meta.owner
            && owner.compute != request.owner.compute
            && !remaining.is_zero()
        {
            return Err(self.refuse(
                Refusal::OwnerAlive,
                now,
                format!(
                    "the volume is held by {owner}, whose lease lasts another {} ms",
                    remaining.as_millis()
                ),
            ));
        }
        Ok(())
    }
}
