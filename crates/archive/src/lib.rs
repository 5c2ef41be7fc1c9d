//! A volume's WAL and snapshots in an object store.
//!
//! ```text
//! <volume>/volume.json                                  its UUID, whose archive this is, and which key it needs
//!         /wal/<name>.zst                               a whole WAL segment, under PostgreSQL's name
//!         /parts/<name>.<from>.<to>.zst                 a range of one that was not complete yet
//!         /files/<uuid>.<n>                             a piece of a page store's file
//!         /snapshots/<applied>.<log_from>.<uuid>.open   the manifest, written before the files
//!         /snapshots/<applied>.<log_from>.<uuid>.json   the same, written after them
//!         /files/<k>-<n>/…, /snapshots/<k>-<n>/…        the same for share k/n; earlier releases ignore these names
//!         /snapshots/FFFFFFFFFFFFFFFF.<n>.<volume>.open a loan: the files here that a snapshot of that volume names
//!         /lenders/<volume>                             a volume in whose folder a snapshot may have files
//!         /values/<name>.<epoch>.<number>               the newest configuration and statistics
//!         /verified.<uuid>                              left by a verification that found nothing wrong
//!         /expired.<lsn>.<segment>                      a former member's vote to delete all of this
//! <volume>.init                                         permits the nodes to begin again here
//! ```
//! Invariant: no object is changed, and what a complete snapshot names exists as long as the snapshot does. Any number of
//! processes may upload and delete at the same time. There is no lease and no catalog. The crate knows nothing of nodes.

mod choose;
mod delete;
mod envelope;
mod error;
mod inventory;
mod listing;
mod loans;
mod location;
mod manifest;
mod objects;
mod read_wal;
mod restore;
mod resume;
mod retention;
mod shares;
mod store;
mod timestamp;
mod upload_snapshot;
mod upload_wal;
mod values;
mod verify;
mod volume;

pub use delete::DeletedMember;
pub use envelope::ArchiveKey;
pub use error::{ArchiveError, Result};
pub use inventory::Inventory;
pub use listing::ListedArchive;
pub use location::Location;
pub use manifest::{ArchivedFile, Manifest, SnapshotName};
pub use objects::{Object, Objects};
pub use read_wal::RecordReader;
pub use restore::{RestorePlan, Target};
pub use retention::{RETENTION_DAYS, check_clock};
pub use timestamp::Timestamp;
pub use upload_snapshot::{LocalSnapshot, Uploaded};
pub use upload_wal::{DurableWal, UploadedWal};
pub use verify::Verification;
pub use volume::{Archive, Identity, VolumeArchive};

/// Runs work that takes a core or the disk for a while, without holding up a node's other tasks.
fn blocking<T>(work: impl FnOnce() -> T) -> T {
    use tokio::runtime::{Handle, RuntimeFlavor};
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
