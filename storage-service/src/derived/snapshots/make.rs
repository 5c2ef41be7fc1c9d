//! Makes a snapshot, and finds out which log it needs.

use std::path::Path;

use types::{Lsn, Share};

use crate::derived::content::import::{STORE_PREFIX, make_directory, replace_current};
use crate::derived::engine::recover;
use crate::derived::state::decode;
use crate::derived::state::meta_key::MetaKey;
use crate::derived::store::{Space, StoreView};
use crate::derived::{Derived, DerivedError, ImportedBase};

/// The place of a snapshot in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Snapshot {
    pub base: ImportedBase,
    /// End of the last record whose effects are all in the snapshot. It may also hold images of later durable records,
    /// from a round that was under way or from mending.
    pub applied: Lsn,
    /// The end of a record. The log after it is needed, to rebuild the WAL segment that contains `applied`.
    pub log_from: Lsn,
}

impl Snapshot {
    /// Checks that a log that begins at `log_begin` continues the snapshot.
    pub(super) fn check_log(&self, log_begin: Lsn) -> Result<(), DerivedError> {
        if self.log_from < log_begin {
            let why = format!(
                "the pages need the log from {}, but it begins at {log_begin}",
                self.log_from
            );
            return Err(DerivedError::NoSnapshot(why));
        }
        Ok(())
    }

    /// Checks that the snapshot has all pages of `share`.
    pub(super) fn check_share(&self, share: Share) -> Result<(), DerivedError> {
        match self.base.share.covers(share) {
            true => Ok(()),
            false => Err(DerivedError::NoSnapshot(format!(
                "it has share {}, but share {share} is needed",
                self.base.share
            ))),
        }
    }

    /// Reads the place from a store.
    pub(super) fn of(view: &dyn StoreView) -> Result<Snapshot, DerivedError> {
        let (base, state) = recover(view)?;
        let applied = state.applied;
        Ok(Snapshot {
            base,
            applied,
            log_from: log_needed_for(view, &base, applied, applied)?,
        })
    }
}

/// Returns the end of the record after which the log is needed to rebuild the WAL segment that contains `lsn`.
pub(super) fn log_needed_for(
    view: &dyn StoreView,
    base: &ImportedBase,
    applied: Lsn,
    lsn: Lsn,
) -> Result<Lsn, DerivedError> {
    let segment_bytes = u64::from(base.facts.wal_segment_bytes);
    let boundary = MetaKey::SegmentBoundary(lsn.0 / segment_bytes).to_bytes();
    match view.newest(Space::Meta, &boundary, applied)? {
        Some((_, value)) => decode(&value)?
            .and_then(|value| value[..].try_into().ok())
            .map(|bytes| Lsn(u64::from_le_bytes(bytes)))
            .ok_or_else(|| DerivedError::Damaged("the start of a WAL segment".to_owned())),
        None if lsn == applied && applied.0.is_multiple_of(segment_bytes) => Ok(applied),
        None => Ok(base.begin()),
    }
}

impl Derived {
    /// Fills the new directory `root`, on the same file system, so that [`Derived::open`] finds the persisted state of
    /// this moment there. Its content is synced. The caller keeps the log from being trimmed. Blocks on disk I/O.
    ///
    /// # Errors
    /// There is no page store, it is known to be damaged, or the disk fails. The caller then removes `root`.
    pub fn snapshot(&self, root: &Path) -> Result<Snapshot, DerivedError> {
        fill_root(root, |directory| self.snapshot_store(directory))
    }

    /// Creates `directory` as a snapshot of the page store alone.
    pub(in crate::derived) fn snapshot_store(&self, directory: &Path) -> Result<Snapshot, DerivedError> {
        if let Some(damage) = self.damage() {
            return Err(DerivedError::NoPages(damage));
        }
        let engine = self.engine()?;
        let view = engine.store.snapshot(directory)?;
        Snapshot::of(view.as_ref())
    }
}

/// Creates `root` with a store that `link` makes in the directory that it is given.
pub(super) fn fill_root(
    root: &Path,
    link: impl FnOnce(&Path) -> Result<Snapshot, DerivedError>,
) -> Result<Snapshot, DerivedError> {
    make_directory(root)?;
    let name = format!("{STORE_PREFIX}{}", uuid::Uuid::new_v4().simple());
    let snapshot = link(&root.join(&name))?;
    replace_current(root, &name)?;
    Ok(snapshot)
}
