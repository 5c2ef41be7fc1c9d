//! The rules of one segment as a state machine: requests go in, commands come out.
//!
//! ```text
//!             create            import complete          Start reached
//!  UNASSIGNED ──────▶ IMPORTING ──────────────▶ PROMISED ────────────▶ ACTIVE
//!                                                  ▲ Promise              │
//!                                                  └──────────────────────┘
//! ```
//!
//! The driver owns the disk and the sockets. It passes each request to one method, under a lock, and carries out the
//! [`Command`]s in order. If a command fails, the commands after it must not be carried out. Two control requests
//! (promise, start, create, import, change of membership) never overlap.
//!
//! The state machine guarantees:
//! * The promised epoch never decreases, and is persisted before the promise is answered.
//! * Between a promise and its Start, the log neither grows nor shrinks.
//! * The persisted history never has an entry that starts above the SCL.
//! * The SCL decreases only when a Start cuts the log, and never below the VDL that is known here.
//! * A damaged segment promises, starts and appends nothing.
//!
//! It does not know the bytes of records, files, connections, or which peers exist.

mod announce;
mod append;
mod assign;
mod follow;
mod join;
mod lease;
mod lost_tail;
mod membership;
mod meta;
mod meta_format;
mod promise;
mod start;
#[cfg(test)]
mod tests;

use types::{Epoch, Lsn};

pub use append::{AppendAck, AppendHeader};
pub use assign::{ANY_CLUSTER, CreateRequest};
pub use follow::FollowedLog;
pub use join::LogOffer;
pub use lease::Lease;
pub use lost_tail::TailWitness;
pub use meta::{Assignment, CompleteBase, Holder, SegmentMeta, StartTarget};
pub use meta_format::{
    MetaError, VERSION as META_VERSION, decode_meta, encode_meta, encode_meta_for_downgrade,
};
pub use promise::{Granted, MAX_EPOCH_STEP, PromiseRequest};
pub use start::{StartProgress, StartRequest};

use crate::follow::Followers;
use crate::succession::Registry;
use crate::{Monotonic, Refusal, Refused, RequestContext};
use std::time::Duration;

/// A command for the driver. Commands must be carried out in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Write and sync everything that was received, or discard it. Then call [`SegmentMachine::log_drained`] and carry
    /// out the commands that it returns.
    DrainLog,
    /// Make this durable before anything that follows.
    Persist(Box<SegmentMeta>),
    /// Discard the log and the derived state above `to`. The persisted history already excludes them.
    Cut {
        to: Lsn,
    },
    /// Discard the whole log, the derived state and the base.
    DropBase,
    /// Begin the log at the end of a base that is now complete, or where a peer has offered.
    BeginLog {
        at: Lsn,
    },
    AnswerPromise(Box<Granted>),
    AnswerStart(StartProgress),
    AnswerCreate,
    AnswerImport,
}

/// The commands for one request, or its refusal.
pub type Step = Result<Vec<Command>, Box<Refused>>;

/// The state of a segment, for users and for `Status`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SegmentState {
    /// New, and without a membership.
    Unassigned,
    /// Member of a volume, without a complete base.
    Importing,
    /// Frozen between Promise and Start.
    Promised,
    Active,
    /// The disk failed or is full.
    ReadOnly,
    Damaged,
    /// A later release has written its files. It is intact, and votes again when its node has been upgraded.
    TooNew,
}

impl SegmentState {
    /// Whether the segment neither votes nor can be relied on for what it reports.
    pub fn is_unusable(self) -> bool {
        matches!(self, SegmentState::Damaged | SegmentState::TooNew)
    }
}

/// The state machine of one segment.
#[derive(Clone, Debug)]
pub struct SegmentMachine {
    /// The metadata that is persisted, or that the driver is persisting in a `Persist` command.
    meta: SegmentMeta,
    /// Every record that ends at or below this is durable here. [`Lsn::INVALID`] without a base.
    scl: Lsn,
    /// The highest VDL known under this history, which can be above the SCL.
    vdl: Lsn,
    /// The LSN up to which the log is known to exist, here or at its writer. A VDL above it is ignored.
    log_end: Lsn,
    pgmrpl: Lsn,
    lease: Lease,
    registry: Registry,
    followers: Followers,
    /// Whether a promise is waiting for the log to be drained.
    draining: bool,
    refresh_is_due: bool,
    damaged: Option<String>,
    /// Like `damaged`, but only until the log is repaired.
    has_holes: Option<String>,
    lost_tail: Option<lost_tail::LostTail>,
    read_only: Option<String>,
}

