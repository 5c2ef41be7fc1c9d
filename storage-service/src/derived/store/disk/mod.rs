//! The page store on disk: images in append-only blob files, and their keys and all metadata in two LSM trees.
//!
//! ```text
//! version     "FJL" and the format, 4
//! lock        held while the store or one of its views exists
//! blobs/<n>   page images. Only the newest file grows, and only until a snapshot or a close
//! pages/      a tree with the place of each image, and the live bytes of each blob file
//! meta/       a tree with the metadata
//! ```
//! There is no journal, because the log has everything that is not flushed. No step of background work grows with the store: a
//! merge takes a few files of a tree, and garbage is collected from one blob file at a time.

mod blobs;
mod collector;
mod directory;
mod entries;
mod format_3;
mod merge;
mod snapshot;
mod trees;
mod view;
mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lsm_tree::AbstractTree;
use parking_lot::{Mutex, RwLock};
use types::Lsn;

pub(crate) use self::blobs::blob_identity;
use self::collector::Collector;
pub(crate) use self::directory::{has_format_3, is_immutable, is_store, newer_store_format};
pub(crate) use self::format_3::write_format_3;
use self::merge::Merger;
pub(crate) use self::trees::SharedCache;
use self::trees::Trees;
use self::view::View;
use self::writer::Commit;
use super::{PageStore, Space, StoreBatch, StoreError, StoreView};
use crate::disk::{Disk, DiskLimit, RealDisk};
use crate::memory::{Claim, MemoryBudget};

/// Limits of one store.
#[derive(Clone, Debug)]
pub struct FjallSettings {
    /// Bytes of the trees' blocks to keep in memory. Images are cached by the kernel.
    pub cache_bytes: u64,
    /// Bytes of the keys of pages to collect before writing them out, at about 100 bytes each.
    pub pages_memtable_bytes: u64,
    /// The same for metadata.
    pub meta_memtable_bytes: u64,
    /// Maximum number of open files.
    pub open_files: usize,
    /// Size of the files that hold the keys of pages, at about 20 bytes each. A large store makes them up to eight times as large.
    pub key_file_bytes: u64,
    /// Size of the files that hold page images.
    pub value_file_bytes: u64,
    /// The part of these files that may be garbage.
    pub garbage_share: f32,
    /// The node's budget. Its cache replaces the store's own, and it may make memtables smaller.
    pub memory: Option<Arc<MemoryBudget>>,
    /// The limit of the store's segment.
    pub disk_limit: Option<Arc<DiskLimit>>,
}

impl Default for FjallSettings {
    fn default() -> Self {
        Self {
            cache_bytes: 16 << 20,
            pages_memtable_bytes: 16 << 20,
            meta_memtable_bytes: 4 << 20,
            open_files: 128,
            key_file_bytes: 1 << 20,
            value_file_bytes: 64 << 20,
            garbage_share: 0.3,
            memory: None,
            disk_limit: None,
        }
    }
}

/// The page store on disk. Its trees are those of fjall's engine, lsm-tree.
pub struct FjallStore {
    trees: Arc<Trees>,
    /// Shared by commits, and held exclusively while a snapshot takes its moment.
    commits: RwLock<()>,
    merger: Merger,
    collector: Mutex<Collector>,
    /// The memtables' part of the node's budget.
    memory: Option<Claim>,
}

impl From<fjall::Error> for StoreError {
    fn from(error: fjall::Error) -> Self {
        match error {
            fjall::Error::Io(error) => io_error(&error),
            fjall::Error::Storage(error) => tree_error(error),
            fjall::Error::JournalRecovery(_)
            | fjall::Error::InvalidVersion(_)
            | fjall::Error::Decompress(_)
            | fjall::Error::InvalidTrailer
            | fjall::Error::InvalidTag(_)
            | fjall::Error::Unrecoverable => StoreError::Damaged(error.to_string()),
            _ => StoreError::Failed(error.to_string()),
        }
    }
}

fn tree_error(error: lsm_tree::Error) -> StoreError {
    match error {
        lsm_tree::Error::Io(error) => io_error(&error),
        other => StoreError::Damaged(other.to_string()),
    }
}

fn io_error(error: &io::Error) -> StoreError {
    match is_damage(error) {
        true => StoreError::Damaged(error.to_string()),
        false => StoreError::Failed(error.to_string()),
    }
}

/// Returns a function that adds the path to an error.
fn error_of(path: &Path) -> impl Fn(io::Error) -> StoreError {
    move |error| match is_damage(&error) {
        true => StoreError::Damaged(format!("{}: {error}", path.display())),
        false => StoreError::Failed(format!("{}: {error}", path.display())),
    }
}

