//! By how much commits beside a bulk load are later than without it. No I/O, no clock.

use std::time::{Duration, Instant};

/// A commit is late by what it waits beyond both of these: a multiple of the fastest round trip, and of the usual wait.
const TIMES_FASTEST: u32 = 2;
const TIMES_USUAL: f64 = 1.1;
/// How much lateness earlier, faster commits can make up for. Some commits are slow without any load.
const MOST_CREDIT: Duration = Duration::from_millis(20);
/// The usual wait is a moving average over about this many samples.
const SAMPLES: u32 = 4096;
/// How long after its last piece a load counts as running.
const LOAD_LASTS: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct Lateness {
    /// The mean wait while no load is running.
    usual: Duration,
    /// The samples in that mean.
    samples: u32,
    /// By how much the last commits have stayed below the limit.
    credit: Duration,
    pieces: u64,
    loaded_until: Option<Instant>,
}

impl Lateness {
    /// Notes the mean wait of commits that have ended together, and returns their lateness. `pieces` counts what all loads have written.
    pub fn of(&mut self, wait: Duration, fastest: Duration, pieces: u64, now: Instant) -> Duration {
        if std::mem::replace(&mut self.pieces, pieces) != pieces {
            self.loaded_until = Some(now + LOAD_LASTS);
        }
        if self.loaded_until < Some(now) {
            self.samples = SAMPLES.min(self.samples + 1);
            self.usual = (self.usual * (self.samples - 1) + wait) / self.samples;
        }
        let limit = self.credit + self.usual.mul_f64(TIMES_USUAL).max(fastest * TIMES_FASTEST);
        self.credit = limit.saturating_sub(wait).min(MOST_CREDIT);
        wait.saturating_sub(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the lateness of a slow commit after a few such commits.
    fn after_slow_commits(is_loaded: bool) -> Duration {
        let (mut lateness, now) = (Lateness::default(), Instant::now());
        (1..10).fold(Duration::ZERO, |_, commit| {
            lateness.of(5 * MS, MS, commit * u64::from(is_loaded), now)
        })
    }

    #[test]
    fn commits_that_are_slow_without_a_load_do_not_hold_it_back() {
        assert_eq!(after_slow_commits(false), Duration::ZERO);
        assert_eq!(after_slow_commits(true), 3 * MS);
    }

    #[test]
    fn fast_commits_make_up_for_a_slow_one_within_a_limit() {
        let after_fast_commits = |commits: u64, wait| {
            let (mut lateness, now) = (Lateness::default(), Instant::now());
            (0..commits).for_each(|_| assert!(lateness.of(MS, MS, 1, now).is_zero()));
            lateness.of(wait, MS, 1, now)
        };
        assert_eq!(after_fast_commits(2, 5 * MS), MS);
        assert_eq!(after_fast_commits(3, 5 * MS), Duration::ZERO);
        assert_eq!(after_fast_commits(1000, MOST_CREDIT + 5 * MS), 3 * MS);
    }
}
