//! How many commits a small batch waits for while all processors are busy. No I/O, no clock.
//!
//! A batch of a few commits takes about as much processor time as one of a single commit.
//! While other sessions wait for a processor, they lose that time, so
//! fewer batches make commits faster on average. Half of the committing sessions are the aim: the others use the processors while these
//! wait for the quorum.

use std::time::{Duration, Instant};

use super::commit_delay::Expected;

/// With this many, a commit bears only a small share of its batch's cost.
const MOST_COMMITS: u32 = 8;
/// The longest wait: this many round trips, and at most this time.
const ROUND_TRIPS: u32 = 2;
const LONGEST: Duration = Duration::from_millis(3);

/// Each parameter `count` is a value of [`crate::shared::CommitArrivals::count`].
#[derive(Debug, Default)]
pub struct BatchSize {
    /// The most commits that have waited at the same time. It is halved whenever a batch waits in vain.
    sessions: u32,
    /// The count when the last batch left.
    shipped: u32,
    round_trip: Duration,
}

impl BatchSize {
    pub fn on_shipped(&mut self, count: u32) {
        self.shipped = count;
    }

    /// Notes that a batch has woken `sessions` after `latency`.
    pub fn on_released(&mut self, count: u32, sessions: u32, latency: Duration) {
        let waiting = sessions.saturating_add(count.wrapping_sub(self.shipped));
        self.sessions = self.sessions.max(waiting).min(2 * MOST_COMMITS);
        self.round_trip = latency;
    }

    /// Returns what the next batch should wait for, or `None` if it is large enough.
    pub fn expected(&self, count: u32, now: Instant) -> Option<Expected> {
        let size = self.sessions / 2;
        (size > count.wrapping_sub(self.shipped).max(1)).then(|| Expected {
            count: self.shipped.wrapping_add(size),
            until: now + (self.round_trip * ROUND_TRIPS).min(LONGEST),
        })
    }

    /// Notes that the commits have not come in time. Their sessions may have left, or wait for locks that the batch holds.
    pub fn on_missed(&mut self) {
        self.sessions /= 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the state after a batch that left at the count 0, and has woken `woken` sessions while `queued` more were waiting.
    fn after_a_batch(woken: u32, queued: u32) -> BatchSize {
        let mut size = BatchSize::default();
        size.on_released(queued, woken, MS);
        size
    }

    fn wanted(size: &BatchSize, count: u32) -> Option<u32> {
        Some(size.expected(count, Instant::now())?.count)
    }

    #[test]
    fn a_batch_waits_for_half_of_the_sessions_up_to_a_limit() {
        assert_eq!(wanted(&after_a_batch(7, 1), 1), Some(4));
        assert_eq!(wanted(&after_a_batch(7, 1), 4), None);
        assert_eq!(wanted(&after_a_batch(500, 1), 1), Some(MOST_COMMITS));
    }

    #[test]
    fn up_to_three_sessions_never_wait() {
        assert_eq!(wanted(&after_a_batch(3, 0), 0), None);
        assert_eq!(wanted(&after_a_batch(2, 1), 1), None);
        assert_eq!(wanted(&after_a_batch(3, 1), 1), Some(2));
    }

    #[test]
    fn the_last_session_of_a_crowd_waits_three_times_at_most() {
        let mut size = after_a_batch(500, 0);
        let mut misses = 0;
        for count in 1..100 {
            if wanted(&size, count).is_some() {
                size.on_missed();
                misses += 1;
            }
            size.on_shipped(count);
            size.on_released(count, 1, MS);
        }
        assert_eq!(misses, 3);
    }

    #[test]
    fn the_wait_is_limited_and_the_count_may_wrap_around() {
        let (mut size, now) = (after_a_batch(8, 0), Instant::now());
        size.on_shipped(u32::MAX);
        let until = now + ROUND_TRIPS * MS;
        assert_eq!(size.expected(0, now), Some(Expected { count: 3, until }));
        size.on_released(0, 1, 50 * MS);
        assert_eq!(size.expected(0, now).unwrap().until, now + LONGEST);
    }
}