/// Whether an error means damage: a file is missing, ends early or has a place that the disk cannot read. Any other
/// error may be temporary, such as a full disk or too many open files.
fn is_damage(error: &io::Error) -> bool {
    const EIO: i32 = 5;
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData
    ) || error.raw_os_error() == Some(EIO)
}

impl FjallStore {
    /// Opens the store in `directory`, or makes one there. The store of an earlier release is converted.
    ///
    /// # Errors
    /// The directory cannot be used or holds something else.
    pub fn open(directory: &Path, settings: &FjallSettings) -> Result<FjallStore, StoreError> {
        directory::prepare(directory, settings)?;
        let store = FjallStore::open_parts(directory, settings, Some(directory::lock(directory)?))?;
        store.merger.request_if_due();
        Ok(store)
    }

    /// Opens the trees and the blob files, and creates what is missing.
    fn open_parts(
        directory: &Path,
        settings: &FjallSettings,
        lock: Option<std::fs::File>,
    ) -> Result<FjallStore, StoreError> {
        let trees = Arc::new(Trees::open(directory, settings, lock)?);
        Ok(FjallStore {
            merger: Merger::new(Arc::clone(&trees)),
            trees,
            commits: RwLock::default(),
            collector: Mutex::default(),
            memory: settings.memory.as_ref().map(|budget| budget.memtables.claim()),
        })
    }

    /// Makes the changes of `change` as one commit, and writes out what is due.
    fn commit_with(
        &self,
        change: impl FnOnce(&mut Commit<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.merger.wait_until_below_limit()?;
        let _no_snapshot = self.commits.read();
        self.trees.commit(change)?;
        self.trees.sync_blobs_if_due()?;
        self.report_memory();
        let allowance = self
            .memory
            .as_ref()
            .map_or(u64::MAX, |claim| claim.allowance() as u64);
        let settings = &self.trees.settings;
        self.write_out(Space::Pages, settings.pages_memtable_bytes.min(allowance))?;
        self.write_out(Space::Meta, settings.meta_memtable_bytes.min(allowance))
    }

    fn write_out(&self, space: Space, least_bytes: u64) -> Result<(), StoreError> {
        if self.trees.flush(space, least_bytes)? {
            self.report_memory();
            self.merger.request_if_due();
        }
        Ok(())
    }

    fn report_memory(&self) {
        if let Some(claim) = &self.memory {
            let bytes = |space| self.trees.tree(space).active_memtable().size() as usize;
            claim.set_used(bytes(Space::Pages) + bytes(Space::Meta));
        }
    }
}

impl PageStore for FjallStore {
    fn view(&self) -> Box<dyn StoreView> {
        Box::new(View::new(&self.trees))
    }

    fn commit(&self, batch: StoreBatch) -> Result<(), StoreError> {
        if batch.is_empty() {
            return Ok(());
        }
        let mut changes = batch.changes.into_iter();
        self.commit_with(|commit| changes.try_for_each(|(space, key, value)| commit.set(space, key, value)))
    }

    fn flush(&self, space: Space) -> Result<(), StoreError> {
        self.write_out(space, 0)
    }

    fn snapshot(&self, directory: &Path) -> Result<Box<dyn StoreView>, StoreError> {
        Ok(Box::new(snapshot::make(self, directory)?))
    }

    fn reclaim_space(&self) -> Result<bool, StoreError> {
        self.reclaim_space_beside(&Vec::new, &mut || {})
    }

    fn reclaim_space_beside(
        &self,
        snapshots: &dyn Fn() -> Vec<PathBuf>,
        rest: &mut dyn FnMut(),
    ) -> Result<bool, StoreError> {
        let room = RealDisk.room(&self.trees.directory);
        self.collector.lock().step(self, room, snapshots, rest)
    }

    fn set_incremental_writeback(&self, is_incremental: bool) {
        self.trees.is_incremental.store(is_incremental, Ordering::Relaxed);
    }

    fn estimated_versions(&self, space: Space) -> u64 {
        self.trees.tree(space).approximate_len() as u64
    }

    fn highest_page_lsn(&self) -> Lsn {
        self.trees.writer.lock().highest_lsn
    }

    fn disk_bytes(&self) -> u64 {
        let of = |space| self.trees.tree(space).disk_space();
        self.trees.blob_bytes.load(Ordering::Relaxed) + of(Space::Pages) + of(Space::Meta)
    }
}
