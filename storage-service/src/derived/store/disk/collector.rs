//! Gives back the space of deleted images, in short steps.
//!
//! A file without live records is just removed. While the others have too much garbage, the live records of the emptiest one are
//! moved to the newest file. The same happens to small files when there are many.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::blobs::{FileId, Place, Record};
use super::directory::BLOBS;
use super::entries::Usage;
use super::trees::Trees;
use super::{FjallStore, error_of};
use crate::derived::store::{PageStore, Space, StoreError};
use crate::disk::Room;

/// A step ends after this time, and moves records out of one file at most.
const STEP: Duration = Duration::from_millis(250);
/// How much to read, and to move in one commit.
const PIECE_BYTES: usize = 256 << 10;
/// A file is not rewritten for less garbage than one byte in this many, even on a full disk.
const LEAST_GARBAGE_ONE_IN: u64 = 10;
/// A file is small if this many make one of the usual size. Each snapshot and each close can leave one.
const SMALL_FILE_FACTOR: u64 = 16;
const MOST_SMALL_FILES: usize = 64;
/// After a search that has taken this long without a result, the next one waits a hundred times as long.
const LONG_SEARCH: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct Collector {
    /// The file that is being emptied, and the offset of its next record.
    victim: Option<(FileId, u64)>,
    /// The files that cannot be read to their end. They go when their pages have changed.
    damaged: BTreeSet<FileId>,
    no_search_before: Option<Instant>,
    /// Whether the last file that was due had no room for its copies.
    lacks_room: bool,
}

impl Collector {
    /// Returns whether this has made progress. `room` is that of the disk.
    pub fn step(
        &mut self,
        store: &FjallStore,
        room: Option<Room>,
        snapshots: &dyn Fn() -> Vec<PathBuf>,
        rest: &mut dyn FnMut(),
    ) -> Result<bool, StoreError> {
        let (trees, began) = (&*store.trees, Instant::now());
        trees.check()?;
        let tolerated_bytes = tolerated_bytes(trees, room);
        if self.victim.is_none() && self.no_search_before.is_none_or(|at| at <= began) {
            self.victim = self
                .choose(trees, tolerated_bytes, room, snapshots)
                .map(|file| (file, 0));
            let is_long = self.victim.is_none() && began.elapsed() >= LONG_SEARCH;
            self.no_search_before = is_long.then(|| began + 100 * began.elapsed());
        }
        let mut has_progressed = self.victim.is_some();
        if let Some((file, offset)) = self.victim.take() {
            self.victim = self
                .move_some(store, file, offset, rest)?
                .map(|offset| (file, offset));
        }
        // A file can go only after a flush. Many small flushes would make the merges expensive.
        let dead_bytes = trees.writer.lock().dead_bytes;
        if dead_bytes > if has_progressed { tolerated_bytes / 8 } else { 0 } {
            store.flush(Space::Pages)?;
        }
        let removing_since = Instant::now();
        while removing_since.elapsed() < STEP && trees.remove_obsolete()? {
            has_progressed = true;
        }
        trees.forget_manifests(Space::Pages)?;
        trees.forget_manifests(Space::Meta)?;
        store.merger.request_if_due();
        Ok(has_progressed)
    }

