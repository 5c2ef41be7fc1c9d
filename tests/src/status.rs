//! The status of the nodes, as reported by `quorumctl node status --json`.

use serde::Deserialize;

/// The status of one segment. Fields that are missing, because the node cannot be reached or has no segment, have their
/// defaults.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub node: Option<String>,
    pub address: String,
    pub state: Option<String>,
    pub segment: Option<String>,
    pub volume: Option<String>,
    pub message: Option<String>,
    pub error: Option<String>,
    pub lease_remaining_ms: u64,
    pub scl: u64,
    pub vdl: u64,
    pub indexed_lsn: u64,
    pub applied_lsn: u64,
    pub pages_unbuildable: u64,
    pub pages_mended: u64,
    pub tail_cuts: u64,
    pub cut_bytes: u64,
}
