//! Making room: the choice of the chunk to drop, and the drop itself.
//!
//! The choice is the least recently touched chunk among a few that a shared hand passes. A chunk that was used again
//! after it came in counts as younger, so that a scan does not push out what is in use. Room is made soon after the
//! cache has grown beyond its limit. The limit is soft: what may not be dropped stays.
//!
//! Each disk has a limit of its own, so room is made in a set of tablespaces.

use types::{ForkNumber, Lsn};

use super::surroundings::Surroundings;
use super::table::ChunkTable;
use super::tablespaces::TablespaceSet;
use super::{BLOCKS_PER_CHUNK, ChunkKey};
use crate::os::clock::Tick;

/// How many chunks to compare.
const SAMPLE: usize = 8;
/// How many chunks to look at, at most, to find that many.
const LOOK_AT_MOST: usize = 4096;
/// How many chunks one caller drops at most, because it has other work to do.
const CHUNKS_AT_ONCE: u32 = 16;
/// A hot chunk's age is divided by this.
const HOT_AGE_DIVISOR: u32 = 4;

/// Drops chunks of some tablespaces, a few at a time, until they hold no more than `limit` pages. If nothing is found
/// that may be dropped, later calls do not try again for a second, or until the cache has grown by a chunk. Returns how
/// many pages were dropped.
pub fn make_room(table: ChunkTable, of: TablespaceSet, limit: u64, around: &impl Surroundings) -> u64 {
    let mut dropped = 0;
    for _ in 0..CHUNKS_AT_ONCE {
        if table.cached_pages_in(of) <= limit {
            break;
        }
        let now = around.now();
        if table.is_room_making_futile(of, now) {
            break;
        }
        match oldest(table, of, now) {
            Some(Oldest { entry, key, .. }) => match drop_chunk(table, entry, key, around) {
                0 => table.entry(entry).set_stuck(now),
                pages => dropped += pages,
            },
            None => table.set_room_making_futile(of, now),
        }
    }
    dropped
}

/// Makes room for a write that has found its disk full: drops about `pages` pages of the disk's tablespaces, and if
/// necessary whatever may be dropped there. Returns how many pages were dropped; zero means that nothing is left to
/// drop.
pub fn make_room_on_full_disk(
    table: ChunkTable,
    of: TablespaceSet,
    pages: u64,
    around: &impl Surroundings,
) -> u64 {
    let limit = table.cached_pages_in(of).saturating_sub(pages);
    let mut dropped = make_room(table, of, limit, around);
    if dropped > 0 {
        return dropped;
    }
    for index in table.pass_occupied() {
        if let Some(key) = table.key_of(index).filter(|key| table.is_in(*key, of)) {
            dropped += drop_chunk(table, index, key, around);
        }
        if dropped >= pages {
            break;
        }
    }
    dropped
}

/// How many entries of absent chunks to keep in the table at least. They show how much is in use, and they spare the
/// storage nodes reads at the latest LSN. They take 28 MB.
pub const SPARE_ENTRIES: usize = 1 << 16;

/// Of the absent chunks' entries, one in this many is sampled for its age.
const AGES_ONE_IN: usize = 64;

/// Frees entries of chunks that have no blocks here, least recently touched first, until no more of them are left than
/// there are chunks with blocks here, or than `spare`. Returns how many entries were freed. For `raise_read_floor` see
/// [`ChunkTable::reuse_absent`].
pub fn reuse_absent(
    table: ChunkTable,
    spare: usize,
    now: Tick,
    raise_read_floor: impl Fn(Lsn) -> bool,
) -> u64 {
    let age = |index: u32| now.since(table.entry(index).touched());
    let is_absent = |index: &u32| table.entry(*index).in_file() == 0;
    let chunks = || table.chunks().map(|(index, _)| index);
    let absent = chunks().filter(is_absent).count();
    let excess = absent.saturating_sub(spare.max(chunks().count() - absent));
    if excess == 0 {
        return 0;
    }
    let step = AGES_ONE_IN.min(absent);
    let mut ages: Vec<u32> = chunks().filter(is_absent).step_by(step).map(age).collect();
    ages.sort_unstable_by(|one, other| other.cmp(one));
    let youngest = ages.get(excess / step).copied().unwrap_or(0);
    let old_enough = chunks().filter(is_absent).filter(|index| age(*index) >= youngest);
    let reused = old_enough.filter(|index| table.reuse_absent(*index, &raise_read_floor));
    reused.take(excess).count() as u64
}

