//! The state of a volume's archive, as the nodes report it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Lsn;

/// The content of a volume's archive. Times are microseconds since 1970, by the store's clock unless noted otherwise.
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
}
