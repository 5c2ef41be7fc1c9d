//! Pages in a replica's files that the log has changed since they were written (`reads::replica_files` has the protocol).
//!
//! An outdated page still takes disk space. So its block stays present for the cache's limit and for eviction, and has a mark
//! beside that. Only a new page in the block removes the mark. A needless mark costs a fetch, so setting one needs no hold.

use std::sync::atomic::Ordering;

use types::RelFork;

use super::{ChunkHold, ChunkTable, LOCKED, chunk_key};
use crate::cache::ChunkKey;
use crate::cache::entry::{ChunkEntry, position};

impl ChunkEntry {
    fn is_outdated(&self, block: u32) -> bool {
        let (word, bit) = position(block);
        self.outdated[word].load(Ordering::SeqCst) & bit != 0
    }

    fn mark_outdated(&self, block: u32) {
        if !self.is_outdated(block) {
            let (word, bit) = position(block);
            self.outdated[word].fetch_or(bit, Ordering::SeqCst);
        }
    }

    pub(super) fn mark_all_outdated(&self) {
        for word in &self.outdated {
            word.store(u64::MAX, Ordering::SeqCst);
        }
    }

    fn is_current(&self, block: u32) -> bool {
        self.is_present(block) && !self.is_outdated(block)
    }
}

impl ChunkHold {
    /// Whether the block is present and not outdated.
    pub fn is_current(&self, block: u32) -> bool {
        self.entry().is_current(block)
    }

    pub fn mark_outdated(&self, block: u32) {
        self.entry().mark_outdated(block);
    }
}

impl ChunkTable {
    /// Marks a block as outdated if its chunk has an entry. Does not wait for holds.
    pub fn mark_outdated(&self, fork: RelFork, block: u32) {
        let key = chunk_key(ChunkKey::of(fork, block));
        while let Some(index) = self.find(key) {
            self.entry(index).mark_outdated(block);
            // Without a hold, the entry may have gone to another chunk.
            if self.entry(index).packed_key() == key {
                return;
            }
        }
    }

    /// Whether the server's processes, which have all ended, have left a current page that can be kept. Takes no lock,
    /// because they may have left any of them locked.
    pub fn is_left_current(&self, fork: RelFork, block: u32) -> bool {
        let key = chunk_key(ChunkKey::of(fork, block));
        let found = self.walk(self.bucket(key).load(Ordering::Acquire) & !LOCKED, key);
        found.is_some_and(|index| !self.entry(index).is_held() && self.entry(index).is_current(block))
    }
}

#[cfg(test)]
mod tests {
    use types::Lsn;

    use super::super::tests::{fork, table};
    use crate::cache::{ChunkKey, Crash};

    #[test]
    fn an_outdated_page_takes_room_and_is_never_good_until_it_is_replaced() {
        let table = table(4, 100);
        let hold = || table.hold(ChunkKey::of(fork(1), 0)).unwrap();
        let current = || [0, 1, 2, 3].map(|block| hold().is_current(block));
        (0..4).for_each(|block| hold().set_present(block));
        (1..4).for_each(|block| table.mark_outdated(fork(1), block));
        hold().set_present(1);
        assert_eq!((current(), table.cached_pages()), ([true, true, false, false], 4));

        let (redo, end) = (Lsn(100), Lsn(200));
        let crash = || table.keep_after_crash(Crash { redo, end }, |_| Some(4)).unwrap();
        assert_eq!(crash().pages, 2);
        hold().set_kept(2, redo);
        assert_eq!(current(), [false; 4]);
        assert_eq!(crash().pages, 3);
        table
            .hold_for_install(hold().leave())
            .unwrap()
            .settle_kept(u128::MAX);
        assert_eq!((current(), table.cached_pages()), ([true, true, true, false], 3));
        assert!(!hold().is_present(3));
    }
}
