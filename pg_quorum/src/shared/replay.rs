//! How a replica's readers and its redo stay in step.
//!
//! Redo passes over a record if none of the pages that it changes is in shared buffers. Storage has these pages as they
//! are after the record. So the startup process and a reader that misses the same page must agree on who has seen what:
//!
//! ```text
//!   startup process, before a record that ends at E       a reader, whose buffer is already in the buffer mapping
//!     an undecided decision begins                          waits while a decision is undecided
//!     looks the record's pages up in the mapping            reads the page as of its last change, or later
//!     none is there: they were changed at E
//!     the decision is made
//!     otherwise replays the record, after which
//!       its pages were changed at E
//! ```
//!
//! If the startup process has not found the reader's buffer, the buffer came later, so the reader sees the decision. If it
//! has found the buffer, it replays the record. It then waits for the buffer's page and compares LSNs, as any standby does.
//!
//! While a record is replayed, its pages are read as they were before it, because readers may rely on the order in which
//! redo changes them. The exception is a page that redo has changed and that has left the buffers since.
//!
//! The module `model` checks all orders of these steps.

use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::time::Duration;

use rustc_hash::FxHasher;
use types::{Lsn, RelFork};

/// How many last changes to remember. Pages that share an entry are only read at a later position than necessary.
const CHANGES: usize = 1 << 16;
/// The most pages that a record changes: 33 blocks that it names, and two pages of a visibility map.
const MOST_PAGES: usize = 40;
/// How long a reader sleeps if the decision takes longer than usual, because the startup process has lost its core.
const PAUSE: Duration = Duration::from_micros(50);
/// How often a reader looks again without sleeping.
const SPINS: usize = 100;

/// A page's identity, as a number that is practically unique. Its lowest bit is clear.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageId(u64);

impl PageId {
    pub fn new(fork: RelFork, block: u32) -> PageId {
        let mut hasher = FxHasher::default();
        (fork, block).hash(&mut hasher);
        PageId(hasher.finish() & !1)
    }

    /// The place of its last change in the table.
    fn place(self) -> usize {
        (self.0 >> 16) as usize % CHANGES
    }

    /// Combines the page with the record that ends at `end`, so that a mark for one record never counts for the next one.
    fn changed_by(self, end: u64) -> u64 {
        self.0 ^ spread(end)
    }

    /// The inverse of [`PageId::changed_by`], with or without a mark.
    fn of_change(change: u64, end: u64) -> PageId {
        PageId((change & !1) ^ spread(end))
    }
}

/// Spreads the bits of an LSN over the word, except for the lowest one.
fn spread(lsn: u64) -> u64 {
    lsn.wrapping_mul(0x9E37_79B9_7F4A_7C15) & !1
}

/// The state of a replica's redo, in shared memory. All zeros is its initial state. Only the startup process writes to it,
/// except for marks of pages that have left the buffers.
#[derive(Debug)]
pub struct Replay {
    /// Counts the beginnings and ends of decisions. Odd: undecided.
    decisions: AtomicU64,
    /// The end of the record that is being replayed.
    under_way: AtomicU64,
    /// The pages that this record changes, see [`PageId::changed_by`]. The lowest bit is set once a changed page has left
    /// the buffers. Zero: none.
    pages: [AtomicU64; MOST_PAGES],
    /// The end of the last record that changed one of the pages that share the entry.
    changed: [AtomicU64; CHANGES],
    /// The end of the last record that changed whole relations.
    relations_changed: AtomicU64,
    /// The end of the last shutdown checkpoint. It may be the first record of another writer.
    shutdown_checkpoint: AtomicU64,
}

impl Replay {
    /// Called by the startup process before it looks pages up in the buffer mapping.
    pub fn begin_decision(&self) {
        self.decisions.fetch_add(1, Ordering::SeqCst);
    }

    /// Decides that the record that ends at `end` is passed over.
    pub fn pass_over(&self, end: Lsn, pages: impl Iterator<Item = PageId>) {
        pages.for_each(|page| self.note_change(page, end));
        self.decisions.fetch_add(1, Ordering::SeqCst);
    }

