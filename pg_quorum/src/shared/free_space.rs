//! The worker that logs free space maps, and the sessions that wait for it.

use std::sync::atomic::{AtomicU64, Ordering};

use types::Lsn;

use crate::pg::process::worker::WorkerLatch;

/// The worker's state in shared memory. All zeros is its initial state.
#[derive(Debug)]
pub struct FreeSpaceWorker {
    pub latch: WorkerLatch,
    /// The number of the last request.
    requested: AtomicU64,
    /// The number of the last request that a finished round has served.
    served: AtomicU64,
    logged_end: AtomicU64,
}

impl FreeSpaceWorker {
    /// Requests a round that begins after this call. Returns the request's number, or `None` if there is no worker.
    pub fn request_round(&self) -> Option<u64> {
        let request = self.requested.fetch_add(1, Ordering::AcqRel) + 1;
        self.latch.wake().then_some(request)
    }

    pub fn is_served(&self, request: u64) -> bool {
        self.served.load(Ordering::Acquire) >= request
    }

    /// Whether there is a request that no round has served.
    pub fn has_request(&self) -> bool {
        !self.is_served(self.requested.load(Ordering::Acquire))
    }

    /// Returns the last request that a round serves if it begins now. Called by the worker.
    pub fn begin_round(&self) -> u64 {
        self.requested.load(Ordering::Acquire)
    }

    pub fn end_round(&self, last_request: u64) {
        self.served.store(last_request, Ordering::Release);
    }

    /// Returns the end of the last page's record that was logged, or a later position.
    pub fn logged_end(&self) -> Lsn {
        Lsn(self.logged_end.load(Ordering::Acquire))
    }

    pub fn set_logged_end(&self, end: Lsn) {
        self.logged_end.store(end.0, Ordering::Release);
    }
}
