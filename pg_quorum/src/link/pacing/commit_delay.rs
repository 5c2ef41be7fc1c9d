//! How long a small batch waits for more commits, like PostgreSQL's `commit_delay`. No I/O, no clock.
//!
//! A batch of a few commits takes about as much processor time as one of a single commit. It waits once at most:
//!
//! - If round trips are long and the sessions are prompt ([`super::promptness`]), it waits for all of them, because one that misses the
//!   batch would lose a round trip.
//! - While all processors are busy, the other sessions lose that time, so fewer batches make commits faster on average. The batch
//!   waits until three quarters of the sessions wait, for the quorum or for a lock. The others use the processors meanwhile.
//! - If a processor is free, or the batch has those commits already, it waits for the sessions that have just been woken. Sessions
//!   that commit in quick succession would otherwise fall into two groups, each of which waits for the other's round trip.
//!
//! A batch with an urgent commit ([`super::urgency`]) does not wait, except in the first case.

use std::time::{Duration, Instant};

/// More sessions count as this many. Each commit then bears only a small share of its batch's cost.
const MOST_SESSIONS: u32 = 16;
/// Round trips count as long once this many in a row have taken at least this time. On a busy machine, single ones often do.
const LONG_IN_A_ROW: u32 = 32;
const LONG_ROUND_TRIP: Duration = Duration::from_millis(1);
/// The longest wait for most or all of the sessions: this many round trips, and at most this time.
const ROUND_TRIPS_FOR_MOST: u32 = 2;
const LONGEST_FOR_MOST: Duration = Duration::from_millis(3);
/// The longest wait for the woken sessions. It is also never longer than the round trip that it is meant to save.
const LONGEST_FOR_WOKEN: Duration = Duration::from_millis(1);
/// A wait earns one credit if the sessions arrive, and costs this many if they do not.
const COST_OF_MISS: u32 = 2;
const MOST_CREDITS: u32 = 32;
/// How many batches skip a kind of wait when its credits are used up.
const PAUSE_BATCHES: u32 = 32;

/// The end of a delay, whichever comes first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expected {
    pub count: u32,
    pub until: Instant,
}

/// Pauses a kind of wait that is often in vain.
#[derive(Debug, Default)]
struct Credits {
    left: u32,
    pause: u32,
}

impl Credits {
    fn is_paused(&self) -> bool {
        self.pause > 0
    }

    fn on_batch(&mut self) {
        self.pause = self.pause.saturating_sub(1);
    }

    fn on_waited(&mut self, have_arrived: bool) {
        self.left = match have_arrived {
            true => (self.left + 1).min(MOST_CREDITS),
            false => self.left.saturating_sub(COST_OF_MISS),
        };
        if self.left == 0 {
            self.pause = PAUSE_BATCHES;
        }
    }
}

/// Each `count` in this module is a value of [`crate::shared::CommitArrivals::count`].
#[derive(Debug, Default)]
pub struct CommitDelay {
    /// The most sessions that have waited at the same time, halved whenever a batch has waited for most of them in vain.
    sessions: u32,
    /// The count when the last batch left.
    shipped: u32,
    round_trip: Duration,
    /// How many round trips have been long since the last short one.
    long_round_trips: u32,
    /// When the sessions that were woken last will have committed again.
    woken: Option<Expected>,
    credits_for_woken: Credits,
    credits_for_all: Credits,
}

impl CommitDelay {
    pub fn on_shipped(&mut self, count: u32) {
        self.shipped = count;
    }

    /// Notes that a batch has woken `sessions` after `latency`.
    pub fn on_released(&mut self, count: u32, sessions: u32, latency: Duration, now: Instant) {
        // Sessions that all change the same row commit one at a time, and only lose by a delay.
        if sessions > 1 {
            let waiting = sessions.saturating_add(count.wrapping_sub(self.shipped));
            self.sessions = self.sessions.max(waiting).min(MOST_SESSIONS);
        }
        self.round_trip = latency;
        self.long_round_trips = match latency >= LONG_ROUND_TRIP {
            true => self.long_round_trips.saturating_add(1),
            false => 0,
        };
        self.credits_for_woken.on_batch();
        self.credits_for_all.on_batch();
        self.woken = (!self.credits_for_woken.is_paused()).then(|| Expected {
            count: count.wrapping_add(sessions),
            until: now + latency.min(LONGEST_FOR_WOKEN),
        });
    }

