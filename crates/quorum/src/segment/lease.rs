//! Leases, which determine how long an owner counts as alive.
//!
//! A lease keeps a second compute from taking the volume of a live one by mistake, and its end tells replicas that
//! the writer is gone. No commit depends on it: epochs alone keep two writers apart, whatever the clocks do.
//!
//! An epoch begins with the node's length, which gives a server time to start. A running writer sets its own.

use std::time::Duration;

use crate::Monotonic;

/// The lease of the owner to whom a segment's epoch is promised.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    initial_length: Duration,
    length: Duration,
    end: Monotonic,
    is_returned: bool,
}

impl Lease {
    /// Returns a lease that has expired.
    pub fn new(length: Duration) -> Lease {
        Lease {
            initial_length: length,
            length,
            end: Monotonic::default(),
            is_returned: false,
        }
    }

    /// Renews the lease, because the owner has shown that it is alive.
    pub fn renew(&mut self, now: Monotonic) {
        self.end = self.end.max(now.after(self.length));
        self.is_returned = false;
    }

    /// Renews the lease with the length that its owner requests, even if it then ends sooner.
    pub fn set_length(&mut self, length: Duration, now: Monotonic) {
        self.length = length;
        self.end = now.after(length);
        self.is_returned = false;
    }

    /// Goes back to the node's length for the renewals of a new epoch.
    pub fn reset_length(&mut self) {
        self.length = self.initial_length;
    }

    /// Ends the lease, because the owner says that it is about to stop.
    pub fn end(&mut self, now: Monotonic) {
        self.end = self.end.min(now);
        self.is_returned = true;
    }

    /// Whether the owner has ended the lease, and has not renewed it since.
    pub fn is_returned(&self) -> bool {
        self.is_returned
    }

    /// Returns how long the lease lasts even if the node restarts, and forgets the owner's length.
    pub fn guaranteed(&self, now: Monotonic) -> Duration {
        self.remaining(now).min(self.initial_length)
    }

    /// Returns how long the owner still counts as alive.
    pub fn remaining(&self, now: Monotonic) -> Duration {
        now.until(self.end)
    }
}
