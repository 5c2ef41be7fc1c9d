//! The versioned key-value store below the derived state: page images and metadata by (key, LSN).
//!
//! The trait is small so that engines can be compared; conformance tests check what each must do. Guarantees: a
//! commit to one space is applied completely or not at all, even in a crash. The commits to one space survive a crash or a
//! close in order, including all that were made before a [`PageStore::flush`] of the space. A view sees a single moment. The store
//! knows neither what its values mean nor which versions may still be requested.

mod disk;
mod memory_store;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use types::Lsn;

pub use disk::{FjallSettings, FjallStore};
pub(crate) use disk::{
    SharedCache, blob_identity, has_format_3, is_immutable, is_store, newer_store_format, write_format_3,
};
pub use memory_store::{MemoryStore, MemoryStores};

/// The two kinds of keys, which are stored separately because their values differ in size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Space {
    /// Page images, up to 8 KiB each. The values are stored apart from the keys.
    Pages,
    /// Everything else.
    Meta,
}

/// An error of a page store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The engine failed. Its latest commits may or may not survive, and it must be opened again.
    #[error("page store: {0}")]
    Failed(String),
    /// The disk returns bytes other than those written, or none. Opening the store again does not help.
    #[error("page store: {0}")]
    Damaged(String),
}

/// The key and the LSN of a version, without its value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct VersionKey {
    pub key: Vec<u8>,
    pub lsn: Lsn,
}

impl VersionKey {
    /// Returns the stored form: the key, followed by the LSN in big-endian order, so that versions are sorted by LSN.
    pub fn stored(key: &[u8], lsn: Lsn) -> Vec<u8> {
        let mut stored = Vec::with_capacity(key.len() + 8);
        stored.extend_from_slice(key);
        stored.extend_from_slice(&lsn.0.to_be_bytes());
        stored
    }

    fn parse(stored: &[u8]) -> Result<VersionKey, StoreError> {
        let (key, lsn) = VersionKey::split(stored)?;
        Ok(VersionKey {
            key: key.to_vec(),
            lsn,
        })
    }

    fn split(stored: &[u8]) -> Result<(&[u8], Lsn), StoreError> {
        let (key, lsn) = stored
            .split_last_chunk()
            .ok_or_else(|| StoreError::Damaged(format!("a stored key of {} bytes", stored.len())))?;
        Ok((key, Lsn(u64::from_be_bytes(*lsn))))
    }
}

/// A version and its value.
pub type Version = (VersionKey, Bytes);

/// Changes that are applied atomically.
#[derive(Default, Debug)]
pub struct StoreBatch {
    changes: Vec<(Space, Vec<u8>, Option<Bytes>)>,
    bytes: usize,
}

impl StoreBatch {
    pub fn put(&mut self, space: Space, key: &[u8], lsn: Lsn, value: impl Into<Bytes>) {
        let value = value.into();
        self.bytes += key.len() + 8 + value.len();
        self.changes
            .push((space, VersionKey::stored(key, lsn), Some(value)));
    }

    pub fn delete(&mut self, space: Space, version: &VersionKey) {
        self.bytes += version.key.len() + 8;
        self.changes
            .push((space, VersionKey::stored(&version.key, version.lsn), None));
    }

    /// Returns the total size of keys and values in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}

/// The engine to use, and its limits.
#[derive(Clone, Debug)]
pub enum StoreSettings {
    Fjall(FjallSettings),
    /// For tests and benchmarks.
    Memory(MemoryStores),
}

impl Default for StoreSettings {
    fn default() -> Self {
        StoreSettings::Fjall(FjallSettings::default())
    }
}

impl StoreSettings {
    /// Opens the store in `directory`, or makes one there.
    ///
    /// # Errors
    /// The directory cannot be used or holds something else.
    pub fn open(&self, directory: &Path) -> Result<Box<dyn PageStore>, StoreError> {
        Ok(match self {
            StoreSettings::Fjall(settings) => Box::new(FjallStore::open(directory, settings)?),
            StoreSettings::Memory(stores) => Box::new(stores.open(directory)?),
        })
    }
}

/// A storage engine. No key may be a prefix of another one: all have the same length, or their length in front.
pub trait PageStore: Send + Sync + 'static {
    /// Returns a view of what is committed now.
    fn view(&self) -> Box<dyn StoreView>;

