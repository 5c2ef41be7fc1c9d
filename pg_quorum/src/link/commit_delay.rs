//! How long a small batch waits for the sessions that have just been woken. No I/O, no clock.
//!
//! Sessions that commit in quick succession fall into two groups, each of which waits for the other's round trip before its own.
//! A short delay, like PostgreSQL's `commit_delay`, makes them one group again, with half the messages. It is given up while the
//! sessions do not come back in time.

use std::time::{Duration, Instant};

/// The longest delay. It is also never longer than the round trip that it is meant to save.
const LONGEST: Duration = Duration::from_millis(1);
/// A delay earns one credit if the commits arrive, and costs this many if they do not.
const COST_OF_MISS: u32 = 2;
const MOST_CREDITS: u32 = 32;
/// How many batches leave without a delay when the credits are used up.
const PAUSE_BATCHES: u32 = 32;

/// The end of a delay, whichever comes first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expected {
    /// A value of [`crate::shared::CommitArrivals::count`].
    pub count: u32,
    pub until: Instant,
}

#[derive(Debug, Default)]
pub struct CommitDelay {
    expected: Option<Expected>,
    credits: u32,
    pause: u32,
}

impl CommitDelay {
    /// Notes that a batch has woken `sessions` after `latency`, when `count` commits had ever arrived.
    pub fn on_released(&mut self, count: u32, sessions: u32, latency: Duration, now: Instant) {
        self.pause = self.pause.saturating_sub(1);
        self.expected = (self.pause == 0).then(|| Expected {
            count: count.wrapping_add(sessions),
            until: now + latency.min(LONGEST),
        });
    }

    /// Returns what the next batch should wait for.
    pub fn take(&mut self, now: Instant) -> Option<Expected> {
        self.expected.take().filter(|expected| now < expected.until)
    }

    pub fn on_waited(&mut self, have_arrived: bool) {
        self.credits = match have_arrived {
            true => (self.credits + 1).min(MOST_CREDITS),
            false => self.credits.saturating_sub(COST_OF_MISS),
        };
        if self.credits == 0 {
            self.pause = PAUSE_BATCHES;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 320 batches are delayed.
    fn delays(have_arrived: impl Fn(u32) -> bool) -> usize {
        let (mut delay, now) = (CommitDelay::default(), Instant::now());
        let is_delayed = |batch: &u32| {
            delay.on_released(0, 1, LONGEST, now);
            delay
                .take(now)
                .inspect(|_| delay.on_waited(have_arrived(*batch)))
                .is_some()
        };
        (0..320).filter(is_delayed).count()
    }

    #[test]
    fn batches_wait_only_for_sessions_that_usually_come_back() {
        assert_eq!(delays(|batch| batch % 10 != 9), 320);
        assert_eq!(delays(|_| false), 10);
    }

    #[test]
    fn a_delay_is_shorter_than_the_round_trip_and_the_limit() {
        let (mut delay, now) = (CommitDelay::default(), Instant::now());
        delay.on_released(u32::MAX, 2, 50 * LONGEST, now);
        assert_eq!(
            delay.take(now),
            Some(Expected {
                count: 1,
                until: now + LONGEST
            })
        );
        delay.on_released(0, 2, LONGEST / 4, now);
        assert_eq!(delay.take(now + LONGEST / 4), None);
    }
}
