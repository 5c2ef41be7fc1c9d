//! An operator's order to replace a member, on its way to the writer. It is kept in memory only.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use types::SegmentId;

/// How long to keep an order. A writer that comes later must not act on one that the operator has given up.
const LIFETIME: Duration = Duration::from_secs(5);

/// The last order: a member, the address of the node for its replacement, and when it arrived.
#[derive(Default)]
pub struct Orders(Mutex<Option<(SegmentId, String, Instant)>>);

impl Orders {
    pub fn leave(&self, member: SegmentId, address: String) {
        *self.0.lock() = Some((member, address, Instant::now()));
    }

    pub fn take(&self) -> Option<(SegmentId, String)> {
        let (member, address, arrived) = self.0.lock().take()?;
        (arrived.elapsed() < LIFETIME).then_some((member, address))
    }
}
