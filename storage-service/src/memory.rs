//! The memory budget of a process, and how its open segments share it.
//!
//! | part | use | when it is used up |
//! | --- | --- | --- |
//! | 1/8 | one cache for all page stores | the cache evicts |
//! | 1/8 | indexes | rounds begin sooner, and the writer is throttled |
//! | 1/16 | memtables | they are written out sooner |
//! | 1/16 | log that waits for the disk | connections wait |
//! | the rest | each segment's threads and buffers, rounds, the allocator's free pages | idle segments close, new volumes are refused |
//!
//! Nothing here fails an allocation, or keeps an existing segment closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Semaphore;

use crate::derived::store::SharedCache;

/// The budget that one busy segment needs, with its shares of the pools.
const SEGMENT_BYTES: usize = 16 << 20;
/// The budget for each operation that may hold a whole file of log in memory.
const BYTES_PER_PERMIT: usize = 512 << 20;
/// The smallest share of a pool, however many segments are open.
const MIN_SHARE_BYTES: usize = 512 << 10;

/// The memory budget. The nodes of a process share it.
#[derive(Debug)]
pub struct MemoryBudget {
    bytes: usize,
    pub(crate) cache: SharedCache,
    pub(crate) indexes: Arc<Pool>,
    pub(crate) memtables: Arc<Pool>,
    /// Has one claim for each open segment.
    pub(crate) log_queues: Arc<Pool>,
    /// Permits to recover a log. After a restart, the writers of all volumes ask at the same moment.
    pub(crate) recoveries: Semaphore,
    /// Permits to upload a WAL segment to the archive.
    pub(crate) uploads: Semaphore,
}

impl MemoryBudget {
    /// The smallest budget that covers the program and the recovery of one log.
    pub const MIN_BYTES: u64 = 256 << 20;

    pub fn new(bytes: usize) -> MemoryBudget {
        let permits = bytes.div_ceil(BYTES_PER_PERMIT).max(1);
        MemoryBudget {
            bytes,
            cache: SharedCache::new(bytes as u64 / 8),
            indexes: Pool::new(bytes / 8),
            memtables: Pool::new(bytes / 16),
            log_queues: Pool::new(bytes / 16),
            recoveries: Semaphore::new(permits),
            uploads: Semaphore::new(2 * permits),
        }
    }

    /// Returns the memory that one busy segment among idle ones gets for its index.
    pub(crate) fn largest_index_bytes(&self) -> usize {
        self.indexes.capacity / 2
    }

    /// Returns how many open segments the budget covers.
    pub fn max_segments(&self) -> usize {
        self.bytes / SEGMENT_BYTES
    }

    /// Whether the budget covers no further open segment.
    pub fn is_used_up(&self) -> bool {
        self.log_queues.claims() >= self.max_segments()
    }

    /// Whether more segments are open than it covers.
    pub fn is_overcommitted(&self) -> bool {
        self.log_queues.claims() > self.max_segments()
    }
}

/// The memory for one purpose.
#[derive(Debug)]
pub(crate) struct Pool {
    capacity: usize,
    used: AtomicUsize,
    claims: AtomicUsize,
}

impl Pool {
    fn new(capacity: usize) -> Arc<Pool> {
        Arc::new(Pool {
            capacity,
            used: AtomicUsize::new(0),
            claims: AtomicUsize::new(0),
        })
    }

    pub fn claim(self: &Arc<Pool>) -> Claim {
        self.claims.fetch_add(1, Ordering::Relaxed);
        Claim {
            pool: Arc::clone(self),
            used: AtomicUsize::new(0),
        }
    }

    fn claims(&self) -> usize {
        self.claims.load(Ordering::Relaxed)
    }
}

/// One segment's use of a pool, until it is dropped.
#[derive(Debug)]
pub(crate) struct Claim {
    pool: Arc<Pool>,
    used: AtomicUsize,
}

impl Claim {
    pub fn set_used(&self, bytes: usize) {
        // In this order, the sum never drops below zero, even if two threads report together.
        self.pool.used.fetch_add(bytes, Ordering::SeqCst);
        let before = self.used.swap(bytes, Ordering::SeqCst);
        self.pool.used.fetch_sub(before, Ordering::SeqCst);
    }

    /// Returns the bytes that the segment may use whatever the others do.
    pub fn equal_share(&self) -> usize {
        (self.pool.capacity / self.pool.claims()).max(MIN_SHARE_BYTES)
    }

    /// Returns the bytes that it may use now: as many as are still free, or its equal share. So one busy segment among idle ones gets half
    /// of the pool, and as the pool fills, the largest users are the first to be above their allowance.
    pub fn allowance(&self) -> usize {
        self.pool_free_bytes().max(self.equal_share())
    }

    pub fn pool_free_bytes(&self) -> usize {
        self.pool
            .capacity
            .saturating_sub(self.pool.used.load(Ordering::SeqCst))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.set_used(0);
        self.pool.claims.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_segment_borrows_from_idle_ones_but_never_takes_their_share() {
        let pool = Pool::new(100 << 20);
        let mut claims = Vec::from_iter((0..10).map(|_| pool.claim()));
        claims[0].set_used(50 << 20);
        assert_eq!(claims[0].allowance(), 50 << 20);
        claims[0].set_used(200 << 20);
        assert_eq!(claims[1].allowance(), 10 << 20);
        claims.remove(0);
        assert_eq!(claims[0].allowance(), 100 << 20);
    }
}