    /// Calls `wait` if the next batch should wait for all sessions, which must be prompt. Returns false if it should not, and
    /// [`Self::delay`] then decides.
    pub fn delay_for_all(&mut self, count: u32, now: Instant, wait: impl FnOnce(Expected) -> bool) -> bool {
        // More sessions may have been woken than `sessions` counts.
        let all = match self.woken.filter(|woken| now < woken.until) {
            Some(woken) if self.sessions == MOST_SESSIONS => {
                woken.count.wrapping_sub(self.shipped).max(MOST_SESSIONS)
            }
            _ => self.sessions,
        };
        let should_wait = self.long_round_trips >= LONG_IN_A_ROW
            && !self.credits_for_all.is_paused()
            && all > count.wrapping_sub(self.shipped).max(1);
        if should_wait {
            self.woken = None;
            let have_arrived = self.wait_for_sessions(all, now, wait);
            self.credits_for_all.on_waited(have_arrived);
        }
        should_wait
    }

    /// Calls `wait` if the next batch should wait. That returns whether the sessions have arrived in time. `is_busy` takes a system
    /// call, and is asked only if its answer matters.
    pub fn delay(
        &mut self,
        count: u32,
        now: Instant,
        is_busy: impl FnOnce() -> bool,
        wait: impl FnOnce(Expected) -> bool,
    ) {
        let woken = self.woken.take().filter(|woken| now < woken.until);
        let most = self.sessions * 3 / 4;
        if most > count.wrapping_sub(self.shipped).max(1) && is_busy() {
            self.wait_for_sessions(most, now, wait);
        } else if let Some(woken) = woken {
            self.credits_for_woken.on_waited(wait(woken));
        }
    }

