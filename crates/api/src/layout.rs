//! The quota and the shares of a database's volume.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The quota and the shares, as the storage nodes have reported them last.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Layout {
    /// The limit for tables and indexes.
    pub quota_bytes: Option<u64>,
    /// Unknown without a quota, and once the nodes have closed an idle volume.
    pub quota_used_bytes: Option<u64>,
    /// The number of shares. During a split, this is its aim.
    pub share_count: u32,
    pub is_splitting: bool,
    pub shares: Vec<ShareCopies>,
    /// The split or the move that is under way, with its progress.
    pub activity: Option<String>,
    /// The reason why a split or a move that is needed cannot go on.
    pub obstacle: Option<String>,
}

/// The copies of one part of the pages.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ShareCopies {
    /// Such as `1/4`. A database without shares has `0/1`.
    pub share: String,
    /// The nodes that must have its pages.
    pub holders: Vec<String>,
    /// The number of zones that serve it.
    pub zones: usize,
    /// The pages of one copy.
    pub bytes: u64,
}

impl Layout {
    /// A smaller quota probably lacks its unit.
    pub const MIN_QUOTA_BYTES: u64 = 1 << 20;
    /// The largest `bigint`.
    pub const MAX_QUOTA_BYTES: u64 = i64::MAX.cast_unsigned();

    /// Whether tables and indexes can no longer grow.
    pub fn is_over_quota(&self) -> bool {
        self.quota_bytes.is_some() && self.quota_used_bytes > self.quota_bytes
    }
}
