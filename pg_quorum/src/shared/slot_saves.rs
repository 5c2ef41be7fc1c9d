//! The state of the processes that save replication slots on the nodes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Numbers the saves of one attach (`quorum::slots::SlotsVersion`).
#[derive(Debug)]
#[repr(C)]
pub struct SlotSaves {
    attempts: AtomicU64,
    is_given_up: AtomicBool,
}

impl SlotSaves {
    /// The numbers of the saves before the server runs.
    pub const IMPORT: u64 = 1;
    pub const ATTACH: u64 = 2;

    /// Returns a number above those of all earlier attempts.
    pub fn next_number(&self) -> u64 {
        SlotSaves::ATTACH + 1 + self.attempts.fetch_add(1, Ordering::SeqCst)
    }

    /// Whether a shutdown has waited long enough for one save. It waits for no other.
    pub fn is_given_up(&self) -> bool {
        self.is_given_up.load(Ordering::Acquire)
    }

    pub fn give_up(&self) {
        self.is_given_up.store(true, Ordering::Release);
    }
}
