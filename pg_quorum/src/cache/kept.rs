//! The part of the cache that a crash leaves, and the proof of which pages in it are good.
//!
//! After a crash, the md files are what the server's processes have written, as long as their file systems have stayed
//! mounted (`attach::warm`) and have not lost a write (`link::watching::lost_writes`), and no other compute has written to the volume
//! since. Let R be the redo position of the last checkpoint that this server has completed, and E the end of the
//! volume's log after the cut of everything that was not durable.
//!
//! 1. As in a stock crash recovery, every change at or below R is in the files, or the block's bit is clear: the
//!    checkpoint has written all buffers that were dirty at R, and a process that writes a page sets its bit. So a
//!    block is out of date only if a record in (R, E] changes it. The nodes have an index of these changes, by page.
//! 2. A page may be ahead of E: it may reflect records that were cut, or have hint bits and prunings that only such
//!    records justify (dirty pages are evicted while the quorum is away; `XLogNeedsFlush` looks at the local log). Each
//!    entry has the insert LSN of its last write, read after the write and under the same hold, so everything on a page
//!    is at or below it. A chunk that was written after E is void.
//! 3. A write, a fetched page or a hole that was torn by SIGKILL belongs to a chunk that a process held, because a hold
//!    that is never released stays in the entry. Such a chunk is void, too. If the holder left by an ERROR or a FATAL
//!    during a write, the chunk counts as written at the end of time.
//! 4. Pages that are in no log ([`super::pinned`]: local blocks) are not kept. Whatever a block awaited has ended.
//!
//! The start does not enumerate (R, E]. Everything that is left becomes *kept*. A kept block is not present, so code
//! that does not know about kept blocks takes it for absent; but its page is in the file, which counts towards the
//! cache's limit. The first read of a kept block asks a segment which blocks of the whole chunk have not been changed
//! by a record that ends above R, in a log that reaches E. These become present, the others absent. The segment looks
//! at its whole log: what this server has changed since E counts as changed, which costs a fetch and cannot be wrong. A
//! write of a block makes it present. A truncation, a drop or an eviction makes it absent and raises the generation as
//! usual, so that a late answer settles nothing. Until the check for lost writes has passed, a read makes its kept block
//! absent instead, and a scan all of the chunk.
//!
//! For the blocks that are present when an attach writes its checkpoint record, that is a checkpoint like any other,
//! because nothing is dirty: a second crash, before or after the next checkpoint, makes present blocks kept with the
//! new R. Blocks that are still kept then have only been changed by writes of their own or by records after the new R.
//! They keep the old R, which is lower. So each entry has its own R, and takes the lower one.
//!
//! If R is above E (the checkpoint itself was cut), (R, E] is empty. R then becomes E, because the records of the next
//! epoch reuse the LSNs after E.
//!
//! If a check for lost writes was killed, all kept chunks are void. Pages that a clean stop has left become kept and void then, too.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::Ordering;

use types::{Lsn, RelFork};

use super::entry::{ChunkEntry, add, first_blocks, keep_only, load};
use super::evict::holes;
use super::table::{ChunkHold, ChunkTable, TableFull};
use super::{BLOCKS_PER_CHUNK, ChunkKey};
use crate::os::clock::Tick;

/// The log positions that describe the server's files after a crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Crash {
    /// The redo position of the last completed checkpoint.
    pub redo: Lsn,
    /// The end of the log after the cut.
    pub end: Lsn,
}

/// Pages that a crash has left.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Kept {
    /// Pages that are good unless the log has changed them.
    pub pages: u64,
    /// Pages that are in the files but are not good.
    pub void_pages: u64,
}

/// A chunk that an earlier run has left, before the table is taken over.
pub struct LeftChunk {
    pub key: ChunkKey,
    table: ChunkTable,
    index: u32,
}

