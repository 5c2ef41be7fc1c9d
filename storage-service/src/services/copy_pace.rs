//! The token bucket behind which a snapshot is sent, so that the copy does not slow commits down.
//!
//! The rate halves when the log's syncs take twice as long as before the copy and a millisecond more, and grows again when they do not.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::log::LogCounters;

/// Rates in bytes per second.
const FIRST_RATE: f64 = 128e6;
const LOWEST_RATE: f64 = 4e6;
const GROWTH: f64 = 1.25;
/// The delay of a sync that commits do not notice. On a fast disk, any other write at all doubles the time of a sync.
const HARMLESS_DELAY: Duration = Duration::from_millis(1);
/// How often to adjust the rate. The bucket holds the tokens of this long.
const INTERVAL: Duration = Duration::from_millis(100);

/// The pace of one copy.
pub(super) struct CopyPace<'a> {
    log: &'a LogCounters,
    rate: Rate,
    /// Bytes that could be sent at `filled_at`. Negative while the sender has to wait.
    tokens: f64,
    filled_at: Instant,
    adjusted_at: Instant,
    /// The log's number of syncs at `adjusted_at`.
    syncs: u64,
}

impl CopyPace<'_> {
    pub fn new(log: &LogCounters, max_bytes_per_second: u64) -> CopyPace<'_> {
        CopyPace {
            log,
            rate: Rate::new(
                max_bytes_per_second.max(1) as f64,
                log.recent_syncs.median(usize::MAX),
            ),
            tokens: 0.0,
            filled_at: Instant::now(),
            adjusted_at: Instant::now(),
            syncs: log.syncs.load(Ordering::Relaxed),
        }
    }

    /// Takes the tokens for `bytes`. Returns how long to wait before sending them.
    pub fn take(&mut self, bytes: usize) -> Duration {
        let (now, rate) = (Instant::now(), self.rate.bytes_per_second);
        let filled = self.tokens + (now - self.filled_at).as_secs_f64() * rate;
        self.tokens = filled.min(INTERVAL.as_secs_f64() * rate) - bytes as f64;
        self.filled_at = now;
        if now - self.adjusted_at >= INTERVAL {
            let syncs = self.log.syncs.load(Ordering::Relaxed);
            let median = self.log.recent_syncs.median((syncs - self.syncs) as usize);
            self.rate.adjust(median, self.tokens < 0.0);
            (self.adjusted_at, self.syncs) = (now, syncs);
        }
        Duration::from_secs_f64(self.tokens.min(0.0).abs() / self.rate.bytes_per_second)
    }
}

struct Rate {
    bytes_per_second: f64,
    highest: f64,
    /// The median of syncs that the copy does not disturb.
    usual_sync: Option<Duration>,
}

impl Rate {
    fn new(highest: f64, usual_sync: Option<Duration>) -> Rate {
        Rate {
            bytes_per_second: FIRST_RATE.min(highest),
            highest,
            usual_sync,
        }
    }

    /// Takes the median of the last interval's syncs. A rate that is not used up does not grow, since halving it would
    /// have no effect.
    fn adjust(&mut self, sync: Option<Duration>, is_used_up: bool) {
        self.usual_sync = self.usual_sync.or(sync);
        let is_slow = sync
            .zip(self.usual_sync)
            .is_some_and(|(sync, usual)| sync >= usual + usual.max(HARMLESS_DELAY));
        if is_slow && self.bytes_per_second <= LOWEST_RATE {
            // The copy is not the cause: the load has changed.
            self.usual_sync = sync;
        } else if is_slow {
            self.bytes_per_second = (self.bytes_per_second / 2.0).max(LOWEST_RATE);
        } else if is_used_up {
            self.bytes_per_second = (self.bytes_per_second * GROWTH).min(self.highest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rate in MB/s after intervals with these medians. Syncs took 10 ms before.
    fn rate_after(syncs_ms: &[u64]) -> u64 {
        let mut rate = Rate::new(180e6, Some(Duration::from_millis(10)));
        for sync in syncs_ms {
            rate.adjust(Some(Duration::from_millis(*sync)), true);
        }
        (rate.bytes_per_second / 1e6) as u64
    }

    #[test]
    fn the_rate_halves_when_syncs_take_twice_as_long_and_grows_again() {
        assert_eq!(rate_after(&[19]), 160);
        assert_eq!(rate_after(&[19, 19]), 180);
        assert_eq!(rate_after(&[20, 20]), 32);
        assert_eq!(rate_after(&[20, 20, 10]), 40);
    }

    #[test]
    fn a_fast_disk_may_take_a_millisecond_longer() {
        let mut rate = Rate::new(FIRST_RATE, Some(Duration::from_micros(200)));
        rate.adjust(Some(Duration::from_micros(1100)), true);
        assert_eq!(rate.bytes_per_second, FIRST_RATE);
        rate.adjust(Some(Duration::from_micros(1200)), true);
        assert_eq!(rate.bytes_per_second, FIRST_RATE / 2.0);
    }

    #[test]
    fn syncs_that_are_slow_without_the_copy_do_not_starve_it() {
        assert_eq!(rate_after(&[50; 6]), 4);
        assert_eq!(rate_after(&[50; 30]), 180);
    }
}