impl SegmentMachine {
    /// Returns the state of a segment after its process has started. `scl` is the SCL found in the log, and `vdl` is
    /// the highest VDL recorded there. An owner's lease counts as just renewed, because the time of its last renewal is
    /// unknown.
    pub fn recover(
        meta: SegmentMeta,
        scl: Lsn,
        vdl: Lsn,
        lease_length: Duration,
        now: Monotonic,
    ) -> SegmentMachine {
        let mut lease = Lease::new(lease_length);
        if meta.compute().is_some() {
            lease.renew(now);
        }
        let vdl = vdl.max(meta.vdl);
        let mut machine = SegmentMachine {
            meta,
            scl,
            vdl,
            log_end: scl,
            pgmrpl: Lsn::INVALID,
            lease,
            registry: Registry::default(),
            followers: Followers::default(),
            draining: false,
            refresh_is_due: false,
            damaged: None,
            has_holes: None,
            lost_tail: None,
            read_only: None,
        };
        if scl < machine.meta.scl {
            machine.lose_tail(machine.meta.scl);
        } else {
            machine.check();
        }
        machine.meta.vdl = machine.vdl;
        machine
    }

    /// Returns the persisted metadata.
    pub fn meta(&self) -> &SegmentMeta {
        &self.meta
    }

    pub fn scl(&self) -> Lsn {
        self.scl
    }

    /// Returns the highest VDL known under this history. It can be above the SCL.
    pub fn vdl(&self) -> Lsn {
        self.vdl
    }

    pub fn pgmrpl(&self) -> Lsn {
        self.pgmrpl
    }

    pub fn promised(&self) -> Epoch {
        self.meta.promised
    }

    pub fn started(&self) -> Epoch {
        self.meta.started()
    }

    pub fn lease_remaining(&self, now: Monotonic) -> Duration {
        self.lease.remaining(now)
    }

    /// Renews the owner's lease. A maintainer has none.
    fn renew_lease(&mut self, now: Monotonic) {
        if self.meta.compute().is_some() {
            self.lease.renew(now);
        }
    }

    /// Whether the log must not change, because an epoch has been promised and its Start has not arrived.
    pub fn is_frozen(&self) -> bool {
        self.meta.promised != self.meta.started() && self.meta.starting.is_none()
    }

    pub fn state(&self) -> SegmentState {
        if self.damage().is_some() {
            SegmentState::Damaged
        } else if self.read_only.is_some() {
            SegmentState::ReadOnly
        } else if self.meta.assignment.is_none() {
            SegmentState::Unassigned
        } else if self.meta.base.is_none() {
            SegmentState::Importing
        } else if self.meta.promised != self.meta.started() {
            SegmentState::Promised
        } else {
            SegmentState::Active
        }
    }

    /// Returns the reason why the segment is damaged or read-only.
    pub fn trouble(&self) -> Option<&str> {
        self.damage().or(self.read_only.as_deref())
    }

    fn damage(&self) -> Option<&str> {
        let lost_tail = self.lost_tail.as_ref().map(|lost| lost.message.as_str());
        self.damaged
            .as_deref()
            .or(lost_tail)
            .or(self.has_holes.as_deref())
    }

    /// Marks the log or the directory as damaged. The segment does not vote until it is repaired.
    pub fn set_damaged(&mut self, message: String) {
        self.damaged.get_or_insert(message);
    }

    /// Notes that part of the log below the SCL cannot be read (a message), or can be read again (`None`). Until then
    /// the segment does not vote, because it might be the only one in a quorum that should know these records.
    pub fn set_holes(&mut self, message: Option<String>) {
        self.has_holes = message;
    }

    /// Notes that the disk refuses writes (a message), or accepts them again (`None`).
    pub fn set_read_only(&mut self, message: Option<String>) {
        self.read_only = message;
    }

    /// Returns the metadata to persist periodically, from which a restart learns up to where the log was intact. `None`
    /// if it is already on disk, if the segment is damaged, or if a promise is waiting for the log.
    pub fn refreshed_meta(&mut self) -> Option<SegmentMeta> {
        let is_recorded = (self.meta.scl, self.meta.vdl) == (self.scl, self.vdl) && !self.refresh_is_due;
        if self.draining || self.damage().is_some() || is_recorded {
            return None;
        }
        self.refresh_is_due = false;
        Some(self.recorded())
    }

    /// Makes a refresh due again, because the result of [`Self::refreshed_meta`] could not be written.
    pub fn refresh_failed(&mut self) {
        self.refresh_is_due = true;
    }

