//! Holds that belong to an asynchronous read, not to a process.
//!
//! Such a hold may last for any time: with `io_uring`, nothing completes the reads of an idle cursor. So no process ever waits
//! for it. It only keeps the chunk from being dropped, which is enough:
//!
//! - an install writes absent blocks, and the read's blocks are present;
//! - the server does not write a block while it reads it into its buffer;
//! - it truncates or removes a file only after it has dropped the buffers, for which it waits until their reads are complete.
#![allow(dead_code)] // not every version of PostgreSQL reads asynchronously

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::{ChunkHold, ChunkTable, chunk_key};
use crate::cache::{ChunkEntry, ChunkKey, Stamp};
use crate::os::clock::Tick;

/// A read's hold, while the read is being started or completed. Dropping it ends the hold.
pub struct IoHold(&'static ChunkEntry);

impl ChunkHold {
    /// Turns this hold into one for a read of `blocks`. Returns `None` if the process must read them itself: they are not all
    /// present in this chunk, or an earlier read has found a wrong page.
    pub fn into_io_hold(self, mut blocks: Range<u32>, now: Tick) -> Option<IoHold> {
        let entry = self.entry();
        let is_present = blocks.end <= self.key().end_block() && blocks.all(|block| self.is_present(block));
        if !is_present || entry.is_suspect.swap(false, Ordering::AcqRel) {
            return None;
        }
        self.touch(now);
        entry.io_holds.fetch_add(1, Ordering::AcqRel);
        Some(IoHold(entry))
    }
}

impl ChunkTable {
    /// Takes the hold of a completed read, in any process. Does not wait for other holds.
    pub fn take_io_hold(&self, key: ChunkKey) -> Option<IoHold> {
        let entry = self.entry(self.find(chunk_key(key))?);
        entry.has_io_hold().then(|| IoHold(entry))
    }
}

impl IoHold {
    /// Leaves the hold to the read, which has been started.
    pub fn hand_over(self) {
        std::mem::forget(self);
    }

    /// Counts the pages from block `first` on, up to the first one that is not the page that was written there.
    pub fn count_as_written(&self, first: u32, stamps: impl Iterator<Item = Stamp>) -> usize {
        let mut count = 0;
        for (block, stamp) in (first..).zip(stamps) {
            if !self.0.stamps.fits(block, stamp) {
                self.0.is_suspect.store(true, Ordering::Release);
                break;
            }
            count += 1;
        }
        count
    }
}

impl Drop for IoHold {
    fn drop(&mut self) {
        self.0.io_holds.fetch_sub(1, Ordering::AcqRel);
    }
}
