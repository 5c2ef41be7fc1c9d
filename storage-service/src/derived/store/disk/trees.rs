//! The part of a store that its views and its merges share, and the order in which commits become visible and durable.
//!
//! Lock order: a tree's flush lock, `syncing`, `writer`, `moments`.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::{fmt, mem};

use lsm_tree::config::PartitioningPolicy;
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, DescriptorTable, SeqNo, SequenceNumberCounter};
use parking_lot::Mutex;

use super::blobs::{BlobFiles, FileId, Place, Record};
use super::directory::{self, BLOBS, META, PAGES};
use super::entries::{self, Value};
use super::writer::{Commit, Writer};
use super::{FjallSettings, error_of, tree_error};
use crate::derived::store::{Space, StoreError};

/// With incremental writeback, blob files are synced when they have grown by this much. An append to a log on the same disk then
/// waits for one such piece at most.
const PIECE_BYTES: u64 = 256 << 10;
/// The same without incremental writeback.
const LARGE_PIECE_BYTES: u64 = 16 << 20;

/// One cache of blocks for several stores. Its keys include a number that each tree draws when it is opened, so no store sees the
/// entries of another one, not even a clone with the same files.
pub(crate) struct SharedCache(Arc<Cache>);

impl SharedCache {
    pub fn new(bytes: u64) -> SharedCache {
        SharedCache(Arc::new(Cache::with_capacity_bytes(bytes)))
    }
}

impl fmt::Debug for SharedCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SharedCache").field(&self.0.capacity()).finish()
    }
}

pub struct Trees {
    pub directory: PathBuf,
    pub settings: FjallSettings,
    pages: AnyTree,
    meta: AnyTree,
    pub blobs: BlobFiles,
    pub writer: Mutex<Writer>,
    /// The size of the blob files in use. Can be read without the writer's lock.
    pub blob_bytes: AtomicU64,
    /// The files that the tree on disk no longer lists. Views after the sequence number do not need them.
    obsolete: Mutex<VecDeque<(SeqNo, FileId)>>,
    pub is_incremental: AtomicBool,
    /// Held while blob files are synced.
    syncing: Mutex<()>,
    /// Numbers commits, and the trees' manifests.
    seqno: SequenceNumberCounter,
    moments: Mutex<Moments>,
    /// The first error of a write. Nothing is written after it.
    failure: OnceLock<StoreError>,
    _lock: Option<File>,
}

/// A view at a sequence number sees the commits below it.
#[derive(Default)]
struct Moments {
    /// The commit that is in progress, or has failed.
    unfinished: Option<SeqNo>,
    /// The number of views at each sequence number.
    views: BTreeMap<SeqNo, usize>,
}

impl Trees {
    pub fn open(directory: &Path, settings: &FjallSettings, lock: Option<File>) -> Result<Trees, StoreError> {
        let cache = match &settings.memory {
            Some(budget) => Arc::clone(&budget.cache.0),
            None => SharedCache::new(settings.cache_bytes).0,
        };
        let descriptors = Arc::new(DescriptorTable::new(settings.open_files / 2));
        let seqno = SequenceNumberCounter::default();
        let open = |name: &str| {
            // Each change of a page looks into a filter of each level. A whole one would not stay in the cache.
            Config::new(
                directory.join(name),
                seqno.clone(),
                SequenceNumberCounter::default(),
            )
            .use_cache(Arc::clone(&cache))
            .use_descriptor_table(Some(Arc::clone(&descriptors)))
            .filter_block_partitioning_policy(PartitioningPolicy::all(true))
            .open()
            .map_err(tree_error)
        };
        let (pages, meta) = (open(PAGES)?, open(META)?);
        let highest = pages.get_highest_seqno().max(meta.get_highest_seqno());
        // A tree's first manifest has the number 0, and a view needs one below its own.
        seqno.set(highest.unwrap_or(0) + 1);
        let blobs = BlobFiles::new(directory.join(BLOBS), settings.open_files / 2);
        fs::create_dir_all(&blobs.directory).map_err(error_of(&blobs.directory))?;
        // The last process may have ended between the rename that names a manifest and its sync.
        for path in [directory.join(PAGES), directory.join(META), directory.to_owned()] {
            directory::sync(&path).map_err(error_of(&path))?;
        }
        let writer = Writer::recover(&pages, &blobs)?;
        Ok(Trees {
            directory: directory.to_owned(),
            settings: settings.clone(),
            pages,
            meta,
            blobs,
            blob_bytes: AtomicU64::new(writer.total.bytes),
            writer: Mutex::new(writer),
            obsolete: Mutex::default(),
            is_incremental: AtomicBool::new(false),
            syncing: Mutex::default(),
            seqno,
            moments: Mutex::default(),
            failure: OnceLock::new(),
            _lock: lock,
        })
    }

    pub fn tree(&self, space: Space) -> &AnyTree {
        match space {
            Space::Pages => &self.pages,
            Space::Meta => &self.meta,
        }
    }

    /// Fails if a write has failed.
    pub fn check(&self) -> Result<(), StoreError> {
        self.failure.get().map_or(Ok(()), |failure| Err(copy(failure)))
    }