    fn choose(
        &mut self,
        trees: &Trees,
        tolerated_bytes: u64,
        room: Option<Room>,
        snapshots: &dyn Fn() -> Vec<PathBuf>,
    ) -> Option<FileId> {
        let (mut stale, mut small) = (Vec::new(), Vec::new());
        let mut garbage_bytes = {
            let writer = trees.writer.lock();
            let is_due = writer.total.garbage_bytes() > tolerated_bytes;
            for (&file, &usage) in &writer.files {
                if is_due && usage.garbage_bytes() * LEAST_GARBAGE_ONE_IN >= usage.bytes {
                    stale.push((file, usage));
                }
                let is_small = usage.bytes * SMALL_FILE_FACTOR < trees.settings.value_file_bytes;
                if is_small && writer.open_file() != Some(file) {
                    small.push((file, usage));
                }
            }
            writer.total.garbage_bytes()
        };
        let snapshots = std::cell::LazyCell::new(snapshots);
        let snapshots = has_room_to_spare(trees, room).then_some(&snapshots);
        let may_move = |file: FileId| !self.damaged.contains(&file) && !is_shared(trees, file, snapshots);

        stale.sort_by_key(|(_, usage)| (usage.live_bytes << 10) / usage.bytes.max(1));
        let mut chosen = None;
        for (file, usage) in stale {
            if garbage_bytes <= tolerated_bytes || may_move(file) {
                chosen = (garbage_bytes > tolerated_bytes).then_some((file, usage));
                break;
            }
            garbage_bytes -= usage.garbage_bytes();
        }
        if chosen.is_none() && small.len() > MOST_SMALL_FILES {
            small.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.bytes));
            small.retain(|(file, _)| may_move(*file));
            chosen = small.pop().filter(|_| small.len() >= MOST_SMALL_FILES);
        }
        let (file, usage) = chosen?;
        self.fits(&trees.directory, usage, room).then_some(file)
    }

    /// Whether the copies of a file's live records fit on the disk. They may take half of the reserve, because the log fills
    /// everything else, and the space would then never come back. Warns when they no longer fit.
    fn fits(&mut self, directory: &Path, usage: Usage, room: Option<Room>) -> bool {
        let Some(room) = room.filter(|_| usage.live_bytes > 0) else {
            return true;
        };
        let needed_bytes = usage.live_bytes + room.reserve_bytes() / 2;
        let lacked_room = std::mem::replace(&mut self.lacks_room, room.free_bytes < needed_bytes);
        if self.lacks_room && !lacked_room {
            tracing::warn!(
                "the space of deleted pages in {} cannot be reclaimed until the disk has {} MB free",
                directory.display(),
                needed_bytes.div_ceil(1 << 20)
            );
        }
        !self.lacks_room
    }

    /// Moves live records from `offset` on. Returns the offset at which to continue.
    fn move_some(
        &mut self,
        store: &FjallStore,
        file: FileId,
        offset: u64,
        rest: &mut dyn FnMut(),
    ) -> Result<Option<u64>, StoreError> {
        if store.trees.writer.lock().open_file() == Some(file) {
            let _no_snapshot = store.commits.read();
            store.trees.writer.lock().seal();
        }
        match move_records(store, file, offset, rest) {
            // If the store itself has failed, it is not just this file.
            Err(StoreError::Damaged(problem)) if store.trees.check().is_ok() => {
                tracing::warn!("the space of deleted pages cannot be reclaimed from one file: {problem}");
                self.damaged.insert(file);
                Ok(None)
            }
            outcome => outcome,
        }
    }
}

fn move_records(
    store: &FjallStore,
    file: FileId,
    mut offset: u64,
    rest: &mut dyn FnMut(),
) -> Result<Option<u64>, StoreError> {
    let (trees, began) = (&*store.trees, Instant::now());
    let end = || trees.writer.lock().files.get(&file).map(|usage| usage.bytes);
    if end().is_none() {
        return Ok(None);
    }
    let path = trees.blobs.path(file);
    let failed = error_of(&path);
    let mut reader = BufReader::with_capacity(PIECE_BYTES, File::open(&path).map_err(&failed)?);
    reader.seek(SeekFrom::Start(offset)).map_err(&failed)?;
    while let Some(end) = end() {
        if offset >= end {
            return Err(failed(io::Error::new(
                io::ErrorKind::InvalidData,
                "live records are missing",
            )));
        }
        if began.elapsed() >= STEP {
            return Ok(Some(offset));
        }
        let (mut live, piece_end) = (Vec::new(), end.min(offset + PIECE_BYTES as u64));
        let mut unreadable = None;
        while offset < piece_end {
            let Ok(record) = Record::read_next(&mut reader).map_err(|error| unreadable = Some(error)) else {
                break;
            };
            let bytes = record.as_bytes().len() as u32;
            let place = Place { file, offset, bytes };
            offset += u64::from(bytes);
            // This lookup waits for the disk, so that the one in the commit does not.
            if trees.is_live(&record, place)? {
                live.push((record, place));
            }
            rest();
        }
        store.commit_with(|commit| {
            live.iter()
                .try_for_each(|(record, place)| commit.relocate(record, *place))
        })?;
        // A file may end with a torn record, or with the trailer of an earlier format.
        if let Some(error) = unreadable.filter(|_| trees.writer.lock().files.contains_key(&file)) {
            return Err(failed(error));
        }
    }
    Ok(None)
}

