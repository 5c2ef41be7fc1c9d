//! A volume's place among the volumes of other regions that have the same log.
//!
//! ```text
//!  lineage   |---- east is the primary ----|---- west ----|---- east ---->
//! ```
//! The rules are in `quorum::follow`.

use serde::{Deserialize, Serialize};

use crate::{Epoch, History, HistoryEntry, Lsn, Membership, VolumeId};

/// The volume that a follower gets its log from.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SourceVolume {
    pub volume: VolumeId,
    /// The addresses at which the search for its members begins.
    pub nodes: Vec<String>,
}

/// Which volume was the primary from which LSN on. Each entry's epoch has that volume's UUID as its writer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lineage(History);

impl Lineage {
    /// Returns the lineage of a volume that has always been the primary.
    pub fn first(volume: VolumeId) -> Lineage {
        Lineage(History::default()).continued_by(volume, Lsn::INVALID)
    }

    /// Returns `None` for an empty history.
    pub fn new(history: History) -> Option<Lineage> {
        (!history.is_empty()).then_some(Lineage(history))
    }

    pub fn history(&self) -> &History {
        &self.0
    }

    /// Returns the last primary.
    pub fn primary(&self) -> VolumeId {
        VolumeId(self.0.last().unwrap_or(NO_ENTRY).epoch.writer)
    }

    /// Returns the LSN from which on it has been the primary.
    pub fn since(&self) -> Lsn {
        self.0.last().unwrap_or(NO_ENTRY).start_lsn
    }

    /// Returns the LSN up to which both logs are the same: [`Lsn::MAX`] if the lineages are equal, and [`Lsn::INVALID`] if they are unrelated.
    pub fn common_end(&self, other: &Lineage) -> Lsn {
        self.0.common_end(&other.0)
    }

    /// Returns the entries that start below `end`, and at least the first one.
    #[must_use]
    pub fn below(&self, end: Lsn) -> Lineage {
        let entries = self.0.entries();
        let count = entries.partition_point(|entry| entry.start_lsn < end);
        Lineage(self.0.prefix(count.max(1).min(entries.len())))
    }

    /// Returns the lineage in which `volume` is the primary from `lsn` on. Entries after that LSN are cut.
    #[must_use]
    pub fn continued_by(&self, volume: VolumeId, lsn: Lsn) -> Lineage {
        let kept = self.0.entries().partition_point(|entry| entry.start_lsn <= lsn);
        let epoch = Epoch {
            number: self.0.last().unwrap_or(NO_ENTRY).epoch.number + 1,
            writer: volume.0,
        };
        let mut history = self.0.prefix(kept);
        history
            .push(HistoryEntry {
                epoch,
                start_lsn: lsn,
            })
            .expect("a higher number after the last start");
        Lineage(history)
    }
}

const NO_ENTRY: HistoryEntry = HistoryEntry {
    epoch: Epoch::NONE,
    start_lsn: Lsn::INVALID,
};

/// The part of the membership that a volume has once it is, or has been, a follower.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Replication {
    /// `None` for the primary.
    pub source: Option<SourceVolume>,
    pub lineage: Lineage,
    /// Whether the first volume of the lineage began as a clone, or was restored.
    pub is_clone: bool,
    /// The LSN of this volume's last promotion that may have lost commits.
    pub forced_at: Option<Lsn>,
}

impl Membership {
    /// Returns the volume that this one follows, or `None` for a primary.
    pub fn source(&self) -> Option<&SourceVolume> {
        self.replication.as_ref()?.source.as_ref()
    }

    /// Returns the lineage, given that this is the membership of `volume`.
    pub fn lineage(&self, volume: VolumeId) -> Lineage {
        match &self.replication {
            Some(replication) => replication.lineage.clone(),
            None => Lineage::first(volume),
        }
    }

    /// Whether programs of release 0.1.0 must keep away, because they would stamp the membership again without some of its fields.
    pub fn is_extended(&self) -> bool {
        self.has_shares() || self.replication.is_some()
    }
}
