//! By how much commits beside a bulk load are later than without it. No I/O, no clock.

use std::time::{Duration, Instant};

/// A commit is late by what it waits beyond both of these: a multiple of the fastest round trip, and of the usual wait.
const TIMES_FASTEST: u32 = 2;
const TIMES_USUAL: f64 = 1.05;
/// A wait counts for at most this multiple of the usual one. Stalls and the start of a load would otherwise raise the usual wait.
const MOST_TIMES_USUAL: u32 = 4;
/// How much lateness earlier, faster commits can make up for. Some commits are slow without any load.
const MOST_CREDIT: Duration = Duration::from_millis(20);
/// The most lateness that counts, so that a slow period is soon forgotten.
pub const MOST_LATENESS: Duration = Duration::from_millis(50);
/// How long it takes for lateness to count half.
const HALF_LIFE: Duration = Duration::from_millis(500);
/// The usual wait is a moving average over about this many samples.
const SAMPLES: u32 = 4096;
/// How long after its last piece a load counts as running.
const LOAD_LASTS: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Lateness {
    /// The mean wait while no load is running.
    usual: Duration,
    /// The samples in that mean.
    samples: u32,
    /// By how much the last commits have stayed below the limit.
    credit: Duration,
    /// By how much they had exceeded it, as of `noted_at`. Zero if there is credit.
    excess: Duration,
    noted_at: Instant,
    pieces: u64,
    loaded_until: Option<Instant>,
}

impl Lateness {
    pub fn new(now: Instant) -> Lateness {
        Lateness {
            usual: Duration::ZERO,
            samples: 0,
            credit: Duration::ZERO,
            excess: Duration::ZERO,
            noted_at: now,
            pieces: 0,
            loaded_until: None,
        }
    }

    /// Notes the mean wait of commits that have ended together. `pieces` counts those of all loads so far.
    pub fn note(&mut self, wait: Duration, fastest: Duration, pieces: u64, now: Instant) {
        if std::mem::replace(&mut self.pieces, pieces) != pieces {
            self.loaded_until = Some(now + LOAD_LASTS);
        }
        let wait = wait.min(self.usual.max(fastest) * MOST_TIMES_USUAL);
        if self.loaded_until < Some(now) {
            self.samples = SAMPLES.min(self.samples + 1);
            self.usual = (self.usual * (self.samples - 1) + wait) / self.samples;
        }
        let allowed = self.credit + self.usual.mul_f64(TIMES_USUAL).max(fastest * TIMES_FASTEST);
        let waited = self.recent(now) + wait;
        self.credit = allowed.saturating_sub(waited).min(MOST_CREDIT);
        self.excess = waited.saturating_sub(allowed).min(MOST_LATENESS);
        self.noted_at = now;
    }

    /// Returns the sum of the lateness of recent commits. Those that end together count once.
    pub fn recent(&self, now: Instant) -> Duration {
        let age = now.saturating_duration_since(self.noted_at);
        self.excess.mul_f64((-age.div_duration_f64(HALF_LIFE)).exp2())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the lateness at `age` after commits with these waits in milliseconds. The fastest round trip takes one.
    fn after(waits_ms: &[u32], is_loaded: bool, age: Duration) -> Duration {
        let now = Instant::now();
        let mut lateness = Lateness::new(now);
        for wait in waits_ms {
            lateness.note(*wait * MS, MS, is_loaded.into(), now);
        }
        lateness.recent(now + age)
    }

    #[test]
    fn commits_that_are_slow_without_a_load_do_not_hold_it_back() {
        assert_eq!(after(&[4; 9], false, Duration::ZERO), Duration::ZERO);
        assert_eq!(after(&[4; 9], true, Duration::ZERO), 18 * MS);
    }

    #[test]
    fn fast_commits_make_up_for_a_slow_one_within_a_limit() {
        let beside_a_load = |waits_ms: &[u32]| after(waits_ms, true, Duration::ZERO);
        assert_eq!(beside_a_load(&[1, 4]), MS);
        assert_eq!(beside_a_load(&[4, 1]), MS);
        assert_eq!(beside_a_load(&[1, 1, 4]), Duration::ZERO);
        assert_eq!(beside_a_load(&[&[1; 1000][..], &[4; 11]].concat()), 2 * MS);
    }

    #[test]
    fn one_stall_counts_little() {
        assert_eq!(after(&[60_000], true, Duration::ZERO), 2 * MS);
    }

    #[test]
    fn lateness_is_forgotten_even_if_nobody_commits_afterwards() {
        assert_eq!(after(&[4; 1000], true, HALF_LIFE), MOST_LATENESS / 2);
        assert_eq!(after(&[4; 1000], true, 10_000 * HALF_LIFE), Duration::ZERO);
    }
}