/// Drops every chunk that `wanted` accepts, as far as it may be dropped. Returns how many pages were dropped.
pub fn drop_all(table: ChunkTable, around: &impl Surroundings, wanted: impl Fn(ChunkKey) -> bool) -> u64 {
    table
        .chunks()
        .filter(|(_, key)| wanted(*key))
        .map(|(entry, key)| drop_chunk(table, entry, key, around))
        .sum()
}

/// The chunk to drop next.
pub(super) struct Oldest {
    entry: u32,
    key: ChunkKey,
    pub touched: Tick,
}

pub(super) fn oldest(table: ChunkTable, of: TablespaceSet, now: Tick) -> Option<Oldest> {
    let mut best: Option<(u32, Oldest)> = None;
    let mut seen = 0;
    for index in table.pass_occupied().take(LOOK_AT_MOST) {
        let entry = table.entry(index);
        if entry.in_file() == 0 {
            table.clear_occupied(index);
            continue;
        }
        let Some(key) = table.key_of(index) else { continue };
        if !table.is_in(key, of) || entry.candidates() == 0 || entry.is_stuck(now) {
            continue;
        }
        let touched = entry.touched();
        let age = now.since(touched);
        let age = if entry.is_hot() {
            age / HOT_AGE_DIVISOR
        } else {
            age
        };
        if best.as_ref().is_none_or(|(oldest, _)| age > *oldest) {
            let entry = index;
            best = Some((age, Oldest { entry, key, touched }));
        }
        seen += 1;
        if seen == SAMPLE {
            break;
        }
    }
    best.map(|(_, oldest)| oldest)
}

/// Returns how many pages were dropped: zero if the chunk is in use, or everything that it has must stay.
fn drop_chunk(table: ChunkTable, index: u32, key: ChunkKey, around: &impl Surroundings) -> u64 {
    if key.fork.fork == ForkNumber::Init {
        return 0;
    }
    let Some(held) = table.try_hold_for_drop(index, key) else {
        return 0;
    };
    let entry = table.entry(index);
    if !entry.is_logged() && around.is_unlogged(key.fork.rel) {
        return 0;
    }
    let blocks = entry.droppable(|| around.ended());
    if blocks == 0 {
        return 0;
    }
    let on_disk = entry.on_disk() & blocks;
    let were_present = entry.drop_blocks(blocks, around.insert_lsn());
    let mut kept = 0;
    for run in holes(blocks, entry.in_file()) {
        let first = key.chunk * BLOCKS_PER_CHUNK;
        if !around.punch(key.fork, first + run.start..first + run.end) {
            kept |= mask(run) & were_present;
        }
    }
    entry.restore_blocks(kept);
    entry.forget_holes(blocks & !kept);
    drop(held);
    let dropped = (on_disk & !kept).count_ones();
    table.count_gone(key.fork.rel.spc, dropped);
    u64::from(dropped)
}

/// Returns the ranges to punch so that `dropped` blocks go and `present` ones stay: in each stretch without a present
/// block, from the first dropped block to the last. Absent blocks between them have nothing in the file.
pub(super) fn holes(dropped: u128, present: u128) -> impl Iterator<Item = std::ops::Range<u32>> {
    runs(!present).filter_map(move |run| {
        let dropped = dropped & mask(run);
        (dropped != 0).then(|| dropped.trailing_zeros()..BLOCKS_PER_CHUNK - dropped.leading_zeros())
    })
}

