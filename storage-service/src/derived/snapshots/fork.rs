//! Turns a snapshot into the pages of a clone.

use std::path::Path;

use types::{Lsn, Share};

use super::Snapshot;
use super::make::{fill_root, log_needed_for};
use crate::derived::background::cleanup::{DELETIONS_PER_BATCH, END_OF_KEYS};
use crate::derived::content::import::{
    COPY_PREFIX, current_store, io_error, make_directory, replace_current, sync_directory,
};
use crate::derived::engine::{open_store, recover};
use crate::derived::store::{PageStore, Space, StoreBatch};
use crate::derived::{DerivedError, DerivedSettings, ImportedBase};

/// The page store of a snapshot, open without a log. Its functions block on disk I/O.
pub struct OpenSnapshot(Box<dyn PageStore>);

impl OpenSnapshot {
    /// Opens a directory that [`crate::derived::Derived::snapshot`] has filled.
    ///
    /// # Errors
    /// The snapshot is damaged, or the disk fails.
    pub fn open(root: &Path, settings: &DerivedSettings) -> Result<OpenSnapshot, DerivedError> {
        let missing = || DerivedError::Damaged(format!("{} has no page store", root.display()));
        open_store(&current_store(root)?.ok_or_else(missing)?, settings).map(OpenSnapshot)
    }

    /// Moves the files of a page store into `root`, unless an earlier call has done that, and opens them.
    ///
    /// # Errors
    /// As for [`OpenSnapshot::open`].
    pub fn adopt(
        files: &Path,
        root: &Path,
        settings: &DerivedSettings,
    ) -> Result<OpenSnapshot, DerivedError> {
        let name = format!("{COPY_PREFIX}restored");
        make_directory(root)?;
        if !root.join(&name).exists() {
            std::fs::rename(files, root.join(&name)).map_err(|error| io_error("moving", files, &error))?;
        }
        sync_directory(root)?;
        replace_current(root, &name)?;
        OpenSnapshot::open(root, settings)
    }

    /// Returns the snapshot's place in the log.
    ///
    /// # Errors
    /// The store fails.
    pub fn place(&self) -> Result<Snapshot, DerivedError> {
        Snapshot::of(self.0.view().as_ref())
    }

    /// Returns the end of the record after which a replica needs the log, because it replays from the last checkpoint.
    ///
    /// # Errors
    /// The store fails.
    pub fn replica_log_from(&self) -> Result<Lsn, DerivedError> {
        let view = self.0.view();
        let (base, state) = recover(view.as_ref())?;
        let mark = state.mark_at_or_below(state.applied);
        let redo = mark.map_or(state.applied, |mark| mark.checkpoint.checkpoint.redo);
        log_needed_for(view.as_ref(), &base, state.applied, redo)
    }

    /// Fills the new directory `root` with the same snapshot.
    ///
    /// # Errors
    /// The disk fails. The caller then removes `root`.
    pub fn duplicate(&self, root: &Path) -> Result<Snapshot, DerivedError> {
        fill_root(root, |directory| {
            Snapshot::of(self.0.snapshot(directory)?.as_ref())
        })
    }

    /// Deletes the versions above `lsn`, which is at or above the persisted position. A round that was under way has written
    /// them, and a clone's own log would reach their LSNs with other records. If there may be any, this reads all keys.
    ///
    /// # Errors
    /// The store fails.
    pub fn delete_above(&self, lsn: Lsn) -> Result<(), DerivedError> {
        delete_above(self.0.as_ref(), lsn)
    }

    /// Durably narrows the store to `share`. The other pages are deleted when it is in service.
    ///
    /// # Errors
    /// The store lacks pages of that share, or fails.
    pub fn narrow(&self, share: Share) -> Result<(), DerivedError> {
        let snapshot = self.place()?;
        snapshot.check_share(share)?;
        let base = ImportedBase {
            share,
            is_narrowing: snapshot.base.is_narrowing || snapshot.base.share != share,
            ..snapshot.base
        };
        base.persist(self.0.as_ref())
    }

    /// Durably makes this the store of a clone that forks at `lsn`. Returns the start of the WAL segment in which a replica
    /// would begin to replay, as of the persisted position. The log is needed from there on.
    ///
    /// With the same system identifier, it is a follower's store. That is not a clone, and keeps the locations of tablespaces.
    ///
    /// # Errors
    /// The store fails.
    pub fn fork(self, lsn: Lsn, system_identifier: u64) -> Result<Lsn, DerivedError> {
        let (mut base, state) = recover(self.0.view().as_ref())?;
        if base.facts.system_identifier != system_identifier {
            base.facts.system_identifier = system_identifier;
            base.forked_at = Some(lsn);
        }
        base.persist(self.0.as_ref())?;
        let mark = state.mark_at_or_below(state.applied);
        let redo = mark.map_or(Lsn::INVALID, |mark| mark.checkpoint.checkpoint.redo);
        Ok(Lsn(redo.0 - redo.0 % u64::from(base.facts.wal_segment_bytes)))
    }
}

/// See [`OpenSnapshot::delete_above`].
pub fn delete_above(store: &dyn PageStore, lsn: Lsn) -> Result<(), DerivedError> {
    let view = store.view();
    let pages = (store.highest_page_lsn() > lsn).then_some(Space::Pages);
    for space in pages.into_iter().chain([Space::Meta]) {
        let (mut batch, mut deleted) = (StoreBatch::default(), 0_usize);
        for version in view.versions(space, &[], END_OF_KEYS) {
            let version = version?;
            if version.lsn > lsn {
                batch.delete(space, &version);
                deleted += 1;
                if deleted.is_multiple_of(DELETIONS_PER_BATCH) {
                    store.commit(std::mem::take(&mut batch))?;
                }
            }
        }
        store.commit(batch)?;
        store.flush(space)?;
    }
    Ok(())
}
