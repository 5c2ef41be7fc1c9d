//! The durations of the last syncs, from which background work learns that it slows commits down.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

/// Number of syncs to remember.
const KEPT: usize = 256;

/// The durations of the log's last syncs, the newest first.
#[derive(Debug, Default)]
pub struct RecentSyncs(Mutex<VecDeque<Duration>>);

impl RecentSyncs {
    pub(super) fn record(&self, duration: Duration) {
        let mut recent = self.0.lock();
        recent.truncate(KEPT - 1);
        recent.push_front(duration);
    }

    /// Returns the median of the last `count` syncs, as far as they are remembered, or `None` if there are none.
    pub fn median(&self, count: usize) -> Option<Duration> {
        let mut last: Vec<Duration> = self.0.lock().iter().take(count).copied().collect();
        last.sort_unstable();
        last.get(last.len() / 2).copied()
    }
}