impl LeftChunk {
    /// Makes the pages that storage has as well kept and void, so that they are fetched again. The file stays as it is.
    pub fn void_at_start(self) {
        let entry = self.table.entry(self.index);
        let blocks = entry.candidates() & entry.on_disk();
        entry.void_kept();
        add(&entry.kept, blocks);
        keep_only(&entry.bits, !blocks);
    }

    /// Forgets the blocks that storage has as well. Returns their ranges in the fork, so that their disk space can be
    /// freed.
    pub fn drop_at_start(self) -> impl Iterator<Item = Range<u32>> {
        let entry = self.table.entry(self.index);
        let blocks = entry.candidates();
        // Readers will request them at the attach's LSN or later.
        let on_disk = (entry.on_disk() & blocks).count_ones();
        entry.drop_blocks(blocks, Lsn::INVALID);
        entry.forget_holes(blocks);
        self.table.count_gone(self.key.fork.rel.spc, on_disk);
        let first = self.key.chunk * BLOCKS_PER_CHUNK;
        holes(blocks, entry.in_file()).map(move |run| first + run.start..first + run.end)
    }
}

/// The outcome for a chunk's kept blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settled {
    pub good: u32,
    pub gone: u32,
}

impl ChunkEntry {
    fn is_kept(&self, block: u32) -> bool {
        load(&self.kept) & 1 << (block % BLOCKS_PER_CHUNK) != 0
    }

    fn void_kept(&self) {
        self.kept_since.store(Lsn::INVALID.0, Ordering::Release);
    }

    /// Makes everything in the file kept that storage has as well, within the first `blocks` blocks, which the file
    /// has. Called at a start.
    fn keep_after_crash(&self, crash: Crash, blocks: u32) -> Kept {
        let kept_before = load(&self.kept);
        let is_void = self.is_held() || self.written_at.load(Ordering::Acquire) > crash.end.0;
        let mut since = if is_void {
            Lsn::INVALID
        } else {
            crash.redo.min(crash.end)
        };
        if kept_before == 0 {
            self.kept_since.store(since.0, Ordering::Release);
        } else {
            // A write-out of the last run may make the chunk void at any time.
            since = since.min(Lsn(self.kept_since.fetch_min(since.0, Ordering::AcqRel)));
        }
        let kept = self.in_file() & !load(&self.local) & first_blocks(blocks);
        for bits in [&self.bits, &self.local, &self.kept, &self.holes] {
            keep_only(bits, 0);
        }
        add(&self.kept, kept);
        self.begin_anew();
        let void = if since.is_valid() {
            kept & load(&self.outdated)
        } else {
            kept
        };
        Kept {
            pages: u64::from((kept & !void).count_ones()),
            void_pages: u64::from(void.count_ones()),
        }
    }

    /// Makes the kept blocks in `unchanged` present and the others absent. Requires an exclusive hold.
    fn settle_kept(&self, unchanged: u128) -> Settled {
        let kept = load(&self.kept);
        let good = kept & unchanged & !load(&self.outdated);
        keep_only(&self.kept, 0);
        add(&self.bits, good);
        Settled {
            good: good.count_ones(),
            gone: (kept & !good).count_ones(),
        }
    }
}

impl ChunkHold {
    /// Whether the md file holds the page as a crash has left it.
    pub fn is_kept(&self, block: u32) -> bool {
        debug_assert_eq!(block / BLOCKS_PER_CHUNK, self.key().chunk);
        self.entry().is_kept(block)
    }

    /// Notes that the md file now holds the page with all changes up to `since`. Called at a start.
    pub fn set_kept(&self, block: u32, since: Lsn) {
        let (entry, bit) = (self.entry(), 1 << (block % BLOCKS_PER_CHUNK));
        self.set_present(block);
        if load(&entry.kept) == 0 || !Lsn(entry.kept_since.load(Ordering::Acquire)).is_valid() {
            // The pages of a void chunk stay void.
            add(&entry.outdated, load(&entry.kept));
            entry.kept_since.store(since.0, Ordering::Release);
        } else {
            entry.kept_since.fetch_min(since.0, Ordering::AcqRel);
        }
        keep_only(&entry.bits, !bit);
        add(&entry.kept, bit);
    }