    /// Runs a write, unless one has failed.
    pub fn write<T>(&self, write: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        self.check()?;
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(write));
        outcome
            .unwrap_or_else(|_| Err(StoreError::Failed("a write has ended with a panic".to_owned())))
            .inspect_err(|error| drop(self.failure.set(copy(error))))
    }

    /// Returns the value of a page's version, as of the last change. That may be part of a commit in progress.
    pub fn latest(&self, key: &[u8]) -> Result<Option<Value>, StoreError> {
        let stored = self.pages.get(entries::version_key(key), SeqNo::MAX);
        stored
            .map_err(tree_error)?
            .map(|stored| Value::decode(&stored))
            .transpose()
    }

    /// Whether a version names the record at `place`. If not, none ever will.
    pub fn is_live(&self, record: &Record, place: Place) -> Result<bool, StoreError> {
        Ok(self.latest(record.key())?.and_then(|value| value.place()) == Some(place))
    }

    pub fn commit(
        &self,
        change: impl FnOnce(&mut Commit<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut writer = self.writer.lock();
        self.write(|| {
            let seqno = {
                let mut moments = self.moments.lock();
                *moments.unfinished.insert(self.seqno.next())
            };
            let mut commit = Commit::new(self, &mut writer, seqno);
            change(&mut commit)?;
            commit.write_buffer()?;
            self.moments.lock().unfinished = None;
            self.blob_bytes.store(writer.total.bytes, Ordering::Relaxed);
            Ok(())
        })
    }

    pub fn sync_blobs_if_due(&self) -> Result<(), StoreError> {
        let piece_bytes = match self.is_incremental.load(Ordering::Relaxed) {
            true => PIECE_BYTES,
            false => LARGE_PIECE_BYTES,
        };
        let is_due = self.writer.lock().unsynced.bytes >= piece_bytes;
        if is_due { self.sync_blobs() } else { Ok(()) }
    }

    fn sync_blobs(&self) -> Result<(), StoreError> {
        let _syncing = self.syncing.lock();
        self.write(|| {
            let unsynced = mem::take(&mut self.writer.lock().unsynced);
            for (id, file) in unsynced.files {
                file.sync_data().map_err(error_of(&self.blobs.path(id)))?;
            }
            match unsynced.has_new_names {
                true => directory::sync(&self.blobs.directory).map_err(error_of(&self.blobs.directory)),
                false => Ok(()),
            }
        })
    }

    /// Makes the commits to a space durable, if its memtable has `least_bytes`. Returns whether this has written anything.
    pub fn flush(&self, space: Space, least_bytes: u64) -> Result<bool, StoreError> {
        let tree = self.tree(space);
        let is_due = || tree.active_memtable().size() >= least_bytes;
        if !is_due() {
            return Ok(false);
        }
        self.check()?;
        let flush_lock = tree.get_flush_lock();
        self.write(|| {
            let mut writer = self.writer.lock();
            // A commit may have failed meanwhile, and left a part of its changes in the memtable.
            self.check()?;
            if !is_due() {
                return Ok(false);
            }
            let seqno = self.seqno.next();
            let dead = match space {
                Space::Pages => writer.save(tree, seqno),
                Space::Meta => Vec::new(),
            };
            self.blob_bytes.store(writer.total.bytes, Ordering::Relaxed);
            if tree.rotate_memtable().is_none() {
                return Ok(false);
            }
            drop(writer);
            if space == Space::Pages {
                self.sync_blobs()?;
            }
            tree.flush(&flush_lock, self.oldest_view()).map_err(tree_error)?;
            self.obsolete
                .lock()
                .extend(dead.into_iter().map(|file| (seqno, file)));
            self.forget_manifests(space)?;
            Ok(true)
        })
    }

    /// Frees the memtables and the files of a tree that no view needs.
    pub fn forget_manifests(&self, space: Space) -> Result<(), StoreError> {
        let (tree, oldest_view) = (self.tree(space), self.oldest_view());
        let path = &tree.tree_config().path;
        tree.get_version_history_lock()
            .maintenance(path, oldest_view)
            .map_err(tree_error)
    }

    /// Removes a blob file that nothing needs. Returns whether there was one.
    pub fn remove_obsolete(&self) -> Result<bool, StoreError> {
        let oldest_view = self.oldest_view();
        let unused = self
            .obsolete
            .lock()
            .pop_front_if(|(seqno, _)| *seqno < oldest_view);
        unused.map_or(Ok(false), |(_, file)| self.blobs.remove(file).map(|()| true))
    }

    /// Returns the sequence number of a new view, which must be given to [`Trees::end_view`].
    pub fn begin_view(&self) -> SeqNo {
        let mut moments = self.moments.lock();
        let seqno = moments.unfinished.unwrap_or_else(|| self.seqno.get());
        *moments.views.entry(seqno).or_default() += 1;
        seqno
    }

    pub fn end_view(&self, seqno: SeqNo) {
        let views = &mut self.moments.lock().views;
        match views.get_mut(&seqno).expect("the view has begun") {
            1 => drop(views.remove(&seqno)),
            count => *count -= 1,
        }
    }

    /// Returns the lowest sequence number that a present or later view can have.
    pub fn oldest_view(&self) -> SeqNo {
        let moments = self.moments.lock();
        let oldest = moments.views.keys().next().copied().or(moments.unfinished);
        oldest.unwrap_or_else(|| self.seqno.get())
    }
}

fn copy(error: &StoreError) -> StoreError {
    match error {
        StoreError::Failed(problem) => StoreError::Failed(problem.clone()),
        StoreError::Damaged(problem) => StoreError::Damaged(problem.clone()),
    }
}
