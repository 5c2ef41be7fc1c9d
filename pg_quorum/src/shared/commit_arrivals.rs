//! Counts the commits that begin to wait for the quorum, so that the link worker can wait for some of them.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use crate::pg::futex;

#[derive(Debug)]
pub struct CommitArrivals {
    count: AtomicU32,
    /// The count at which to wake the worker.
    wanted: AtomicU32,
}

impl CommitArrivals {
    /// Returns the number of arrivals so far. It wraps around.
    pub fn count(&self) -> u32 {
        self.count.load(Ordering::SeqCst)
    }

    pub(super) fn add(&self) {
        if self.count.fetch_add(1, Ordering::SeqCst).wrapping_add(1) == self.wanted.load(Ordering::SeqCst) {
            futex::wake_all(&self.count);
        }
    }

    /// Sleeps until the count has reached `wanted`. Returns false if `until` comes first.
    pub fn wait_for(&self, wanted: u32, until: Instant) -> bool {
        self.wanted.store(wanted, Ordering::SeqCst);
        loop {
            let count = self.count();
            if count.wrapping_sub(wanted).cast_signed() >= 0 {
                return true;
            }
            let Some(left) = until.checked_duration_since(Instant::now()) else {
                return false;
            };
            futex::wait(&self.count, count, left);
        }
    }
}