/// Returns how much garbage the blob files may have. The segment's limit lowers that, but never prevents a move.
fn tolerated_bytes(trees: &Trees, room: Option<Room>) -> u64 {
    let settings = &trees.settings;
    let usual = (trees.writer.lock().total.bytes as f64 * f64::from(settings.garbage_share)) as u64;
    let limit = settings.disk_limit.as_ref().map(|limit| limit.room());
    let within = |room: Room| match room.is_low(room.reserve_bytes()) {
        true => 0,
        false => room.free_bytes / 2,
    };
    let tolerated = room.into_iter().chain(limit).map(within).fold(usual, u64::min);
    tolerated.max(settings.value_file_bytes / 8)
}

/// Whether a tenth of the disk and of the segment's limit is free beyond the point at which the node gives up snapshots and log.
fn has_room_to_spare(trees: &Trees, room: Option<Room>) -> bool {
    let limit = trees.settings.disk_limit.as_ref().map(|limit| limit.room());
    room.into_iter().chain(limit).all(|room| {
        let free_bytes = room.free_bytes.saturating_sub(room.total_bytes / 10);
        !Room { free_bytes, ..room }.is_short()
    })
}

/// Whether another directory has the file too. Rewriting it would free nothing, and take room for the copy. These `snapshots` of
/// the store do not count, because they expire.
fn is_shared(
    trees: &Trees,
    file: FileId,
    snapshots: Option<&std::cell::LazyCell<Vec<PathBuf>, impl FnOnce() -> Vec<PathBuf>>>,
) -> bool {
    let Ok(own) = trees.blobs.path(file).metadata() else {
        return false;
    };
    let has_it = |snapshot: &&PathBuf| {
        let link = snapshot.join(BLOBS).join(file.to_string()).metadata();
        **snapshot != trees.directory && link.is_ok_and(|link| link.ino() == own.ino())
    };
    own.nlink() > 1 && snapshots.is_none_or(|all| own.nlink() > 1 + all.iter().filter(has_it).count() as u64)
}

#[cfg(test)]
mod tests {
    use types::Lsn;

    use super::*;
    use crate::derived::store::{FjallSettings, StoreBatch, VersionKey};

    const PAGES: u32 = 800;
    const FILE_BYTES: u64 = 128 << 10;
    const RESERVE_BYTES: u64 = 1 << 20;

    fn open(directory: &Path) -> FjallStore {
        let settings = FjallSettings {
            value_file_bytes: FILE_BYTES,
            ..FjallSettings::default()
        };
        FjallStore::open(directory, &settings).unwrap()
    }

    /// Returns a store with many files of images, of which those of `deleted` pages are garbage.
    fn store_without(directory: &Path, deleted: impl Fn(&u32) -> bool) -> FjallStore {
        let store = open(directory);
        let (mut images, mut deletions) = (StoreBatch::default(), StoreBatch::default());
        for page in 0..PAGES {
            let (key, lsn) = (page.to_be_bytes().to_vec(), Lsn(1));
            images.put(Space::Pages, &key, lsn, vec![1; 8192]);
            if deleted(&page) {
                deletions.delete(Space::Pages, &VersionKey { key, lsn });
            }
        }
        store.commit(images).unwrap();
        store.commit(deletions).unwrap();
        store
    }

    fn file_sizes(store: &FjallStore) -> Vec<u64> {
        let files = std::fs::read_dir(&store.trees.blobs.directory).unwrap();
        files
            .map(|file| file.unwrap().metadata().unwrap().len())
            .collect()
    }

    /// Reclaims what it can on a disk that has `free_bytes`, and returns the size of the files in percent of all images.
    fn percent_left(store: &FjallStore, free_bytes: u64, snapshots: &[PathBuf]) -> u64 {
        let room = Room {
            free_bytes,
            total_bytes: 4 * RESERVE_BYTES,
        };
        assert_eq!(room.reserve_bytes(), RESERVE_BYTES);
        let mut collector = store.collector.lock();
        collector.no_search_before = None;
        while collector
            .step(store, Some(room), &|| snapshots.to_vec(), &mut || {})
            .unwrap()
        {}
        100 * file_sizes(store).iter().sum::<u64>() / (u64::from(PAGES) * 8192)
    }

    #[test]
    fn the_space_of_a_dropped_table_comes_back_on_a_full_disk() {
        let directory = tempfile::tempdir().unwrap();
        let store = store_without(directory.path(), |page| *page < PAGES / 2);
        assert_eq!(percent_left(&store, 0, &[]), 50);
    }