    /// Waits until `sessions` have arrived since the last batch. Returns whether they have.
    fn wait_for_sessions(
        &mut self,
        sessions: u32,
        now: Instant,
        wait: impl FnOnce(Expected) -> bool,
    ) -> bool {
        let have_arrived = wait(Expected {
            count: self.shipped.wrapping_add(sessions),
            until: now + (self.round_trip * ROUND_TRIPS_FOR_MOST).min(LONGEST_FOR_MOST),
        });
        if !have_arrived {
            // They may have left.
            self.sessions /= 2;
        }
        have_arrived
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const BUSY: bool = true;
    const IDLE: bool = false;

    /// Returns what the next batch waits for, in vain unless `have_arrived`.
    fn next(
        delay: &mut CommitDelay,
        count: u32,
        now: Instant,
        is_busy: bool,
        have_arrived: bool,
    ) -> Option<Expected> {
        let mut waited = None;
        let wait = |expected| {
            waited = Some(expected);
            have_arrived
        };
        delay.delay(count, now, || is_busy, wait);
        waited
    }

    /// Returns the count that a batch waits for. The last one left at the count 0, and has woken `woken` sessions `since` ago, while
    /// `queued` more were waiting.
    fn wanted(woken: u32, queued: u32, since: Duration, is_busy: bool) -> Option<u32> {
        let (mut delay, now) = (CommitDelay::default(), Instant::now());
        delay.on_released(queued, woken, MS, now);
        Some(next(&mut delay, queued, now + since, is_busy, true)?.count)
    }

    #[test]
    fn on_busy_processors_a_batch_waits_for_most_of_the_sessions_up_to_a_limit() {
        assert_eq!(wanted(7, 1, Duration::ZERO, BUSY), Some(6));
        assert_eq!(wanted(3, 1, MS, BUSY), Some(3));
        assert_eq!(wanted(2, 6, MS, BUSY), None);
        assert_eq!(wanted(500, 1, MS, BUSY), Some(12));
    }

    /// Returns the counts that 320 batches wait for, each after one that has woken `sessions`, while two more were waiting.
    fn waits_for_all(sessions: u32, latency: impl Fn(u32) -> Duration, have_arrived: bool) -> Vec<u32> {
        let (mut delay, now) = (CommitDelay::default(), Instant::now());
        let mut counts = Vec::new();
        for batch in 0..320 {
            delay.on_released(2, sessions, latency(batch), now);
            delay.delay_for_all(2, now, |expected| {
                counts.push(expected.count);
                have_arrived
            });
        }
        counts
    }

    #[test]
    fn a_batch_waits_for_all_sessions_only_if_no_recent_round_trip_was_short() {
        assert_eq!(waits_for_all(6, |_| 2 * MS, true), [8; 289]);
        let now_and_then_short = |batch| if batch % 20 == 0 { MS / 2 } else { 2 * MS };
        assert!(waits_for_all(6, now_and_then_short, true).is_empty());
    }

    #[test]
    fn a_wait_for_all_sessions_does_not_split_a_crowd() {
        assert_eq!(waits_for_all(62, |_| 2 * MS, true)[0], 64);
    }

    #[test]
    fn few_batches_wait_for_all_sessions_if_these_do_not_come() {
        assert_eq!(waits_for_all(6, |_| 5 * MS, false).len(), 10);
    }

    #[test]
    fn sessions_that_commit_one_at_a_time_are_not_delayed() {
        let (mut delay, now) = (CommitDelay::default(), Instant::now());
        delay.on_released(7, 1, MS, now);
        delay.on_shipped(7);
        assert_eq!(next(&mut delay, 8, now + MS, BUSY, true), None);
    }

    #[test]
    fn on_idle_processors_a_batch_waits_only_for_sessions_that_were_just_woken() {
        assert_eq!(wanted(7, 1, Duration::ZERO, IDLE), Some(8));
        assert_eq!(wanted(7, 1, MS, IDLE), None);
    }

    #[test]
    fn up_to_two_sessions_do_not_ask_for_the_processors() {
        for (woken, queued) in [(1, 0), (2, 0), (1, 1)] {
            let (mut delay, now) = (CommitDelay::default(), Instant::now());
            delay.on_released(queued, woken, MS, now);
            delay.delay(
                queued,
                now,
                || panic!("asked with {woken} and {queued}"),
                |_| true,
            );
        }
    }

    #[test]
    fn the_last_session_of_a_crowd_waits_three_times_at_most() {
        let (mut delay, now) = (CommitDelay::default(), Instant::now());
        delay.on_released(0, 500, MS, now);
        let is_delayed = |count: &u32| {
            let waited = next(&mut delay, *count, now + MS, BUSY, false);
            delay.on_shipped(*count);
            delay.on_released(*count, 1, MS, now);
            waited.is_some()
        };
        assert_eq!((1..100).filter(is_delayed).count(), 3);
    }

    #[test]
    fn batches_wait_only_for_woken_sessions_that_usually_come_back() {
        let delays = |have_arrived: fn(u32) -> bool| {
            let (mut delay, now) = (CommitDelay::default(), Instant::now());
            let is_delayed = |batch: &u32| {
                delay.on_released(0, 1, MS, now);
                next(&mut delay, 0, now, IDLE, have_arrived(*batch)).is_some()
            };
            (0..320).filter(is_delayed).count()
        };
        assert_eq!(delays(|batch| batch % 10 != 9), 320);
        assert_eq!(delays(|_| false), 10);
    }

    #[test]
    fn the_wait_is_limited_and_the_count_may_wrap_around() {
        let now = Instant::now();
        let after = |latency, is_busy| {
            let mut delay = CommitDelay::default();
            delay.on_shipped(u32::MAX);
            delay.on_released(u32::MAX, 8, latency, now);
            next(&mut delay, 0, now, is_busy, true).map(|expected| (expected.count, expected.until - now))
        };
        assert_eq!(after(MS / 4, BUSY), Some((5, MS / 2)));
        assert_eq!(after(50 * MS, BUSY), Some((5, LONGEST_FOR_MOST)));
        assert_eq!(after(MS / 4, IDLE), Some((7, MS / 4)));
        assert_eq!(after(50 * MS, IDLE), Some((7, LONGEST_FOR_WOKEN)));
    }
}