/// Returns the runs of set bits.
fn runs(bits: u128) -> impl Iterator<Item = std::ops::Range<u32>> {
    let mut rest = bits;
    std::iter::from_fn(move || {
        if rest == 0 {
            return None;
        }
        let start = rest.trailing_zeros();
        let length = (!(rest >> start)).trailing_zeros();
        let run = start..start + length;
        rest &= !mask(run.clone());
        Some(run)
    })
}

/// Returns the bits of a run, which must not be empty.
fn mask(run: std::ops::Range<u32>) -> u128 {
    let length = run.end - run.start;
    u128::MAX >> (BLOCKS_PER_CHUNK - length) << run.start
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use types::{RelFileNode, RelFork};

    use super::super::pinned::{Awaits, Origin, Written};
    use super::super::surroundings::{Ended, Running};
    use super::super::table::tests::{fork, has, table};
    use super::*;

    struct Server {
        now: Cell<u32>,
        oldest_running_xid: Cell<u64>,
        backends_rounds: Cell<u64>,
        unlogged: Option<RelFileNode>,
        can_punch: bool,
        punched: RefCell<Vec<(RelFork, std::ops::Range<u32>)>>,
    }

    fn server() -> Server {
        Server {
            now: Cell::new(1000),
            oldest_running_xid: Cell::new(0),
            backends_rounds: Cell::new(0),
            unlogged: None,
            can_punch: true,
            punched: RefCell::default(),
        }
    }

    impl Surroundings for Server {
        fn now(&self) -> Tick {
            Tick(self.now.get())
        }
        fn ended(&self) -> Ended {
            Ended {
                oldest_running_xid: self.oldest_running_xid.get(),
                backends_rounds: self.backends_rounds.get(),
            }
        }
        fn insert_lsn(&self) -> Lsn {
            Lsn(777)
        }
        fn is_unlogged(&self, rel: RelFileNode) -> bool {
            self.unlogged == Some(rel)
        }
        fn punch(&self, fork: RelFork, blocks: std::ops::Range<u32>) -> bool {
            self.punched.borrow_mut().push((fork, blocks));
            self.can_punch
        }
    }

    const LOGGED: Written = Written {
        origin: Origin::Logged,
        awaits: None,
    };

    fn write(table: ChunkTable, rel: u32, block: u32, written: Written, now: u32) {
        let running = Running {
            next_xid: 50,
            backends_round: 3,
        };
        let held = table.hold(ChunkKey::of(fork(rel), block)).unwrap();
        held.put_written(block, written, true, running);
        held.touch(Tick(now));
    }

    #[test]
    fn the_chunk_that_was_not_touched_for_longest_goes_and_is_asked_for_at_the_insert_position() {
        let (table, server) = (table(16, 100), server());
        for (rel, touched) in [(1, 500), (2, 100), (3, 900)] {
            write(table, rel, 5, LOGGED, touched);
        }
        assert_eq!(make_room(table, TablespaceSet::ALL, 2, &server), 1);
        assert!(has(table, fork(1), 5) && !has(table, fork(2), 5) && has(table, fork(3), 5));
        let dropped = table.hold_existing(ChunkKey::of(fork(2), 5)).unwrap();
        assert_eq!(dropped.not_modified_since(), Lsn(777));
        assert_eq!(*server.punched.borrow(), [(fork(2), 5..6)]);
    }

    #[test]
    fn a_disk_that_is_full_keeps_what_other_disks_have() {
        let (table, server) = (table(16, 100), server());
        let mut small = fork(1);
        small.rel.spc = 70;
        for (fork, touched) in [(small, 900), (fork(2), 100), (fork(3), 200)] {
            let held = table.hold(ChunkKey::of(fork, 5)).unwrap();
            held.set_present(5);
            held.touch(Tick(touched));
        }
        let disk = table.tablespace(70);
        assert_eq!(make_room_on_full_disk(table, disk, 1000, &server), 1);
        assert!(!has(table, small, 5) && has(table, fork(2), 5) && has(table, fork(3), 5));
        assert_eq!(
            make_room_on_full_disk(table, disk, 1000, &server),
            0,
            "nothing is left there"
        );
        assert_eq!((table.cached_pages_in(disk), table.cached_pages()), (0, 2));
    }

    #[test]
    fn a_full_disk_makes_room_of_what_was_just_found_in_use() {
        let (table, server) = (table(16, 100), server());
        write(table, 1, 3, LOGGED, 1);
        let held = table.hold(ChunkKey::of(fork(1), 3)).unwrap();
        assert_eq!(make_room(table, TablespaceSet::ALL, 0, &server), 0);
        assert!(table.is_room_making_futile(TablespaceSet::ALL, server.now()));
        drop(held);
        assert_eq!(make_room_on_full_disk(table, TablespaceSet::ALL, 1, &server), 1);
    }

    #[test]
    fn eviction_passes_over_what_was_dropped() {
        let (table, server) = (table(16, 1000), server());
        for rel in 1..=400 {
            write(table, rel, 0, LOGGED, 1);
        }
        assert_eq!(drop_all(table, &server, |key| key.fork.rel.rel % 100 != 0), 396);
        let find = || oldest(table, TablespaceSet::ALL, server.now()).map(|oldest| oldest.key.fork.rel.rel);
        while table.pass_occupied().count() > 4 {
            assert!(find().is_some_and(|rel| rel % 100 == 0));
        }
    }

    /// Like a reader, `lowest` takes the chunk's own LSN first, then the floor.
    #[test]
    fn an_entry_is_reused_only_when_the_read_floor_knows_what_it_knew() {
        let (table, server) = (table(4, 64), server());
        let floor = std::sync::atomic::AtomicU64::new(0);
        let raise = |lsn: Lsn| {
            floor.fetch_max(lsn.0, std::sync::atomic::Ordering::SeqCst);
            true
        };
        let lowest = |rel| {
            let held = table.hold(ChunkKey::of(fork(rel), 0)).unwrap();
            let dropped_at = held.not_modified_since();
            drop(held);
            dropped_at.0.max(floor.load(std::sync::atomic::Ordering::SeqCst))
        };
        write(table, 1, 0, LOGGED, 500);
        write(table, 2, 0, LOGGED, 100);
        write(table, 3, 0, LOGGED, 400);
        write(table, 9, 0, LOGGED, 1);
        drop_all(table, &server, |key| key.fork.rel.rel < 9);
        let live = table.live_entries();
        let now = server.now();
        assert_eq!(
            reuse_absent(table, 1, now, |_| false),
            0,
            "the log is not written up to there"
        );
        assert_eq!(lowest(2), 777);
        assert_eq!(reuse_absent(table, 1, now, raise), 2);
        assert_eq!(table.live_entries(), live - 2);
        assert!((1..=3).all(|rel| lowest(rel) == 777));
        assert!(has(table, fork(9), 0), "what is here stays");
    }

    #[test]
    fn readers_never_miss_a_drop_while_entries_are_reused() {
        use std::sync::atomic::{AtomicU64, Ordering};
        struct Log<'a>(&'a AtomicU64);
        impl Surroundings for Log<'_> {
            fn now(&self) -> Tick {
                Tick(1000)
            }
            fn ended(&self) -> Ended {
                Ended {
                    oldest_running_xid: 0,
                    backends_rounds: 0,
                }
            }
            fn insert_lsn(&self) -> Lsn {
                Lsn(self.0.fetch_add(1, Ordering::SeqCst) + 1)
            }
            fn is_unlogged(&self, _: RelFileNode) -> bool {
                false
            }
            fn punch(&self, _: RelFork, _: std::ops::Range<u32>) -> bool {
                true
            }
        }
        let table = table(2, 64);
        let [log, floor, dropped, is_over] = [const { AtomicU64::new(0) }; 4];
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while is_over.load(Ordering::SeqCst) == 0 {
                    reuse_absent(table, 0, Tick(1000), |lsn| {
                        floor.fetch_max(lsn.0, Ordering::SeqCst);
                        true
                    });
                }
            });
            for _ in 0..5000 {
                table.hold(ChunkKey::of(fork(1), 0)).unwrap().set_present(0);
                if drop_all(table, &Log(&log), |_| true) > 0 {
                    dropped.store(log.load(Ordering::SeqCst), Ordering::SeqCst);
                }
                let held = table.hold(ChunkKey::of(fork(1), 0)).unwrap();
                let own = held.not_modified_since().0;
                drop(held);
                let asked_for = own.max(floor.load(Ordering::SeqCst));
                assert!(asked_for >= dropped.load(Ordering::SeqCst));
            }
            is_over.store(1, Ordering::SeqCst);
        });
    }

    #[test]
    fn a_chunk_that_is_used_again_outlives_a_scan() {
        let (table, server) = (table(16, 100), server());
        write(table, 1, 0, LOGGED, 100);
        write(table, 1, 0, LOGGED, 880);
        write(table, 2, 0, LOGGED, 890);
        server.now.set(1000);
        make_room(table, TablespaceSet::ALL, 1, &server);
        assert!(has(table, fork(1), 0) && !has(table, fork(2), 0));
    }

    #[test]
    fn pages_that_only_this_server_has_stay() {
        let (table, mut server) = (table(16, 100), server());
        let sequence = Written {
            origin: Origin::Sequence,
            awaits: None,
        };
        write(table, 1, 0, Written::ZEROS, 1);
        write(table, 2, 0, sequence, 1);
        write(table, 3, 0, LOGGED, 1);
        server.unlogged = Some(fork(3).rel);
        assert_eq!(make_room(table, TablespaceSet::ALL, 0, &server), 0);
        assert!([1, 2, 3].into_iter().all(|rel| has(table, fork(rel), 0)));
        write(table, 1, 0, LOGGED, 1);
        server.now.set(1000 + 2 * Tick::PER_SECOND);
        assert_eq!(
            make_room(table, TablespaceSet::ALL, 0, &server),
            1,
            "it has been logged meanwhile"
        );
        assert!(!has(table, fork(1), 0));
    }

    #[test]
    fn an_imported_page_without_an_lsn_can_be_had_again() {
        let (table, server) = (table(16, 100), server());
        let held = table.hold(ChunkKey::of(fork(1), 0)).unwrap();
        held.set_present(0);
        let running = Running {
            next_xid: 50,
            backends_round: 3,
        };
        held.put_written(0, Written::ZEROS, false, running);
        drop(held);
        assert_eq!(make_room(table, TablespaceSet::ALL, 0, &server), 1);
    }

    #[test]
    fn a_page_that_awaits_transactions_or_backends_goes_when_they_have_ended() {
        for awaits in [Awaits::Transactions, Awaits::Backends] {
            let (table, server) = (table(16, 100), server());
            let written = Written {
                origin: Origin::Logged,
                awaits: Some(awaits),
            };
            write(table, 1, 3, written, 1);
            write(table, 1, 4, LOGGED, 1);
            server.oldest_running_xid.set(49);
            server.backends_rounds.set(2);
            assert_eq!(drop_all(table, &server, |_| true), 1, "block 4 only");
            assert!(has(table, fork(1), 3) && !has(table, fork(1), 4));
            server.oldest_running_xid.set(50);
            server.backends_rounds.set(3);
            assert_eq!(drop_all(table, &server, |_| true), 1);
            assert!(!has(table, fork(1), 3));
        }
    }

    #[test]
    fn what_was_asked_for_before_a_drop_is_not_installed_after_it() {
        let (table, server) = (table(16, 100), server());
        write(table, 1, 3, LOGGED, 1);
        let seen = table.hold(ChunkKey::of(fork(1), 4)).unwrap().leave();
        drop_all(table, &server, |_| true);
        assert!(table.hold_for_install(seen).is_none());
    }

    #[test]
    fn what_makes_the_cache_grow_looks_again_although_there_was_nothing_to_drop() {
        let (table, server) = (table(16, 100), server());
        write(table, 1, 0, Written::ZEROS, 1);
        assert_eq!(make_room(table, TablespaceSet::ALL, 0, &server), 0);
        for block in 0..BLOCKS_PER_CHUNK {
            write(table, 2, block, LOGGED, 1);
        }
        assert_eq!(
            make_room(table, TablespaceSet::ALL, 0, &server),
            u64::from(BLOCKS_PER_CHUNK)
        );
    }

    #[test]
    fn a_chunk_that_somebody_holds_is_left_alone() {
        let (table, server) = (table(16, 100), server());
        write(table, 1, 3, LOGGED, 1);
        let held = table.hold(ChunkKey::of(fork(1), 3)).unwrap();
        assert_eq!(drop_all(table, &server, |_| true), 0);
        assert!(held.is_present(3));
    }

    #[test]
    fn a_chunk_stays_until_its_last_read_is_complete() {
        let (table, server) = (table(16, 100), server());
        write(table, 1, 3, LOGGED, 1);
        let key = ChunkKey::of(fork(1), 3);
        let start = |blocks| table.hold(key).unwrap().into_io_hold(blocks, Tick(1));
        assert!(start(3..5).is_none(), "block 4 is absent");
        start(3..4).unwrap().hand_over();
        start(3..4).unwrap().hand_over();
        for _ in 0..2 {
            assert_eq!(drop_all(table, &server, |_| true), 0);
            assert!(table.take_io_hold(key).is_some());
        }
        assert_eq!(drop_all(table, &server, |_| true), 1);
    }

    #[test]
    fn a_filesystem_without_holes_keeps_what_it_has() {
        let (table, mut server) = (table(16, 100), server());
        server.can_punch = false;
        write(table, 1, 3, LOGGED, 1);
        assert_eq!(make_room(table, TablespaceSet::ALL, 0, &server), 0);
        assert!(has(table, fork(1), 3));
        assert_eq!(table.cached_pages(), 1);
    }

    #[test]
    fn truncation_and_removal_are_counted() {
        let table = table(16, 100);
        for block in [0, 1, 200] {
            write(table, 1, block, LOGGED, 1);
        }
        assert_eq!(table.cached_pages(), 3);
        table.truncate(fork(1), 1);
        assert_eq!(table.cached_pages(), 1);
        table.remove_fork(fork(1));
        assert_eq!(table.cached_pages(), 0);
    }

    #[test]
    fn one_hole_takes_what_no_present_block_stands_between() {
        let found = |dropped, present| holes(dropped, present).collect::<Vec<_>>();
        assert_eq!(found(1 << 3 | 1 << 9 | 1 << 127, 1 << 50), [3..10, 127..128]);
        assert_eq!(found(1 << 3 | 1 << 9 | 1 << 12, 1 << 10), [3..10, 12..13]);
        assert!(found(0, 1 << 10).is_empty());
        let (table, server) = (table(16, 100), server());
        write(table, 1, 2, LOGGED, 1);
        write(table, 1, 5, Written::ZEROS, 1);
        for block in [4, 6, 90] {
            write(table, 1, block, LOGGED, 1);
        }
        assert_eq!(drop_all(table, &server, |_| true), 4);
        assert!(has(table, fork(1), 5));
        assert_eq!(*server.punched.borrow(), [(fork(1), 2..5), (fork(1), 6..91)]);
    }

    #[test]
    fn runs_of_blocks_are_found() {
        let found = |bits| runs(bits).collect::<Vec<_>>();
        assert!(found(0).is_empty());
        assert_eq!(found(u128::MAX).first(), Some(&(0..128)));
        assert_eq!(found(0b1100_1011 | 1 << 127), [0..2, 3..4, 6..8, 127..128]);
    }
}