    /// Whether the md file holds the page, good or not.
    pub fn is_in_file(&self, block: u32) -> bool {
        self.is_present(block) || self.is_kept(block)
    }

    /// Returns the LSN that decides about kept blocks: they are good if no record that ends above it has changed them.
    /// `None`: they are not good in any case.
    pub fn kept_since(&self) -> Option<Lsn> {
        Some(Lsn(self.entry().kept_since.load(Ordering::Acquire))).filter(|since| since.is_valid())
    }

    /// Makes the chunk's kept blocks present if their bits are set in `unchanged`, and absent otherwise. Requires an
    /// exclusive hold for an install.
    pub fn settle_kept(&self, unchanged: u128) -> Settled {
        let settled = self.entry().settle_kept(unchanged);
        self.table().count_gone(self.key().fork.rel.spc, settled.gone);
        settled
    }

    /// Makes a block absent if it is kept, and leaves the others as they are. Requires an exclusive hold for an install.
    pub fn forget_kept(&self, block: u32) -> Settled {
        let gone = u32::from(self.is_kept(block));
        keep_only(&self.entry().kept, !(1 << (block % BLOCKS_PER_CHUNK)));
        self.table().count_gone(self.key().fork.rel.spc, gone);
        Settled { good: 0, gone }
    }

    /// Notes that a page has been put into the md file when the log had been inserted up to `insert_lsn` at most.
    /// Requires the hold of the write.
    pub fn note_written_at(&self, insert_lsn: Lsn) {
        self.entry().written_at.fetch_max(insert_lsn.0, Ordering::AcqRel);
    }
}

impl ChunkTable {
    /// Returns the chunks that have pages, least recently used first. Called at a start.
    pub fn coldest_first(self, now: Tick) -> impl Iterator<Item = LeftChunk> {
        let has_pages = |(index, _): &(u32, ChunkKey)| self.entry(*index).candidates() != 0;
        let mut chunks: Vec<(u32, ChunkKey)> = self.chunks().filter(has_pages).collect();
        chunks.sort_by_key(|(index, _)| std::cmp::Reverse(now.since(self.entry(*index).touched())));
        let left = move |(index, key)| LeftChunk {
            key,
            table: self,
            index,
        };
        chunks.into_iter().map(left)
    }

    /// Makes all kept pages void. Takes no hold, and allocates nothing.
    pub fn void_kept(self) {
        (0..self.used()).for_each(|index| self.entry(index).void_kept());
    }

    /// Takes the table over from a run that has ended cleanly.
    ///
    /// # Errors
    /// See [`TableFull`].
    pub fn begin_anew(&self) -> Result<(), TableFull> {
        self.rebuild(|entry, _| {
            entry.begin_anew();
            true
        })
    }

    /// Takes the table over from a run that has crashed. `blocks_of` returns how many blocks of a fork belong to the
    /// volume and are in its files. `None`: the fork does not belong to the volume, or its files are new.
    ///
    /// # Errors
    /// See [`TableFull`]. The table is void then.
    pub fn keep_after_crash(
        &self,
        crash: Crash,
        blocks_of: impl Fn(RelFork) -> Option<u32>,
    ) -> Result<Kept, TableFull> {
        let mut all = Kept::default();
        self.rebuild(|entry, key| {
            let first = key.chunk * BLOCKS_PER_CHUNK;
            let blocks = blocks_of(key.fork).unwrap_or(0).saturating_sub(first);
            let kept = entry.keep_after_crash(crash, blocks);
            all.pages += kept.pages;
            all.void_pages += kept.void_pages;
            entry.block_count() > 0
        })?;
        Ok(all)
    }

