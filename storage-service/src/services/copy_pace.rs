//! The token bucket behind which a snapshot is sent, so that the copy does not slow commits down.
//!
//! The rate halves when the log's syncs take twice as long as before the copy and a millisecond more, and grows again when they do not.
//! Syncs do not show a full network or busy processors. So while there are commits, the copy also stays well below the most that it can reach.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::log::LogCounters;

/// Rates in bytes per second.
const FIRST_RATE: f64 = 256e6;
const LOWEST_RATE: f64 = 4e6;
const GROWTH: f64 = 1.25;
/// The delay of a sync that commits do not notice. On a fast disk, any other write at all doubles the time of a sync.
const HARMLESS_DELAY: Duration = Duration::from_millis(1);
/// How often to adjust the rate.
const INTERVAL: Duration = Duration::from_millis(100);
/// The bucket holds the tokens of this long. That makes up for a late timer, but not for a stall: commits would queue behind the burst.
const BURST: Duration = Duration::from_millis(5);
/// A copy that reaches less than this part of its rate is limited by something else.
const USED_UP: f64 = 0.8;
/// The part of the most that it can reach to which a copy then keeps, and for how many intervals.
const SHARE: f64 = 0.7;
const CEILING_INTERVALS: u32 = 50;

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
    /// Bytes taken since then.
    taken: usize,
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
            taken: 0,
        }
    }

    /// Takes the tokens for `bytes`. Returns how long to wait before sending them.
    pub fn take(&mut self, bytes: usize) -> Duration {
        let (now, rate) = (Instant::now(), self.rate.bytes_per_second);
        let filled = self.tokens + (now - self.filled_at).as_secs_f64() * rate;
        self.tokens = filled.min(BURST.as_secs_f64() * rate) - bytes as f64;
        self.filled_at = now;
        if now - self.adjusted_at >= INTERVAL {
            let syncs = self.log.syncs.load(Ordering::Relaxed);
            let median = self.log.recent_syncs.median((syncs - self.syncs) as usize);
            let reached = self.taken as f64 / (now - self.adjusted_at).as_secs_f64();
            self.rate.adjust(median, reached);
            (self.adjusted_at, self.syncs, self.taken) = (now, syncs, 0);
        }
        self.taken += bytes;
        Duration::from_secs_f64(self.tokens.min(0.0).abs() / self.rate.bytes_per_second)
    }
}

struct Rate {
    bytes_per_second: f64,
    highest: f64,
    /// The median of syncs that the copy does not disturb.
    usual_sync: Option<Duration>,
    /// The highest rate that an interval has reached since the last ceiling was set.
    best: f64,
    /// Whether the last interval fell short of its rate.
    fell_short: bool,
    ceiling: f64,
    /// The number of intervals for which the ceiling still holds.
    ceiling_left: u32,
}

impl Rate {
    fn new(highest: f64, usual_sync: Option<Duration>) -> Rate {
        Rate {
            bytes_per_second: FIRST_RATE.min(highest),
            highest,
            usual_sync,
            best: 0.0,
            fell_short: false,
            ceiling: highest,
            ceiling_left: 0,
        }
    }

