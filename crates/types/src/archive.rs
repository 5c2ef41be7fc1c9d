//! The state of a volume's archive, as the nodes report it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{Lsn, Share};

/// The content of a volume's archive. Times are microseconds since 1970, by the store's clock unless noted otherwise.
/// With shares, the oldest restore time and the snapshot are those of the share that is worst off.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ArchiveSummary {
    /// The end of the archived WAL; invalid if there is none.
    pub archived_lsn: Lsn,
    pub archived_at_us: Option<i64>,
    /// The earliest target of a restore. It is compared with the times of commits.
    pub oldest_restore_time_us: Option<i64>,
    /// The position of the newest whole snapshot, unless the WAL after it has a gap.
    pub snapshot_lsn: Option<Lsn>,
    pub snapshot_at_us: Option<i64>,
    pub verified_at_us: Option<i64>,
    pub bytes: u64,
    pub gaps: u64,
    /// Drawn when the volume's archive was begun; nil if release 0.1.0 did that. `None` while it is unknown.
    #[serde(default)]
    pub archive_id: Option<Uuid>,
}

impl ArchiveSummary {
    /// Returns this summary with the end of the WAL that `other` has.
    #[must_use]
    pub fn with_wal_of(self, other: &ArchiveSummary) -> ArchiveSummary {
        ArchiveSummary {
            archived_lsn: other.archived_lsn,
            archived_at_us: other.archived_at_us,
            archive_id: other.archive_id,
            ..self
        }
    }
}

/// The newest whole snapshot with the pages of a share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ArchivedSnapshot {
    /// False if the WAL after it has a gap.
    pub reaches_end: bool,
    pub lsn: Lsn,
    pub at_us: i64,
    /// It is wider than the share until that has a snapshot of its own after a split.
    pub share: Share,
}

/// The snapshots of one share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ArchivedShare {
    pub share: Share,
    pub oldest_restore_time_us: Option<i64>,
    pub snapshot: Option<ArchivedSnapshot>,
}

impl ArchivedShare {
    /// Returns the snapshot from which the end of the archive can be restored.
    pub fn usable_snapshot(&self) -> Option<ArchivedSnapshot> {
        self.snapshot.filter(|snapshot| snapshot.reaches_end)
    }
}

/// A member's listing of the archive of a volume with shares. Of two, the higher one counts.
///
/// Listings have an order of their own, because the holders of every share list the archive after their uploads. The voter that
/// uploads the WAL raises [`ArchiveReport::revision`] faster than they learn of it, and would overwrite what they have found.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct ShareListing {
    /// It is 0 for a volume without shares.
    pub revision: u64,
    /// Each page is in one of them.
    pub shares: Vec<ArchivedShare>,
}

impl ShareListing {
    pub fn is_empty(&self) -> bool {
        self.revision == 0
    }
}

/// One member's report on the archive.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ArchiveReport {
    pub url: String,
    pub summary: ArchiveSummary,
    /// Orders the members' summaries. It is 0 until a member has listed the archive.
    pub revision: u64,
    /// Whether the member has its pages and a recent log, and its last upload has neither failed nor stalled.
    pub can_upload: bool,
    /// Whether its log reaches back to the end of the archive.
    pub continues_archive: bool,
    /// How long the oldest durable WAL that is not archived has been waiting.
    pub lag: Duration,
    /// Whether the lag is well above the configured delay.
    #[serde(default)]
    pub is_overdue: bool,
    pub problem: Option<String>,
    #[serde(default, skip_serializing_if = "ShareListing::is_empty")]
    pub listing: ShareListing,
    /// With shares: the share of the member's store, if it can upload snapshots. `can_upload` then concerns only the WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_share: Option<Share>,
    /// A share whose snapshot has been due for too long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overdue_share: Option<Share>,
}