    /// Rebuilds the index of the entries, without those that `keeps` rejects. Called at a start: a process that was
    /// killed may have left any lock locked and any chain half done, but entries are whole, because a key is written
    /// last.
    fn rebuild(&self, mut keeps: impl FnMut(&ChunkEntry, ChunkKey) -> bool) -> Result<(), TableFull> {
        self.clear_index();
        let mut extents: HashMap<RelFork, u32> = HashMap::new();
        for index in 0..self.used() {
            let entry = self.entry(index);
            match self.key_of(index).filter(|key| keeps(entry, *key)) {
                Some(key) => {
                    let extent = extents.entry(key.fork).or_default();
                    *extent = (*extent).max(key.chunk + 1);
                    self.chain_at_start(index);
                    self.count_come(index, key.fork.rel.spc, entry.block_count());
                }
                None => {
                    entry.clear_at_start();
                    self.give_free(index);
                }
            }
        }
        for (fork, chunks) in extents {
            self.insert_extent(fork, chunks)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::pinned::{Origin, Written};
    use super::super::surroundings::Running;
    use super::super::table::tests::{fork, has, table};
    use super::super::table::{Parts, SeenChunk};
    use super::*;

    const CRASH: Crash = Crash {
        redo: Lsn(500),
        end: Lsn(900),
    };
    const LOGGED: Written = Written {
        origin: Origin::Logged,
        awaits: None,
    };

    fn write(table: ChunkTable, rel: u32, block: u32, written: Written, insert_lsn: u64) {
        let running = Running {
            next_xid: 50,
            backends_round: 3,
        };
        let held = table.hold(ChunkKey::of(fork(rel), block)).unwrap();
        held.put_written(block, written, true, running);
        held.note_written_at(Lsn(insert_lsn));
    }

    fn is_kept(table: ChunkTable, rel: u32, block: u32) -> bool {
        let held = table.hold_existing(ChunkKey::of(fork(rel), block));
        held.is_some_and(|held| held.is_kept(block))
    }

    fn kept_since(table: ChunkTable, rel: u32, block: u32) -> Option<Lsn> {
        table
            .hold_existing(ChunkKey::of(fork(rel), block))
            .unwrap()
            .kept_since()
    }

    fn look(table: ChunkTable, rel: u32, block: u32) -> SeenChunk {
        table.hold(ChunkKey::of(fork(rel), block)).unwrap().leave()
    }

    fn keep_all(table: ChunkTable, crash: Crash) -> Kept {
        table.keep_after_crash(crash, |_| Some(u32::MAX)).unwrap()
    }

    #[test]
    fn what_a_crash_leaves_is_not_present_until_it_is_settled() {
        let table = table(4, 100);
        for block in [0, 1, 2, 200] {
            write(table, 1, block, LOGGED, 700);
        }
        assert_eq!(
            keep_all(table, CRASH),
            Kept {
                pages: 4,
                void_pages: 0
            }
        );
        assert_eq!(table.cached_pages(), 4);
        assert!(
            [0, 1, 2, 200]
                .into_iter()
                .all(|block| !has(table, fork(1), block))
        );
        assert_eq!(kept_since(table, 1, 0), Some(CRASH.redo));
        let held = table.hold_for_install(look(table, 1, 0)).unwrap();
        assert_eq!(held.settle_kept(0b101), Settled { good: 2, gone: 1 });
        drop(held);
        assert!(has(table, fork(1), 0) && !has(table, fork(1), 1) && has(table, fork(1), 2));
        assert!(!is_kept(table, 1, 1) && is_kept(table, 1, 200));
        assert_eq!(table.cached_pages(), 3);
    }

    #[test]
    fn forgetting_a_kept_block_affects_neither_its_neighbors_nor_a_later_write() {
        let table = table(4, 100);
        for block in [200, 201, 202] {
            write(table, 1, block, LOGGED, 700);
        }
        keep_all(table, CRASH);
        write(table, 1, 202, LOGGED, 1000);
        let held = table.hold_for_install(look(table, 1, 200)).unwrap();
        assert_eq!(
            [200, 200, 202].map(|block| held.forget_kept(block).gone),
            [1, 0, 0]
        );
        assert_eq!(held.settle_kept(u128::MAX), Settled { good: 1, gone: 0 });
        assert_eq!(
            [200, 201, 202].map(|block| held.is_present(block)),
            [false, true, true]
        );
        assert_eq!(table.cached_pages(), 2);
    }

    #[test]
    fn what_was_written_behind_the_cut_is_void() {
        let table = table(4, 100);
        write(table, 1, 0, LOGGED, 900);
        write(table, 2, 0, LOGGED, 901);
        write(table, 2, 1, LOGGED, 10);
        let kept = keep_all(table, CRASH);
        assert_eq!((kept.pages, kept.void_pages), (1, 2));
        assert_eq!(
            (kept_since(table, 1, 0), kept_since(table, 2, 1)),
            (Some(Lsn(500)), None)
        );
        // A second crash does not make them good.
        assert_eq!(keep_all(table, CRASH).void_pages, 2);
    }

    #[test]
    fn what_somebody_held_is_void_and_keeps_nobody_out() {
        let table = table(4, 100);
        write(table, 1, 0, LOGGED, 1);
        write(table, 2, 0, LOGGED, 1);
        std::mem::forget(table.hold(ChunkKey::of(fork(1), 0)).unwrap());
        std::mem::forget(table.hold_for_install(look(table, 2, 0)).unwrap());
        assert_eq!(keep_all(table, CRASH).void_pages, 2);
        assert!(table.hold_for_install(look(table, 1, 0)).is_some());
        assert!(table.hold_for_install(look(table, 2, 0)).is_some());
    }

    #[test]
    fn a_hold_that_ends_by_a_panic_counts_as_a_write_at_the_end_of_time() {
        let table = table(4, 100);
        write(table, 1, 0, LOGGED, 1);
        let held = table.hold(ChunkKey::of(fork(1), 0)).unwrap();
        let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let _held = held;
            panic!("the write has failed half way");
        }));
        assert!(panicked.is_err());
        assert_eq!(keep_all(table, CRASH).void_pages, 1);
    }

    #[test]
    fn what_is_in_no_log_and_what_the_volume_does_not_have_is_not_kept() {
        let table = table(8, 100);
        write(table, 1, 0, Written::ZEROS, 1);
        write(table, 1, 1, LOGGED, 1);
        for block in [5, 6, 300] {
            write(table, 2, block, LOGGED, 1);
        }
        write(table, 3, 0, LOGGED, 1);
        let blocks_of = |of: RelFork| match of {
            of if of == fork(1) => Some(10),
            of if of == fork(2) => Some(6),
            _ => None,
        };
        let kept = table.keep_after_crash(CRASH, blocks_of).unwrap();
        assert_eq!((kept.pages, table.cached_pages()), (2, 2));
        assert!(is_kept(table, 1, 1) && is_kept(table, 2, 5));
        assert!(
            ![(1, 0), (2, 6), (2, 300), (3, 0)]
                .into_iter()
                .any(|(rel, block)| is_kept(table, rel, block))
        );
        assert_eq!(table.live_entries(), 4, "two chunks and two extents");
    }

    #[test]
    fn a_second_crash_keeps_the_older_redo_position_where_something_is_not_settled() {
        let table = table(4, 100);
        write(table, 1, 0, LOGGED, 1);
        write(table, 2, 0, LOGGED, 1);
        keep_all(table, CRASH);
        let held = table.hold_for_install(look(table, 1, 0)).unwrap();
        held.settle_kept(u128::MAX);
        drop(held);
        write(table, 2, 1, LOGGED, 950);
        let second = Crash {
            redo: Lsn(1000),
            end: Lsn(1200),
        };
        assert_eq!(keep_all(table, second).pages, 3);
        assert_eq!(kept_since(table, 1, 0), Some(Lsn(1000)));
        assert_eq!(kept_since(table, 2, 0), Some(Lsn(500)));
    }

    #[test]
    fn a_checkpoint_behind_the_cut_says_no_more_than_the_cut() {
        let table = table(4, 100);
        write(table, 1, 0, LOGGED, 1);
        let crash = Crash {
            redo: Lsn(2000),
            ..CRASH
        };
        keep_all(table, crash);
        assert_eq!(kept_since(table, 1, 0), Some(CRASH.end));
    }

    #[test]
    fn a_write_a_truncation_and_a_drop_end_what_is_kept() {
        let table = table(8, 100);
        for block in [0, 1, 2] {
            write(table, 1, block, LOGGED, 1);
        }
        keep_all(table, CRASH);
        let seen = look(table, 1, 0);
        write(table, 1, 0, LOGGED, 950);
        assert!(has(table, fork(1), 0) && !is_kept(table, 1, 0));
        assert_eq!(table.cached_pages(), 3, "it was counted before");
        table.truncate(fork(1), 2);
        assert!(!is_kept(table, 1, 2) && is_kept(table, 1, 1));
        assert!(
            table.hold_for_install(seen).is_none(),
            "a late answer settles nothing"
        );
        table.remove_fork(fork(1));
        assert_eq!(table.cached_pages(), 0);
        write(table, 1, 5, LOGGED, 960);
        assert!(!is_kept(table, 1, 1));
    }

    #[test]
    fn the_index_is_whole_again_after_a_process_was_killed_with_its_locks() {
        let table = table(1, 40);
        for rel in 1..=5 {
            write(table, rel, 0, LOGGED, 1);
        }
        let Parts { buckets, header, .. } = table.parts();
        buckets[0].fetch_or(1 << 31, Ordering::SeqCst);
        header.lock_allocator();
        keep_all(table, CRASH);
        for rel in 1..=5 {
            assert!(is_kept(table, rel, 0));
            table.remove_fork(fork(rel));
        }
        assert_eq!(table.live_entries(), 0);
        for rel in 10..25 {
            write(table, rel, 0, LOGGED, 1);
        }
        assert!((10..25).all(|rel| has(table, fork(rel), 0)));
    }

    #[test]
    fn a_full_disk_takes_the_coldest_pages_that_storage_has_before_a_start() {
        let table = table(4, 100);
        for (rel, touched) in [(1, 50), (2, 10), (3, 90)] {
            for block in [3, 5] {
                write(table, rel, block, LOGGED, 1);
            }
            let held = table.hold(ChunkKey::of(fork(rel), 0)).unwrap();
            held.touch(Tick(touched));
        }
        write(table, 2, 4, Written::ZEROS, 1);
        let mut chunks = table.coldest_first(Tick(100));
        let coldest = chunks.next().unwrap();
        assert_eq!(coldest.key.fork, fork(2));
        assert_eq!(coldest.drop_at_start().collect::<Vec<_>>(), [3..4, 5..6]);
        assert_eq!(chunks.next().unwrap().key.fork, fork(1));
        table.begin_anew().unwrap();
        assert_eq!(table.cached_pages(), 5);
        assert!(has(table, fork(2), 4) && !has(table, fork(2), 3) && has(table, fork(1), 3));
    }

    #[test]
    fn a_clean_stop_leaves_present_what_is_present_and_kept_what_is_kept() {
        let table = table(4, 100);
        write(table, 1, 0, LOGGED, 1);
        keep_all(table, CRASH);
        write(table, 1, 1, LOGGED, 990);
        table.begin_anew().unwrap();
        assert!(has(table, fork(1), 1) && is_kept(table, 1, 0));
        assert_eq!(
            (kept_since(table, 1, 0), table.cached_pages()),
            (Some(Lsn(500)), 2)
        );
    }
}
