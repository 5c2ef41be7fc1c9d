//! Errors of the derived state, by what the caller can do about them.

use types::{Lsn, PageKey, Share};
use wal::WalError;

use crate::derived::store::StoreError;

/// The reason why something cannot be read or stored.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DerivedError {
    /// There is no complete base: nothing can be read yet.
    #[error("this segment has no complete base yet")]
    NoBase,
    /// The page store here cannot be used. Ask another node.
    #[error("this node serves no pages: {0}")]
    NoPages(String),
    /// A snapshot cannot be made, found or used. Ask again later, or ask another node.
    #[error("no usable snapshot: {0}")]
    NoSnapshot(String),
    /// Older versions are not kept. Ask for a later LSN.
    #[error("{asked} is below {floor}, the oldest position that this node still serves")]
    TooOld { asked: Lsn, floor: Lsn },
    /// The log up to there is missing or not indexed yet. Ask again later, or ask another node.
    #[error("{asked} is above {indexed}, the last position that this node has indexed{}", because(.reason.as_deref()))]
    NotIndexed {
        asked: Lsn,
        indexed: Lsn,
        /// Why indexing does not go on; `None` if it does.
        reason: Option<String>,
    },
    /// The page is in another share. Ask a holder of that one.
    #[error("{page} is not in share {share}, which this node holds")]
    OtherShare { page: PageKey, share: Share },
    /// The import was invalid or could not be accepted. Nothing of it is kept.
    #[error("import: {0}")]
    Import(String),
    /// The page store's disk or directory failed. The node must stop using the store.
    #[error("{0}")]
    Store(String),
    /// The log cannot be read.
    #[error("reading the log at {at}: {problem}")]
    Log { at: Lsn, problem: String },
    /// The store contains invalid data.
    #[error("the page store is damaged: {0}")]
    Damaged(String),
    /// The log contains data that is invalid or unknown to this version.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// A background thread panicked because of a bug. It is started again.
    #[error("stopped by a panic (see the node's log)")]
    Panicked,
    /// The node is stopping.
    #[error("this node is stopping")]
    Stopping,
}

fn because(reason: Option<&str>) -> String {
    reason.map_or_else(String::new, |reason| format!(" ({reason})"))
}

impl From<StoreError> for DerivedError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Failed(_) => DerivedError::Store(error.to_string()),
            StoreError::Damaged(problem) => DerivedError::Damaged(problem),
        }
    }
}
