//! By how much commits beside a bulk load are later than without it. No I/O, no clock.

use std::time::{Duration, Instant};

/// A batch is late by what it takes beyond both of these: a multiple of the fastest one, and of the usual one.
const TIMES_FASTEST: u32 = 2;
const TIMES_USUAL: f64 = 1.5;
/// The usual latency is a moving average over about this many batches.
const BATCHES: u32 = 4096;
/// How long after its last piece a load counts as running.
const LOAD_LASTS: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct Lateness {
    /// The mean latency while no load is running.
    usual: Duration,
    /// The batches in that mean.
    samples: u32,
    pieces: u64,
    loaded_until: Option<Instant>,
}

impl Lateness {
    /// Notes a batch with commits, and returns its lateness. `pieces` counts what all loads have written.
    pub fn of(&mut self, latency: Duration, fastest: Duration, pieces: u64, now: Instant) -> Duration {
        if std::mem::replace(&mut self.pieces, pieces) != pieces {
            self.loaded_until = Some(now + LOAD_LASTS);
        }
        if self.loaded_until < Some(now) {
            self.samples = BATCHES.min(self.samples + 1);
            self.usual = (self.usual * (self.samples - 1) + latency) / self.samples;
        }
        latency.saturating_sub(self.usual.mul_f64(TIMES_USUAL).max(fastest * TIMES_FASTEST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the lateness of a slow batch after a few such batches.
    fn after_slow_batches(is_loaded: bool) -> Duration {
        let (mut lateness, now) = (Lateness::default(), Instant::now());
        (1..10).fold(Duration::ZERO, |_, batch| {
            lateness.of(5 * MS, MS, batch * u64::from(is_loaded), now)
        })
    }

    #[test]
    fn commits_that_are_slow_without_a_load_do_not_hold_it_back() {
        assert_eq!(after_slow_batches(false), Duration::ZERO);
        assert_eq!(after_slow_batches(true), 3 * MS);
    }
}