    /// Decides that the record that ends at `end` is replayed.
    pub fn replay(&self, end: Lsn, pages: impl Iterator<Item = PageId>) {
        self.under_way.store(end.0, Ordering::SeqCst);
        let mut places = self.pages.iter();
        for page in pages {
            let place = places.next().expect("a record changes a limited number of pages");
            place.store(page.changed_by(end.0), Ordering::SeqCst);
        }
        self.decisions.fetch_add(1, Ordering::SeqCst);
    }

    /// Called after every record. `changes_relations` says whether it may have truncated or removed a relation.
    pub fn finish(&self, end: Lsn, changes_relations: bool) {
        for place in &self.pages {
            match place.load(Ordering::Relaxed) {
                0 => break,
                change => self.note_change(PageId::of_change(change, end.0), end),
            }
        }
        if changes_relations {
            self.relations_changed.store(end.0, Ordering::SeqCst);
        }
        for place in &self.pages {
            if place.swap(0, Ordering::SeqCst) == 0 {
                break;
            }
        }
    }

    /// Called before a shutdown checkpoint is replayed.
    pub fn note_shutdown_checkpoint(&self, end: Lsn) {
        self.shutdown_checkpoint.store(end.0, Ordering::SeqCst);
    }

    /// Returns the end of the last shutdown checkpoint that redo has reached.
    pub fn last_shutdown_checkpoint(&self) -> Lsn {
        Lsn(self.shutdown_checkpoint.load(Ordering::SeqCst))
    }

    /// Whether the record that is being replayed as a whole changes this page. A decision may be changing the answer.
    pub fn is_being_replayed(&self, page: PageId) -> bool {
        let change = page.changed_by(self.under_way.load(Ordering::SeqCst));
        let mut places = self.pages.iter();
        places.any(|place| place.load(Ordering::SeqCst) & !1 == change)
    }

    fn note_change(&self, page: PageId, end: Lsn) {
        self.changed[page.place()].store(end.0, Ordering::SeqCst);
    }

    /// Notes that a page is leaving the buffers. `lsn` is the page's own, or `None` if the page may have changed without a
    /// new LSN.
    pub fn note_written(&self, page: PageId, lsn: Option<Lsn>) {
        let under_way = self.under_way.load(Ordering::SeqCst);
        if lsn.is_some_and(|lsn| lsn.0 < under_way) {
            return;
        }
        let change = page.changed_by(under_way);
        for place in &self.pages {
            // If the record is finished in the meantime, this changes nothing, and the page counts as changed.
            let _ = place.compare_exchange(change, change | 1, Ordering::SeqCst, Ordering::Relaxed);
        }
    }

    /// Returns the position as of which a page must at least be read. Its buffer must already be in the buffer mapping. For
    /// a page without a buffer, the result is valid as long as it stays the same.
    pub fn last_change(&self, page: PageId) -> Lsn {
        self.between_decisions(|| self.look_up(page))
    }

    /// Whether no record above `as_of` has changed the page, and none is changing it. If so, the next decision about the page
    /// sees what the caller has stored before the call.
    pub fn is_unchanged_since(&self, page: PageId, as_of: Lsn) -> bool {
        fence(Ordering::SeqCst);
        self.between_decisions(|| !self.is_being_replayed(page) && self.last_noted_change(page) <= as_of)
    }

    /// Repeats `look` until no decision was undecided while it ran.
    fn between_decisions<T>(&self, look: impl Fn() -> T) -> T {
        let mut attempts = 0;
        loop {
            let decisions = self.decisions.load(Ordering::SeqCst);
            if decisions.is_multiple_of(2) {
                let found = look();
                if self.decisions.load(Ordering::SeqCst) == decisions {
                    return found;
                }
            }
            attempts += 1;
            if attempts > SPINS {
                std::thread::sleep(PAUSE);
            }
            std::hint::spin_loop();
        }
    }

    fn look_up(&self, page: PageId) -> Lsn {
        let under_way = self.under_way.load(Ordering::SeqCst);
        let gone = page.changed_by(under_way) | 1;
        let has_left = self
            .pages
            .iter()
            .any(|place| place.load(Ordering::SeqCst) == gone);
        self.last_noted_change(page)
            .max(Lsn(if has_left { under_way } else { 0 }))
    }

