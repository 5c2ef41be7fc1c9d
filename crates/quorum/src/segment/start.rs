//! Start of an epoch whose log has been chosen. The segment cuts what diverges from that log and fetches what is
//! missing, and then the epoch begins.

use types::{Base, History, Lsn, Membership};

use super::{Command, Holder, SegmentMachine, SegmentMeta, StartTarget, Step};
use crate::{Monotonic, Refusal, Refused, RequestContext};

/// A request to start the promised epoch with the log that its writer has chosen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StartRequest {
    pub context: RequestContext,
    /// Ends with the epoch and the LSN at which it starts.
    pub history: History,
    /// The base of the chosen log.
    pub base: Base,
    /// The membership under which the writer counts, stamped with the epoch.
    pub membership: Membership,
}

/// The progress of a Start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StartProgress {
    pub started: bool,
    pub scl: Lsn,
    /// Number of bytes of log that this Start cut here.
    pub cut_bytes: u64,
}

impl SegmentMachine {
    /// Begins the promised epoch with the log that its writer has chosen. The answer may be that the log does not reach
    /// the start yet. The missing part must then be fetched from the peers ([`Self::start_progress`]).
    ///
    /// Repeating the same Start continues the first one. A different Start for the same epoch is refused.
    pub fn start(&mut self, request: StartRequest, now: Monotonic) -> Step {
        assert!(!self.draining, "a Start while a promise waits for the log");
        self.check_context(&request.context, now)?;
        self.refuse_if_damaged(now)?;
        self.refuse_unless_promised(request.context.epoch, now)?;
        self.check_stamp(&request.membership, now)?;
        let target = StartTarget {
            history: request.history,
        };
        if target.epoch() != request.context.epoch {
            return Err(self.refuse_start(
                now,
                format!("the history does not end with epoch {}", request.context.epoch),
            ));
        }
        if self.meta.started() == target.epoch() {
            if self.meta.history != target.history {
                return Err(self.refuse_start(now, "it began with a different history".to_owned()));
            }
            return Ok(self.repeat_start(&request.membership, now));
        }
        if let Some(accepted) = &self.meta.starting {
            if *accepted != target {
                return Err(self.refuse_start(now, "a different Start has already been accepted".to_owned()));
            }
            return Ok(self.repeat_start(&request.membership, now));
        }
        let commands = self.begin_start(target, request.base, &request.membership, now)?;
        self.renew_lease(now);
        Ok(commands)
    }

    fn repeat_start(&mut self, membership: &Membership, now: Monotonic) -> Vec<Command> {
        self.renew_lease(now);
        let mut commands = self.persist_if_higher(membership);
        commands.push(Command::AnswerStart(self.start_progress()));
        commands
    }

    /// Returns the progress of the Start of the promised epoch.
    pub fn start_progress(&self) -> StartProgress {
        StartProgress {
            started: self.meta.started() == self.meta.promised,
            scl: self.scl,
            cut_bytes: 0,
        }
    }

    /// Notes that the log has grown to `scl` (synced), by appends or from a peer. While a Start waits for its log, this
    /// may return metadata that must be persisted before the log grows further.
    pub fn log_synced(&mut self, scl: Lsn) -> Option<SegmentMeta> {
        self.advance_scl(scl);
        if self.draining || !self.adopt_reached_entries() {
            return None;
        }
        Some(self.recorded())
    }

    pub(super) fn advance_scl(&mut self, scl: Lsn) {
        assert!(
            scl >= self.scl,
            "the SCL fell from {} to {scl} without a cut",
            self.scl
        );
        self.scl = scl;
    }