    /// Takes the median of the last interval's syncs, if there were any, and the rate that the copy reached in it.
    fn adjust(&mut self, sync: Option<Duration>, reached: f64) {
        let falls_short = reached < USED_UP * self.bytes_per_second;
        self.best = self.best.max(reached);
        self.ceiling_left = sync.map_or(0, |_| self.ceiling_left.saturating_sub(1));
        if self.ceiling_left == 0 {
            self.ceiling = self.highest;
            // A single interval falls short whenever something stalls.
            if sync.is_some() && falls_short && self.fell_short {
                self.ceiling = (SHARE * self.best).max(LOWEST_RATE).min(self.highest);
                (self.ceiling_left, self.best) = (CEILING_INTERVALS, 0.0);
            }
        }
        self.fell_short = falls_short;

        self.usual_sync = self.usual_sync.or(sync);
        let is_slow = sync
            .zip(self.usual_sync)
            .is_some_and(|(sync, usual)| sync >= usual + usual.max(HARMLESS_DELAY));
        if is_slow && self.bytes_per_second <= LOWEST_RATE {
            // The copy is not the cause: the load has changed.
            self.usual_sync = sync;
        } else if is_slow {
            self.bytes_per_second = (self.bytes_per_second / 2.0).max(LOWEST_RATE);
        } else if !falls_short {
            // Halving a rate that is far above the reached one would have no effect.
            self.bytes_per_second *= GROWTH;
        }
        self.bytes_per_second = self.bytes_per_second.min(self.ceiling);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rate in MB/s after intervals with these medians. Syncs took 10 ms before.
    fn rate_after(syncs_ms: &[u64]) -> u64 {
        let mut rate = Rate::new(360e6, Some(Duration::from_millis(10)));
        for sync in syncs_ms {
            rate.adjust(Some(Duration::from_millis(*sync)), rate.bytes_per_second);
        }
        (rate.bytes_per_second / 1e6) as u64
    }

    #[test]
    fn the_rate_halves_when_syncs_take_twice_as_long_and_grows_again() {
        assert_eq!(rate_after(&[19]), 320);
        assert_eq!(rate_after(&[19, 19]), 360);
        assert_eq!(rate_after(&[20, 20]), 64);
        assert_eq!(rate_after(&[20, 20, 10]), 80);
    }

    #[test]
    fn a_fast_disk_may_take_a_millisecond_longer() {
        let mut rate = Rate::new(FIRST_RATE, Some(Duration::from_micros(200)));
        rate.adjust(Some(Duration::from_micros(1100)), FIRST_RATE);
        assert_eq!(rate.bytes_per_second, FIRST_RATE);
        rate.adjust(Some(Duration::from_micros(1200)), FIRST_RATE);
        assert_eq!(rate.bytes_per_second, FIRST_RATE / 2.0);
    }

    #[test]
    fn syncs_that_are_slow_without_the_copy_do_not_starve_it() {
        assert_eq!(rate_after(&[50; 6]), 4);
        assert_eq!(rate_after(&[50; 30]), 360);
    }

    /// Returns what a copy reaches in intervals in which the machines can carry this much, both in MB/s.
    fn reached(sync: Option<Duration>, capacities: &[u64]) -> Vec<u64> {
        let mut rate = Rate::new(4e9, sync);
        let interval = |capacity: &u64| {
            let reached = rate.bytes_per_second.min(*capacity as f64 * 1e6);
            rate.adjust(sync, reached);
            (reached / 1e6).round() as u64
        };
        capacities.iter().map(interval).collect()
    }

    const USUAL_SYNC: Option<Duration> = Some(Duration::from_millis(1));

    #[test]
    fn beside_commits_a_copy_leaves_room_nearly_all_the_time() {
        let rates = reached(USUAL_SYNC, &[300; 1000]);
        assert!(
            rates.iter().filter(|&&rate| rate == 210).count() > 880,
            "{rates:?}"
        );
        assert!(rates[10..].iter().all(|&rate| rate >= 210), "{rates:?}");
    }

    #[test]
    fn without_commits_a_copy_takes_all_that_there_is() {
        assert_eq!(reached(None, &[300; 100])[10..], [300; 90]);
    }

    #[test]
    fn a_copy_finds_out_that_there_is_more_room() {
        let rates = reached(
            USUAL_SYNC,
            &[[100; 20], [1000; 20], [1000; 20], [1000; 20]].concat(),
        );
        assert_eq!((rates[19], rates[79]), (70, 700), "{rates:?}");
    }

    #[test]
    fn a_short_stall_sets_no_ceiling() {
        assert_eq!(reached(USUAL_SYNC, &[600, 1, 600, 600]), [256, 1, 320, 400]);
    }
}
