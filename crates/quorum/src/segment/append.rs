//! Appends: the conditions under which a writer may append, and the contents of an acknowledgment.

use types::{Epoch, History, Lsn};

use super::SegmentMachine;
use crate::{Monotonic, Refusal, Refused};

/// The state that a segment includes in every reply to its writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AppendAck {
    pub scl: Lsn,
    pub promised: Epoch,
    pub started: Epoch,
}

/// The header of a batch. Without a batch, it is a heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AppendHeader {
    pub epoch: Epoch,
    pub vdl: Lsn,
    pub pgmrpl: Lsn,
    /// Whether records come with the header.
    pub has_records: bool,
    /// Whether the writer is about to stop, and no longer needs its lease.
    pub ends_lease: bool,
}

impl SegmentMachine {
    /// Processes a batch header or a heartbeat from the epoch's writer. On success, the writer's records may be
    /// appended to the log, but they must be received under the same lock as this call.
    ///
    /// # Errors
    /// The refusal to send back, which is final for the connection.
    pub fn append(&mut self, header: AppendHeader, now: Monotonic) -> Result<(), Box<Refused>> {
        self.check_started(header.epoch, now)?;
        if header.has_records {
            self.refuse_if_read_only(now)?;
        }
        match header.ends_lease {
            true => self.lease.end(now),
            false => self.renew_lease(now),
        }
        // A VDL above the end of the existing log is wrong, whoever sent it. The next message has a new one.
        if header.vdl <= self.log_end.max(self.scl) {
            self.vdl = self.vdl.max(header.vdl);
        }
        self.pgmrpl = self.pgmrpl.max(header.pgmrpl.min(self.vdl));
        Ok(())
    }

    /// Checks that the segment votes, has started this epoch, and has promised no later one.
    ///
    /// # Errors
    /// The refusal to send back.
    pub fn check_started(&self, epoch: Epoch, now: Monotonic) -> Result<(), Box<Refused>> {
        self.refuse_if_damaged(now)?;
        self.refuse_unless_promised(epoch, now)?;
        if self.meta.started() != epoch {
            let message = format!("epoch {epoch} is promised here, but not started");
            return Err(self.refuse(Refusal::NotStarted, now, message));
        }
        Ok(())
    }

    /// Returns the reason why an epoch's writer can no longer append here, or `None` if it can.
    pub fn refuses_writer(&self, header: AppendHeader, now: Monotonic) -> Option<Box<Refused>> {
        let promised = self
            .refuse_if_damaged(now)
            .and_then(|()| self.refuse_unless_promised(header.epoch, now));
        let writable = || match header.has_records {
            true => self.refuse_if_read_only(now),
            false => Ok(()),
        };
        promised.and_then(|()| writable()).err()
    }

    /// Returns the current acknowledgment for the writer.
    pub fn append_ack(&self) -> AppendAck {
        AppendAck {
            scl: self.scl,
            promised: self.meta.promised,
            started: self.meta.started(),
        }
    }

    /// Learns that the epoch's writer has log up to `end`, whether or not it has been sent here. Each of the writer's
    /// messages contains this LSN, which must be processed before [`Self::append`].
    pub fn learn_log_end(&mut self, epoch: Epoch, end: Lsn) {
        if epoch.is_some() && epoch == self.meta.promised && epoch == self.meta.started() {
            self.log_end = self.log_end.max(end);
        }
    }

    /// Learns the VDL that a peer reported. It counts only under the same history and only up to the SCL, because only
    /// the writer can vouch for more.
    pub fn learn_vdl(&mut self, peer_history: &History, peer_vdl: Lsn) {
        if peer_history.last().is_some() && peer_history.last() == self.meta.history.last() {
            self.vdl = self.vdl.max(peer_vdl.min(self.scl));
        }
    }

    /// Checks whether records of `epoch` that come from a peer may be appended to the log now.
    ///
    /// The peer may have been asked long ago, before a Start that ends the epoch below the records that it sends. Such
    /// records belong to another log.
    ///
    /// # Errors
    /// The log is frozen, or it does not continue with that epoch up to `end`.
    pub fn append_from_peer(
        &self,
        epoch: Epoch,
        previous_end: Lsn,
        end: Lsn,
        now: Monotonic,
    ) -> Result<(), Box<Refused>> {
        self.refuse_if_damaged(now)?;
        self.refuse_if_read_only(now)?;
        if self.draining || self.is_frozen() {
            return Err(self.refuse(
                Refusal::NotStarted,
                now,
                format!("the log is frozen until epoch {} starts", self.meta.promised),
            ));
        }
        let beyond_target = self
            .meta
            .starting
            .as_ref()
            .is_some_and(|target| previous_end >= target.start_lsn());
        let accepted = self.meta.starting.as_ref().map(|target| &target.history);
        let history = accepted.unwrap_or(&self.meta.history);
        let passes_epoch = history.end_of(epoch).is_none_or(|epoch_end| end > epoch_end);
        if self.meta.base.is_none()
            || beyond_target
            || passes_epoch
            || self.meta.history.epoch_at(previous_end) != Some(epoch)
        {
            return Err(self.refuse(
                Refusal::OutOfRange,
                now,
                format!("records of epoch {epoch} from {previous_end} to {end} do not continue this log"),
            ));
        }
        Ok(())
    }

    /// Refuses a request unless its epoch is the promised one. A lower epoch is fenced, and a higher one lacks a
    /// promise.
    pub(super) fn refuse_unless_promised(&self, epoch: Epoch, now: Monotonic) -> Result<(), Box<Refused>> {
        if epoch == self.meta.promised && epoch.is_some() {
            return Ok(());
        }
        if epoch > self.meta.promised {
            return Err(self.refuse(
                Refusal::NotStarted,
                now,
                format!("epoch {epoch} is not promised here"),
            ));
        }
        Err(self.fenced(epoch, now))
    }
}