    /// Cuts what diverges from the target. All changes are persisted in one write.
    fn begin_start(
        &mut self,
        target: StartTarget,
        base: Base,
        membership: &Membership,
        now: Monotonic,
    ) -> Step {
        let own_base = self.meta.base.map(|complete| complete.base);
        if own_base != Some(base) {
            return self.drop_foreign_base(target, membership, now);
        }
        if target.start_lsn() < base.lsn {
            return Err(self.refuse_start(
                now,
                format!("it starts at {}, below the base {}", target.start_lsn(), base.lsn),
            ));
        }
        let common_end = self.common_end_with(&target, base);
        // Only durable log that is held here counts. For the rest, this segment is just one witness among six.
        if common_end < self.vdl.min(self.scl) {
            return Err(self.refuse_start(
                now,
                format!(
                    "its log diverges at {common_end}, but the log here is durable up to {}",
                    self.vdl.min(self.scl)
                ),
            ));
        }
        let keep = self.scl.min(common_end);
        let cut_bytes = self.scl.bytes_since(keep);
        let reached = target
            .history
            .entries()
            .partition_point(|entry| entry.start_lsn <= keep);
        // The last entry is the epoch itself. Like the entries before it, it is added when the log reaches its start.
        let reached = reached.min(target.history.entries().len() - 1);
        self.meta.history = target.history.prefix(reached);
        self.meta.starting = Some(target);
        self.adopt_membership(membership);
        self.scl = keep;
        self.vdl = self.vdl.min(common_end);
        self.log_end = self.meta.starting.as_ref().map_or(keep, StartTarget::start_lsn);
        if cut_bytes > 0 {
            self.meta.tail_cuts += 1;
            self.meta.cut_bytes += cut_bytes;
        }
        // The read points of the previous epoch no longer count, because its writer will not advance them.
        self.pgmrpl = Lsn::INVALID;
        self.adopt_reached_entries();
        let mut commands = vec![Command::Persist(Box::new(self.recorded()))];
        if cut_bytes > 0 {
            commands.push(Command::Cut { to: keep });
        }
        commands.push(Command::AnswerStart(StartProgress {
            cut_bytes,
            ..self.start_progress()
        }));
        Ok(commands)
    }

    /// Returns the LSN at which the log here and the chosen log diverge.
    fn common_end_with(&self, target: &StartTarget, base: Base) -> Lsn {
        if self.meta.history.is_empty() {
            return base.lsn;
        }
        self.meta.history.common_end(&target.history).max(base.lsn)
    }

    /// Drops the base here, because the volume's log grew from another one and nothing here is part of it.
    fn drop_foreign_base(&mut self, target: StartTarget, membership: &Membership, now: Monotonic) -> Step {
        if self.vdl.is_valid() {
            return Err(self.refuse_start(
                now,
                "it is based on a different import than this segment, whose log is durable".to_owned(),
            ));
        }
        let had_base = self.meta.base.take().is_some();
        self.meta.history = History::default();
        self.meta.starting = Some(target);
        self.adopt_membership(membership);
        self.scl = Lsn::INVALID;
        let mut commands = vec![Command::Persist(Box::new(self.recorded()))];
        if had_base {
            commands.push(Command::DropBase);
        }
        commands.push(Command::AnswerStart(self.start_progress()));
        Ok(commands)
    }

    /// Adds the entries of the accepted Start that the SCL has reached. Returns whether there were any.
    pub(super) fn adopt_reached_entries(&mut self) -> bool {
        let (Some(target), Some(_)) = (&self.meta.starting, &self.meta.base) else {
            return false;
        };
        let entries = target.history.entries();
        let had = self.meta.history.entries().len();
        let reached = entries.partition_point(|entry| entry.start_lsn <= self.scl);
        if reached <= had {
            return false;
        }
        self.meta.history = target.history.prefix(reached);
        if reached == entries.len() {
            self.meta.starting = None;
            if let Some(owner) = self.meta.compute().cloned() {
                let epoch = self.meta.promised;
                self.meta.holder = Some(Holder { epoch, owner });
            }
        }
        true
    }

    fn refuse_start(&self, now: Monotonic, why: String) -> Box<Refused> {
        self.refuse(
            Refusal::OtherStart,
            now,
            format!("cannot start epoch {} this way: {why}", self.meta.promised),
        )
    }
}
