//! An operator's orders on their way to the writer. They are kept in memory only.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proto::v1::SplitOrder;
use types::SegmentId;

/// How long to keep an order. A writer that comes later must not act on one that the operator has given up.
const LIFETIME: Duration = Duration::from_secs(5);

/// The last order of each kind.
#[derive(Default)]
pub struct Orders {
    /// A member, and the address of the node for its replacement.
    replacement: LastOrder<(SegmentId, String)>,
    split: LastOrder<SplitOrder>,
}

/// An order, and when it arrived.
type LastOrder<T> = Mutex<Option<(T, Instant)>>;

impl Orders {
    pub fn leave(&self, member: SegmentId, address: String) {
        *self.replacement.lock() = Some(((member, address), Instant::now()));
    }

    pub fn take(&self) -> Option<(SegmentId, String)> {
        take(&self.replacement)
    }

    pub fn leave_split(&self, order: SplitOrder) {
        *self.split.lock() = Some((order, Instant::now()));
    }

    pub fn take_split(&self) -> Option<SplitOrder> {
        take(&self.split)
    }
}

fn take<T>(last: &LastOrder<T>) -> Option<T> {
    let (order, arrived) = last.lock().take()?;
    (arrived.elapsed() < LIFETIME).then_some(order)
}
