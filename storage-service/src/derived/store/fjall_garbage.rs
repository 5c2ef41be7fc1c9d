//! Makes fjall give back the space of deleted page images.
//!
//! The engine compacts by the size of its keys, which are tiny next to the images, so it leaves images on the disk long
//! after they were deleted. Freeing one takes three steps (fjall 3.1.13):
//!
//! 1. A compaction meets the key and its deletion, and counts the image as stale.
//! 2. A later compaction drops the files in which everything is stale. It rewrites a quarter of those in which much is.
//! 3. The next rotation of a memtable removes the old files, unless a view still needs them.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use fjall::{AbstractTree, Keyspace};
use types::Lsn;

use super::{FjallSettings, PageStore, Space, StoreBatch, StoreError, VersionKey};
use crate::disk::{Disk, RealDisk};

/// Compaction begins when one in this many bytes is garbage, at 1.5 times the live images.
const GARBAGE_ONE_IN: u64 = 3;
/// How long to wait after a compaction that had to keep deleted images for a view.
const PAUSE_FOR_VIEWS: Duration = Duration::from_secs(10);

/// Decides when to compact.
pub(super) struct Collector {
    /// Less garbage than this is not worth any work.
    least_bytes: u64,
    /// Garbage that the engine does not free, because it is in too few files or spread too thinly.
    stuck_bytes: u64,
    not_before: Instant,
}

/// The use of the value files.
#[derive(Default)]
struct Usage {
    /// Bytes of images in the files that the manifest lists.
    listed_bytes: u64,
    /// The part that the engine knows to be deleted.
    stale_bytes: u64,
    /// An estimate of the part that is deleted without the engine knowing it yet.
    deleted_bytes: u64,
    /// Bytes of listed files that no snapshot and no clone shares.
    unshared_bytes: u64,
    /// Bytes of files that are no longer listed.
    obsolete_bytes: u64,
}

impl Collector {
    pub fn new(settings: &FjallSettings) -> Collector {
        Collector {
            least_bytes: settings.value_file_bytes / 8,
            stuck_bytes: 0,
            not_before: Instant::now(),
        }
    }

    /// Compacts once if that is due. Returns whether this has made progress.
    pub fn step(&mut self, store: &impl PageStore, pages: &Keyspace) -> Result<bool, StoreError> {
        let before = Usage::of(pages);
        self.stuck_bytes = self.stuck_bytes.min(before.stale_bytes);
        if !self.is_due(&before) || !has_room(pages, &before) {
            if before.obsolete_bytes >= self.least_bytes {
                remove_obsolete(store)?;
            }
            return Ok(false);
        }
        // The engine's thread may have to wait for the compaction. With nothing left to flush, a snapshot does not.
        remove_obsolete(store)?;
        pages.major_compact()?;
        remove_obsolete(store)?;
        let after = Usage::of(pages);
        if after.deleted_bytes >= self.least_bytes {
            self.not_before = Instant::now() + PAUSE_FOR_VIEWS;
        }
        let has_progressed =
            after.listed_bytes < before.listed_bytes || after.stale_bytes > before.stale_bytes;
        self.stuck_bytes = if has_progressed { 0 } else { after.stale_bytes };
        Ok(has_progressed)
    }

    fn is_due(&self, usage: &Usage) -> bool {
        let garbage = usage.stale_bytes + usage.deleted_bytes;
        // Rewriting a shared file frees nothing, and takes room for the copy.
        garbage.min(usage.unshared_bytes) > usage.listed_bytes / GARBAGE_ONE_IN
            && garbage >= self.stuck_bytes + self.least_bytes.max(usage.listed_bytes / 32)
            && Instant::now() >= self.not_before
    }
}

impl Usage {
    fn of(pages: &Keyspace) -> Usage {
        let manifest = pages.tree.current_version();
        let listed_bytes = manifest.blob_files.on_disk_size();
        let images: u64 = manifest.blob_files.iter().map(|file| file.len()).sum();
        // Between two rounds of coalescing, the memtable holds deletions only.
        let deletions = pages.tree.tombstone_count() + pages.tree.active_memtable().len() as u64;
        let mut usage = Usage {
            listed_bytes,
            stale_bytes: manifest.gc_stats().stale_bytes(),
            deleted_bytes: listed_bytes / images.max(1) * deletions.min(images),
            ..Usage::default()
        };
        // Files come and go meanwhile, and an estimate is enough.
        for entry in fs::read_dir(pages.path().join("blobs"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let (Ok(number), Ok(file)) = (entry.file_name().to_string_lossy().parse(), entry.metadata())
            else {
                continue;
            };
            if !manifest.blob_files.contains_key(number) {
                usage.obsolete_bytes += file.len();
            } else if file.nlink() == 1 {
                usage.unshared_bytes += file.len();
            }
        }
        usage
    }
}

/// Whether the images that a compaction is expected to rewrite leave room for the log.
fn has_room(pages: &Keyspace, usage: &Usage) -> bool {
    let live_bytes = usage.listed_bytes.saturating_sub(usage.stale_bytes);
    let rewritten_bytes = usage.stale_bytes.min(live_bytes) / 2;
    let room = RealDisk.room(pages.path());
    room.is_none_or(|room| room.free_bytes > room.reserve_bytes() + rewritten_bytes)
}

/// Flushes both spaces, and causes step 3. An empty memtable is not rotated, so this deletes a key that never exists.
fn remove_obsolete(store: &impl PageStore) -> Result<(), StoreError> {
    store.flush(Space::Pages)?;
    let nothing = VersionKey {
        key: Vec::new(),
        lsn: Lsn::INVALID,
    };
    let mut batch = StoreBatch::default();
    batch.delete(Space::Meta, &nothing);
    store.commit(batch)?;
    store.flush(Space::Meta)
}
