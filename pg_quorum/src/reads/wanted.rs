//! Which blocks a request is for, and as of which LSN.
//!
//! A writer notes the state of each block's chunk, and installs the page only if the chunk is still in that state. A replica notes how
//! far redo had changed the blocks, and installs those that it has not changed since.

use std::ops::Range;

use smallvec::SmallVec;
use types::{Lsn, RelFork};

use super::{Admission, replica_files};
use crate::cache::{BLOCKS_PER_CHUNK, ChunkHold, ChunkKey};
use crate::local::presence_file::table;
use crate::pg::xlog::wal;
use crate::shared::{self, MAX_BLOCKS_PER_REQUEST, PageId, Wanted};

impl Wanted {
    pub(super) fn none(fork: RelFork) -> Wanted {
        Wanted {
            fork,
            blocks: SmallVec::new(),
            seen: SmallVec::new(),
            not_modified_since: Lsn::INVALID,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.blocks.len() == MAX_BLOCKS_PER_REQUEST
    }

    pub(super) fn has(&self, fork: RelFork, block: u32) -> bool {
        self.fork == fork && self.blocks.contains(&block)
    }

    /// Adds an absent block on a writer, and releases the hold on its chunk.
    pub(super) fn add_absent(&mut self, block: u32, held: ChunkHold) {
        self.add(block, held.not_modified_since(), held.leave().to_words());
    }

    /// Adds a block on a replica.
    pub(super) fn add_changed_at(&mut self, block: u32, last_change: Lsn) {
        self.add(block, last_change, [0; 2]);
    }

    fn add(&mut self, block: u32, not_modified_since: Lsn, seen: [u64; 2]) {
        if let Err(place) = self.blocks.binary_search(&block) {
            self.blocks.insert(place, block);
            self.seen.insert(place, seen);
            self.not_modified_since = self.not_modified_since.max(not_modified_since);
        }
    }

    /// Adds a block that no read waits for, unless it is local or requested, or this request is full.
    pub(super) fn add_if_missing(&mut self, block: u32) {
        let (shared, fork) = (shared::state(), self.fork);
        if self.is_full() || shared::PageSlots::is_requested(fork, block) {
            return;
        }
        if !shared.is_replica() {
            if let Ok(held) = table().hold(ChunkKey::of(fork, block))
                && !held.is_in_file(block)
            {
                self.add_absent(block, held);
            }
        } else if replica_files::is_cached(fork) && !replica_files::has(fork, block) {
            let replayed = shared.vdl();
            let last_change = shared.replay.last_change(PageId::new(fork, block));
            // If the record that is being replayed has changed one page, the others may have to be read as of before it.
            if last_change.max(self.not_modified_since) <= replayed {
                self.add_changed_at(block, last_change);
            }
        }
    }

    /// Removes the blocks after the fork's end. `nblocks` must be read after they were added, so that a truncation in between changes
    /// the state that the answer is checked against.
    pub(super) fn keep_before(&mut self, nblocks: u32) {
        let inside = self.blocks.partition_point(|block| *block < nblocks);
        self.blocks.truncate(inside);
        self.seen.truncate(inside);
    }

    /// Makes the request ready to be sent. Storage waits for the log up to its LSN, so a writer must have written that.
    pub(super) fn finish(&mut self) {
        let shared = shared::state();
        if !shared.is_replica() {
            wal::ensure_written(self.not_modified_since);
        }
        self.not_modified_since = self.not_modified_since.max(shared.read_floor());
    }

    /// Some of several pages are needed only later. If they were not kept, they would have to be fetched again.
    pub(super) fn admission(&self) -> Admission {
        match self.blocks.len() {
            1 => Admission::IfWorthKeeping,
            _ => Admission::Always,
        }
    }

    /// Splits the places in `blocks` where the chunk or its state changes.
    pub(super) fn by_chunk(&self) -> impl Iterator<Item = Range<usize>> {
        let chunk = |place: usize| (self.blocks[place] / BLOCKS_PER_CHUNK, self.seen[place]);
        split(0..self.blocks.len(), move |place| {
            chunk(place - 1) == chunk(place)
        })
    }

    /// Returns the runs of consecutive blocks among those at `places` that `is_chosen` accepts. Asks once for each block.
    pub(super) fn runs(
        &self,
        places: Range<usize>,
        is_chosen: impl Fn(usize) -> bool,
    ) -> impl Iterator<Item = Range<usize>> {
        let mut chosen = [false; MAX_BLOCKS_PER_REQUEST];
        places.clone().for_each(|place| chosen[place] = is_chosen(place));
        let continues = move |place: usize| {
            chosen[place - 1] == chosen[place] && self.blocks[place - 1] + 1 == self.blocks[place]
        };
        split(places, continues).filter(move |run| chosen[run.start])
    }
}

/// Splits `places` before each one that does not continue the previous one.
fn split(mut places: Range<usize>, continues: impl Fn(usize) -> bool) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let first = places.next()?;
        places.start = places
            .clone()
            .find(|place| !continues(*place))
            .unwrap_or(places.end);
        Some(first..places.start)
    })
}

#[cfg(test)]
mod tests {
    use types::{ForkNumber, RelFileNode};

    use super::*;

    #[test]
    fn blocks_in_any_order_are_installed_by_chunk_and_state_and_written_in_runs() {
        let mut wanted = Wanted::none(RelFork {
            rel: RelFileNode {
                spc: 1,
                db: 2,
                rel: 3,
            },
            fork: ForkNumber::Main,
        });
        for (block, state) in [
            (900, 0),
            (128, 0),
            (5, 0),
            (127, 0),
            (6, 0),
            (129, 1),
            (7, 0),
            (8, 0),
            (5, 1),
        ] {
            wanted.add(block, Lsn(block.into()), [0, state]);
        }
        wanted.keep_before(900);
        assert_eq!(wanted.blocks[..], [5, 6, 7, 8, 127, 128, 129]);
        assert_eq!(wanted.not_modified_since, Lsn(900));
        assert!(wanted.by_chunk().eq([0..5, 5..6, 6..7]));
        assert!(wanted.runs(0..5, |place| place != 1).eq([0..1, 2..4, 4..5]));
    }
}
