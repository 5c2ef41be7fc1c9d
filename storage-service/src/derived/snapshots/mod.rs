//! Snapshots: the page store as of one moment, as hard links. A segment is a snapshot and the log from there on.
//!
//! A snapshot holds what a crash at that moment could have left, so it is opened like a store after a restart. It keeps
//! blocks on the disk, but never holds coalescing back.
//!
//! * `make`: a snapshot, and the log that it needs
//! * `fork`: a snapshot becomes the pages of a clone
//! * `listing`: its files, as a peer learns of them
//! * `lend`: snapshots that are kept while peers copy them
//! * `receive`: the copy of a peer's snapshot, which becomes the page store
//! * `share`: files that such a copy has in common with the node's other segments

mod fork;
mod lend;
mod listing;
mod make;
mod receive;
mod share;

use std::path::Path;
use std::{fs, io};

pub use fork::OpenSnapshot;
pub(super) use fork::delete_above;
pub(super) use lend::LentSnapshots;
pub use lend::{LentSnapshot, MAX_SNAPSHOTS};
pub(crate) use listing::is_known_format;
pub use listing::{FORMATS as SNAPSHOT_FORMATS, ListedFile, SnapshotListing};
pub use make::Snapshot;
pub(super) use receive::INCOMING;
pub use receive::{CopyProgress, IncomingSnapshot};
pub use share::Siblings;

/// Removes a directory if it exists. A failure only costs space, so it is logged.
pub(crate) fn remove_directory(directory: &Path) {
    if let Err(error) = fs::remove_dir_all(directory)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "could not remove {}", directory.display());
    }
}
