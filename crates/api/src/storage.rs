//! The copies of a volume, and the findings of `quorumctl doctor`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    Complete,
    /// Complete, and closed because nothing uses it.
    Closed,
    Behind,
    /// A new member that is copying pages.
    Healing,
    Damaged,
    /// Its node answers, but lacks it.
    Missing,
    Unreachable,
}

/// One member of a volume. There are more than six during a replacement, and with more than two shares.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SegmentCopy {
    pub node: String,
    pub zone: String,
    pub address: String,
    pub state: CopyState,
    pub detail: Option<String>,
    pub bytes: u64,
    pub behind_bytes: u64,
    /// The progress of healing, from 0 to 1.
    pub progress: Option<f64>,
    /// The pages that it holds, such as `1/4`. Absent if the database has no shares.
    pub share: Option<String>,
    /// Whether it only holds a share, and counts in no quorum.
    #[serde(default)]
    pub is_page_member: bool,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Storage {
    pub epoch: u64,
    pub has_write_quorum: bool,
    pub copies: Vec<SegmentCopy>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FindingStatus {
    Ok,
    Unknown,
    Problem,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    pub check: String,
    pub status: FindingStatus,
    /// Absent for the checks of nodes.
    pub volume: Option<uuid::Uuid>,
    pub volume_name: Option<String>,
    pub message: String,
    pub remedy: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Diagnosis {
    /// Milliseconds since 1970.
    pub checked_at_ms: u64,
    pub findings: Vec<Finding>,
}
