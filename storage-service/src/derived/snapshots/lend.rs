//! Snapshots that are kept, in `derived/snapshots/<id>`, while peers copy them. None survives a restart.
//!
//! A snapshot keeps the blocks that the store has given up since, so it can come to cost as much as the store itself.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use parking_lot::Mutex;
use types::Lsn;
use uuid::Uuid;

use super::{ListedFile, Snapshot, SnapshotListing, remove_directory};
use crate::derived::content::import::{io_error, make_directory};
use crate::derived::{Derived, DerivedError};
use crate::log::DiskPressure;

/// Maximum number of snapshots that a segment keeps for its peers.
pub const MAX_SNAPSHOTS: usize = 4;

/// A snapshot for a peer. It is in use while a reference to it exists outside this module.
#[derive(Debug)]
pub struct LentSnapshot {
    pub listing: SnapshotListing,
    directory: PathBuf,
    last_used: Mutex<Instant>,
}

impl LentSnapshot {
    /// Opens a file of the listing.
    ///
    /// # Errors
    /// The snapshot had to give way, or the disk fails.
    pub fn open(&self, file: &ListedFile) -> io::Result<File> {
        *self.last_used.lock() = Instant::now();
        File::open(self.directory.join(&file.path))
    }
}

/// All snapshots that a segment keeps for its peers.
pub struct LentSnapshots {
    directory: PathBuf,
    /// Oldest first. Locked while one is made or removed.
    kept: Mutex<Vec<Arc<LentSnapshot>>>,
}

impl LentSnapshots {
    pub fn remove_all(&self) {
        let mut kept = self.kept.lock();
        while remove_oldest(&mut kept, |_| true) {}
    }

    /// Removes the snapshots of an earlier run.
    pub fn open(root: &Path) -> LentSnapshots {
        let directory = root.join("snapshots");
        remove_directory(&directory);
        LentSnapshots {
            directory,
            kept: Mutex::default(),
        }
    }
}

fn is_unused(snapshot: &Arc<LentSnapshot>) -> bool {
    Arc::strong_count(snapshot) == 1
}

/// Removes the oldest snapshot that may go. Returns whether there was one.
fn remove_oldest(kept: &mut Vec<Arc<LentSnapshot>>, may_go: impl Fn(&Arc<LentSnapshot>) -> bool) -> bool {
    let Some(index) = kept.iter().position(may_go) else {
        return false;
    };
    remove_directory(&kept.remove(index).directory);
    true
}

/// These functions block on disk I/O.
impl Derived {
    /// Makes a snapshot for a peer whose log begins at `log_begin`.
    ///
    /// # Errors
    /// There are no pages, they are too old for that log, too many snapshots are in use, or the disk fails.
    pub fn lend_snapshot(&self, log_begin: Lsn) -> Result<Arc<LentSnapshot>, DerivedError> {
        let mut kept = self.lent.kept.lock();
        if kept.len() >= MAX_SNAPSHOTS && !remove_oldest(&mut kept, is_unused) {
            return Err(DerivedError::NoSnapshot(format!(
                "{MAX_SNAPSHOTS} are being copied already"
            )));
        }
        make_directory(&self.lent.directory)?;
        let id = Uuid::new_v4();
        let directory = self.lent.directory.join(id.to_string());
        let listing = self.make_listed(&directory, id, log_begin);
        let snapshot = Arc::new(LentSnapshot {
            listing: listing.inspect_err(|_| remove_directory(&directory))?,
            directory,
            last_used: Mutex::new(Instant::now()),
        });
        kept.push(Arc::clone(&snapshot));
        Ok(snapshot)
    }

    fn make_listed(
        &self,
        directory: &Path,
        id: Uuid,
        log_begin: Lsn,
    ) -> Result<SnapshotListing, DerivedError> {
        let (snapshot, listing) = self.listed_snapshot(directory, id)?;
        snapshot
            .check_log(log_begin)
            .inspect_err(|_| self.request_coalescing())?;
        Ok(listing)
    }

    /// Creates `directory` as a snapshot of the page store, and lists its files.
    ///
    /// # Errors
    /// There are no pages, or the disk fails. The caller then removes `directory`.
    pub fn listed_snapshot(
        &self,
        directory: &Path,
        id: Uuid,
    ) -> Result<(Snapshot, SnapshotListing), DerivedError> {
        let snapshot = self.snapshot_store(directory)?;
        let listing = SnapshotListing::of(directory, id, &snapshot);
        Ok((
            snapshot,
            listing.map_err(|error| io_error("reading", directory, &error))?,
        ))
    }

    /// Returns a snapshot that was made for a peer.
    ///
    /// # Errors
    /// It is no longer kept.
    pub fn lent_snapshot(&self, id: Uuid) -> Result<Arc<LentSnapshot>, DerivedError> {
        let kept = self.lent.kept.lock();
        let found = kept.iter().find(|snapshot| snapshot.listing.id == id);
        found
            .cloned()
            .ok_or_else(|| DerivedError::NoSnapshot(format!("{id} is no longer kept")))
    }

    /// Removes a snapshot that its peer no longer needs.
    pub fn release_snapshot(&self, id: Uuid) {
        remove_oldest(&mut self.lent.kept.lock(), |snapshot| snapshot.listing.id == id);
    }

    /// Removes the snapshots that have expired, and those whose room the log needs. Under pressure, what is kept for lagging
    /// replicas goes too. Called periodically.
    pub fn expire_snapshots(&self, pressure: DiskPressure) {
        if let Ok(engine) = self.engine() {
            engine
                .is_disk_short
                .store(pressure != DiskPressure::Low, Ordering::Relaxed);
        }
        let Some(mut kept) = self.lent.kept.try_lock() else {
            return;
        };
        let may_go = |snapshot: &Arc<LentSnapshot>| match pressure {
            DiskPressure::Low => {
                is_unused(snapshot) && snapshot.last_used.lock().elapsed() >= self.settings.snapshot_expiry
            }
            DiskPressure::Short => is_unused(snapshot),
            DiskPressure::Full => true,
        };
        while remove_oldest(&mut kept, may_go) {
            tracing::info!(?pressure, "removed a snapshot whose copy was not finished");
        }
    }
}