    fn last_noted_change(&self, page: PageId) -> Lsn {
        let changed = self.changed[page.place()].load(Ordering::SeqCst);
        let relations_changed = self.relations_changed.load(Ordering::SeqCst);
        Lsn(changed.max(relations_changed))
    }
}

#[cfg(test)]
mod model;

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ForkNumber, RelFileNode};

    fn page(block: u32) -> PageId {
        let rel = RelFileNode {
            spc: 1663,
            db: 5,
            rel: 16384,
        };
        let fork = ForkNumber::Main;
        PageId::new(RelFork { rel, fork }, block)
    }

    fn replay() -> Box<Replay> {
        Box::new(Replay {
            decisions: AtomicU64::new(0),
            under_way: AtomicU64::new(0),
            pages: [const { AtomicU64::new(0) }; MOST_PAGES],
            changed: [const { AtomicU64::new(0) }; CHANGES],
            relations_changed: AtomicU64::new(0),
            shutdown_checkpoint: AtomicU64::new(0),
        })
    }

    #[test]
    fn a_page_that_was_passed_over_is_read_as_of_the_record() {
        let replay = replay();
        replay.begin_decision();
        replay.pass_over(Lsn(100), [page(1), page(2)].into_iter());
        replay.finish(Lsn(100), false);
        assert_eq!(replay.last_change(page(1)), Lsn(100));
        assert_eq!(replay.last_change(page(2)), Lsn(100));
        assert_eq!(replay.last_change(page(3)), Lsn(0));
    }

    #[test]
    fn a_page_is_read_as_before_the_record_that_is_being_replayed_unless_it_has_been_changed_and_has_left() {
        let replay = replay();
        replay.begin_decision();
        replay.replay(Lsn(100), [page(1), page(2)].into_iter());
        assert_eq!(replay.last_change(page(1)), Lsn(0));
        replay.note_written(page(1), Some(Lsn(50)));
        assert_eq!(
            replay.last_change(page(1)),
            Lsn(0),
            "the record has not changed it yet"
        );
        replay.note_written(page(1), Some(Lsn(100)));
        assert_eq!(replay.last_change(page(1)), Lsn(100));
        assert_eq!(replay.last_change(page(2)), Lsn(0));
        replay.finish(Lsn(100), false);
        assert_eq!(replay.last_change(page(2)), Lsn(100));
        // The next record that changes the same page begins without a mark.
        replay.begin_decision();
        replay.replay(Lsn(200), [page(1)].into_iter());
        replay.note_written(page(2), None);
        assert_eq!(replay.last_change(page(1)), Lsn(100));
        replay.finish(Lsn(200), true);
        assert_eq!(replay.last_change(page(3)), Lsn(200), "relations have changed");
    }

    /// The race that the module's comment describes, with a buffer mapping of one page. Whatever the reader reads must
    /// contain every record that was passed over.
    #[test]
    fn a_reader_never_misses_a_record_that_was_passed_over() {
        use std::sync::Mutex;
        use std::sync::atomic::AtomicBool;
        const RECORDS: u64 = 20_000;
        let replay = replay();
        let is_mapped = Mutex::new(false);
        let passed_over = AtomicU64::new(0);
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for end in 1..=RECORDS {
                    replay.begin_decision();
                    if *is_mapped.lock().unwrap() {
                        replay.replay(Lsn(end), [page(1)].into_iter());
                        // Redo waits for the reader's page.
                        while *is_mapped.lock().unwrap() {
                            std::thread::yield_now();
                        }
                    } else {
                        passed_over.store(end, Ordering::SeqCst);
                        replay.pass_over(Lsn(end), [page(1)].into_iter());
                    }
                    replay.finish(Lsn(end), false);
                }
                is_over.store(true, Ordering::SeqCst);
            });
            scope.spawn(|| {
                while !is_over.load(Ordering::SeqCst) {
                    *is_mapped.lock().unwrap() = true;
                    let read_as_of = replay.last_change(page(1));
                    let expected = passed_over.load(Ordering::SeqCst);
                    assert!(read_as_of >= Lsn(expected), "{read_as_of} lacks {expected}");
                    *is_mapped.lock().unwrap() = false;
                    std::thread::yield_now();
                }
            });
        });
    }
}