    #[test]
    fn a_little_garbage_is_collected_when_the_disk_needs_it() {
        let directory = tempfile::tempdir().unwrap();
        let store = store_without(directory.path(), |page| page % 8 == 0);
        assert_eq!(percent_left(&store, 3 * RESERVE_BYTES, &[]), 100);
        assert_eq!(percent_left(&store, RESERVE_BYTES, &[]), 88);
    }

    #[test]
    fn images_are_moved_only_if_their_copies_fit() {
        let directory = tempfile::tempdir().unwrap();
        let store = store_without(directory.path(), |page| page % 2 == 0);
        assert_eq!(percent_left(&store, RESERVE_BYTES / 2 + FILE_BYTES / 3, &[]), 100);
        assert_eq!(percent_left(&store, RESERVE_BYTES / 2 + FILE_BYTES, &[]), 50);
    }

    #[test]
    fn a_snapshot_that_expires_stops_the_collector_only_on_a_well_filled_disk() {
        let directory = tempfile::tempdir().unwrap();
        let store = store_without(&directory.path().join("store"), |page| page % 2 == 0);
        let snapshot = [directory.path().join("snapshot")];
        drop(store.snapshot(&snapshot[0]).unwrap());
        assert_eq!(
            percent_left(&store, 2 * RESERVE_BYTES, &[]),
            100,
            "that of a clone"
        );
        assert_eq!(percent_left(&store, 7 * RESERVE_BYTES / 4, &snapshot), 100);
        assert_eq!(percent_left(&store, 2 * RESERVE_BYTES, &snapshot), 50);
    }

    #[test]
    fn what_a_crash_has_left_at_the_end_of_a_file_is_garbage() {
        let directory = tempfile::tempdir().unwrap();
        let store = store_without(directory.path(), |_| false);
        store.flush(Space::Pages).unwrap();
        let last = store.trees.writer.lock().open_file().unwrap();
        let mut file = File::options()
            .append(true)
            .open(store.trees.blobs.path(last))
            .unwrap();
        drop(store);
        io::Write::write_all(&mut file, &vec![0; PAGES as usize * 8192]).unwrap();
        let store = open(directory.path());
        assert_eq!(percent_left(&store, 3 * RESERVE_BYTES, &[]), 100);
        assert!(store.collector.lock().damaged.is_empty());
    }

    #[test]
    fn a_view_keeps_the_files_that_it_needs() {
        let directory = tempfile::tempdir().unwrap();
        let store = store_without(directory.path(), |page| page % 2 == 0);
        let view = store.view();
        assert_eq!(percent_left(&store, RESERVE_BYTES, &[]), 150);
        let images = view.scan(Space::Pages, &[], &[1]).map(Result::unwrap);
        assert_eq!(images.count() as u32, PAGES / 2);
        drop(view);
        assert_eq!(percent_left(&store, RESERVE_BYTES, &[]), 50);
    }

    #[test]
    fn a_damaged_file_stays_and_holds_up_no_other() {
        let directory = tempfile::tempdir().unwrap();
        let store = store_without(directory.path(), |page| page % 2 == 0);
        let path = store.trees.blobs.path(0);
        std::os::unix::fs::FileExt::write_all_at(
            &File::options().write(true).open(&path).unwrap(),
            &[0],
            200,
        )
        .unwrap();
        assert_eq!(percent_left(&store, RESERVE_BYTES, &[]), 51);
        let view = store.view();
        let images = view.scan(Space::Pages, &[], &[1]).map(Result::unwrap);
        assert_eq!(images.count() as u32, PAGES / 2);
    }

    #[test]
    fn the_files_that_a_trickle_leaves_between_restarts_are_joined() {
        let directory = tempfile::tempdir().unwrap();
        for page in 0..100_u32 {
            let (store, mut batch) = (open(directory.path()), StoreBatch::default());
            batch.put(Space::Pages, &page.to_be_bytes(), Lsn(1), vec![1; 100]);
            store.commit(batch).unwrap();
            store.flush(Space::Pages).unwrap();
        }
        let store = open(directory.path());
        percent_left(&store, RESERVE_BYTES, &[]);
        assert_eq!(file_sizes(&store).len(), MOST_SMALL_FILES + 1);
        assert_eq!(
            store
                .view()
                .scan(Space::Pages, &[], &[1])
                .map(Result::unwrap)
                .count(),
            100
        );
    }
}