    /// Reverts the last request, whose changes could not be persisted and have not been reported. The segment returns
    /// to its state `before`, except for what its disk has shown since. The log may have grown, so [`Self::log_synced`]
    /// is due.
    pub fn take_back(&mut self, before: SegmentMachine) {
        let failed = std::mem::replace(self, before);
        if failed.meta.promised == self.meta.promised {
            // The writer relies on renewals that were confirmed in the meantime.
            self.lease = failed.lease;
        }
        self.registry = failed.registry;
        self.followers = failed.followers;
        self.damaged = failed.damaged;
        self.has_holes = failed.has_holes;
        self.lost_tail = failed.lost_tail;
        self.read_only = failed.read_only;
        if let Some(assignment) = &failed.meta.assignment {
            self.learn_addresses(&assignment.membership);
        }
        self.refresh_is_due = true;
    }

    /// Checks that the request is for this segment, in its volume.
    ///
    /// # Errors
    /// The refusal to send back.
    pub fn check_context(&self, context: &RequestContext, now: Monotonic) -> Result<(), Box<Refused>> {
        let meta = &self.meta;
        let Some(assignment) = &meta.assignment else {
            return Err(self.refuse(
                Refusal::NotMember,
                now,
                format!(
                    "node {} keeps segment {}, which belongs to no volume: it does not vote",
                    meta.node, meta.segment
                ),
            ));
        };
        if context.segment != meta.segment {
            return Err(self.refuse(
                Refusal::NotMember,
                now,
                format!(
                    "node {} keeps segment {}, not {}: it does not vote for that one",
                    meta.node, meta.segment, context.segment
                ),
            ));
        }
        if context.volume != assignment.volume {
            return Err(self.refuse(
                Refusal::NotMember,
                now,
                format!(
                    "node {} belongs to volume {}, not {}",
                    meta.node, assignment.volume, context.volume
                ),
            ));
        }
        Ok(())
    }

    /// Returns a refusal that names the owner of the volume.
    pub fn refuse(&self, reason: Refusal, now: Monotonic, message: String) -> Box<Refused> {
        Box::new(Refused {
            reason,
            message,
            promised: self.meta.promised,
            owner: self.meta.owner.clone(),
            lease_remaining: self.lease.remaining(now),
        })
    }

    /// Checks that the contents of the segment can be relied on.
    ///
    /// # Errors
    /// The refusal to send back.
    pub fn check_undamaged(&self, now: Monotonic) -> Result<(), Box<Refused>> {
        self.refuse_if_damaged(now)
    }

    fn refuse_if_damaged(&self, now: Monotonic) -> Result<(), Box<Refused>> {
        match self.damage() {
            Some(message) => Err(self.refuse(
                Refusal::Damaged,
                now,
                format!(
                    "segment of node {} is damaged and does not vote: {message}",
                    self.meta.node
                ),
            )),
            None => Ok(()),
        }
    }

    fn refuse_if_read_only(&self, now: Monotonic) -> Result<(), Box<Refused>> {
        match &self.read_only {
            Some(message) => Err(self.refuse(
                Refusal::NoSpace,
                now,
                format!("segment of node {} takes no writes: {message}", self.meta.node),
            )),
            None => Ok(()),
        }
    }

    /// Returns the refusal of a request below (or beside) the promised epoch. It names the owner that fenced the
    /// requester.
    fn fenced(&self, requested: Epoch, now: Monotonic) -> Box<Refused> {
        let owner = match &self.meta.owner {
            Some(owner) => owner.to_string(),
            None => "another writer".to_owned(),
        };
        self.refuse(
            Refusal::LowerEpoch,
            now,
            format!(
                "epoch {requested} is over: epoch {} is promised to {owner}",
                self.meta.promised
            ),
        )
    }

    /// Returns the metadata with the current SCL and VDL, to be persisted.
    fn recorded(&mut self) -> SegmentMeta {
        self.meta.scl = self.scl;
        self.meta.vdl = self.vdl;
        self.check();
        self.meta.clone()
    }

    /// Checks the invariants after every change. Stops the process rather than continuing with a broken promise.
    ///
    /// # Panics
    /// If an invariant of this module does not hold.
    fn check(&self) {
        let meta = &self.meta;
        assert!(
            meta.started() <= meta.promised,
            "epoch {} is started, only {} is promised",
            meta.started(),
            meta.promised
        );
        if let Some(last) = meta.history.last() {
            assert!(
                last.start_lsn <= self.scl,
                "history entry {last:?} starts above the SCL {}",
                self.scl
            );
            assert!(meta.base.is_some(), "a history without a base");
        }
        if let Some(target) = &meta.starting {
            assert_eq!(
                target.epoch(),
                meta.promised,
                "a Start of an epoch that is not promised"
            );
        }
    }
}