    /// Applies a batch. It reaches the disk at some later time.
    ///
    /// # Errors
    /// The engine failed.
    fn commit(&self, batch: StoreBatch) -> Result<(), StoreError>;

    /// Like [`PageStore::commit`]. An engine whose commits take long may interrupt them while `is_paused`. None of these here does.
    ///
    /// # Errors
    /// The engine failed.
    fn commit_with_pauses(&self, batch: StoreBatch, _is_paused: &dyn Fn() -> bool) -> Result<(), StoreError> {
        self.commit(batch)
    }

    /// Like [`PageStore::commit`], for a store that is discarded if the machine stops before the next flush.
    ///
    /// # Errors
    /// The engine failed.
    fn commit_to_import(&self, batch: StoreBatch) -> Result<(), StoreError> {
        self.commit(batch)
    }

    /// Waits until everything that has been committed to the space is on disk.
    ///
    /// # Errors
    /// The engine failed.
    fn flush(&self, space: Space) -> Result<(), StoreError>;

    /// Creates `directory` as a durable store of its own, with everything that is committed now. It must be on the
    /// store's file system, because the two share their files. Commits wait meanwhile. Returns a view of its content.
    ///
    /// # Errors
    /// The directory exists, or the engine or the disk failed. The caller removes what was created.
    fn snapshot(&self, directory: &Path) -> Result<Box<dyn StoreView>, StoreError>;

    /// Frees some of the space of deleted versions, if that is worth the work. Returns whether to call it again soon.
    ///
    /// # Errors
    /// The engine failed.
    fn reclaim_space(&self) -> Result<bool, StoreError>;

    /// Like [`PageStore::reclaim_space`], for a store whose `snapshots` will expire. Files that only these directories share are
    /// rewritten too. `rest` is called often, and may sleep.
    ///
    /// # Errors
    /// The engine failed.
    #[doc(hidden)]
    fn reclaim_space_beside(
        &self,
        _snapshots: &dyn Fn() -> Vec<PathBuf>,
        _rest: &mut dyn FnMut(),
    ) -> Result<bool, StoreError> {
        self.reclaim_space()
    }

    /// Returns an LSN that no version of a page is above.
    #[doc(hidden)]
    fn highest_page_lsn(&self) -> Lsn {
        Lsn::MAX
    }

    /// Sets whether files reach the disk in small pieces. That takes longer, but hardly delays the appends to a log on the same disk.
    fn set_incremental_writeback(&self, is_incremental: bool);

    /// Returns an estimate of the number of versions in a space, which is not too low.
    fn estimated_versions(&self, space: Space) -> u64;

    /// Returns the size on disk in bytes.
    fn disk_bytes(&self) -> u64;
}

/// A view of the store at one moment.
pub trait StoreView: Send {
    /// Returns the newest version of `key` at or below `at`.
    ///
    /// # Errors
    /// The engine failed.
    fn newest(&self, space: Space, key: &[u8], at: Lsn) -> Result<Option<(Lsn, Bytes)>, StoreError>;

    /// Like [`StoreView::newest`] for each of `keys`, and faster if they ascend in small steps.
    ///
    /// # Errors
    /// The engine failed for any of them, or for a key in between.
    fn newest_of_each(
        &self,
        space: Space,
        keys: &[&[u8]],
        at: Lsn,
    ) -> Result<Vec<Option<(Lsn, Bytes)>>, StoreError> {
        keys.iter().map(|key| self.newest(space, key, at)).collect()
    }

    /// Returns the keys and LSNs of all versions of all keys in `[from, to)`, in order. Values are not read.
    fn versions(
        &self,
        space: Space,
        from: &[u8],
        to: &[u8],
    ) -> Box<dyn Iterator<Item = Result<VersionKey, StoreError>> + '_>;

    /// Returns all versions of all keys in `[from, to)`, in order.
    fn scan(
        &self,
        space: Space,
        from: &[u8],
        to: &[u8],
    ) -> Box<dyn Iterator<Item = Result<Version, StoreError>> + '_>;
}
