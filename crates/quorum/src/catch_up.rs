//! Rules for which part of a peer's log a segment may take over, and which part of its own it may hand out.
//!
//! ```text
//!  ours    ├─── epoch 1 ───┤ 2 ├── 3 …          common end: where the two histories diverge.
//!  theirs  ├─── epoch 1 ───┤ 2 ├── 4 …          Below it the bytes are the same on both.
//!                              ▲ common end
//! ```

use types::{Epoch, History, Lsn};

use crate::segment::SegmentMachine;
use crate::{Refusal, Refused};

/// A segment's report to its peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerReport {
    pub history: History,
    pub scl: Lsn,
    /// The highest VDL known under `history`.
    pub vdl: Lsn,
}

impl PeerReport {
    /// Returns the LSN from which the peer needs the log with `history`. That is below its SCL if it has missed a Start
    /// that will cut its log.
    pub fn needs_log_from(&self, history: &History) -> Lsn {
        match self.history.common_end(history) {
            Lsn::INVALID => self.scl,
            common_end => self.scl.min(common_end),
        }
    }

    pub fn progress(&self) -> Progress {
        Progress {
            epoch: self.history.last().map_or(Epoch::NONE, |entry| entry.epoch),
            scl: self.scl,
        }
    }
}

/// How far a segment has come: its last epoch, and its SCL in that epoch. A segment that has started what it promised
/// never has less than a peer has heard from it, because both are durable before they are reported.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Progress {
    pub epoch: Epoch,
    pub scl: Lsn,
}

/// A range of log to fetch, from the end of one record (inclusive) to the end of another (exclusive).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PullRange {
    /// The history of the wanted log.
    pub history: History,
    pub from: Lsn,
    pub until: Lsn,
}

impl SegmentMachine {
    /// Returns the report for the peers.
    pub fn peer_report(&self) -> PeerReport {
        PeerReport {
            history: self.meta().history.clone(),
            scl: self.scl(),
            vdl: self.vdl(),
        }
    }

    /// Learns the VDL from a peer's report. A VDL above the peer's own log proves nothing and may be wrong.
    pub fn learn_from(&mut self, peer: &PeerReport) {
        if peer.vdl <= peer.scl {
            self.learn_vdl(&peer.history, peer.vdl);
        }
    }

    /// Returns the range that `peer` has and that is missing from this log. During a Start, this is everything up to
    /// the epoch's start. Otherwise it is only what is durable, because the rest comes from the writer.
    pub fn wanted_from(&self, peer: &PeerReport) -> Option<PullRange> {
        self.wanted_through(peer, Lsn::INVALID)
    }

    /// Like [`Self::wanted_from`], and also the log up to `demand` that is not known to be durable. After a writer's death, the only holder
    /// of a share may lack such log. The records are those that the writer would have sent.
    pub fn wanted_through(&self, peer: &PeerReport, demand: Lsn) -> Option<PullRange> {
        let meta = self.meta();
        if self.is_frozen() || self.trouble().is_some() || meta.base.is_none() {
            return None;
        }
        let (history, bound) = match &meta.starting {
            Some(target) => (&target.history, target.start_lsn()),
            None => (&meta.history, peer.vdl.max(demand)),
        };
        let until = bound.min(peer.scl).min(history.common_end(&peer.history));
        (until > self.scl()).then(|| PullRange {
            history: history.clone(),
            from: self.scl(),
            until,
        })
    }

    /// Returns the LSN up to which this segment may hand out its log to a peer that wants `range`.
    ///
    /// # Errors
    /// The two logs diverge before the range begins, or the range begins above the SCL.
    pub fn may_hand_out(&self, range: &PullRange) -> Result<Lsn, Box<Refused>> {
        let until = range
            .until
            .min(self.scl())
            .min(self.meta().history.common_end(&range.history));
        if range.from > until {
            return Err(Box::new(Refused::plain(
                Refusal::OutOfRange,
                format!(
                    "log was requested from {}, but this segment can provide it only up to {until}",
                    range.from
                ),
            )));
        }
        Ok(until)
    }
}
