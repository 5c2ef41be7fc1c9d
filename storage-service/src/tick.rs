//! Common moments for periodic tasks.
//!
//! Waking a thread costs more than most of these tasks do. All intervals therefore count from one origin, so that tasks with
//! the same interval, or a multiple of it, share a wake-up. While the process is idle, they all run at a longer interval.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// How long after the last activity the process counts as idle.
pub const IDLE_AFTER: Duration = Duration::from_secs(10);
/// How often periodic tasks run then. Work that nothing has announced by [`note_activity`] is late by up to this much.
pub const IDLE_INTERVAL: Duration = Duration::from_secs(10);

static CLOCK: LazyLock<Clock> = LazyLock::new(|| Clock::new(IDLE_AFTER, IDLE_INTERVAL));

/// Notes that periodic tasks may have work, because a segment has changed or needs a repair. Ends their idle pauses.
pub fn note_activity() {
    CLOCK.note_activity();
}

/// Whether there has been no activity for [`IDLE_AFTER`].
pub fn is_idle() -> bool {
    CLOCK.is_idle()
}

/// Whether to close connections to peers. Peers probe those that are open, which in the long run costs more than connecting again.
pub fn should_disconnect() -> bool {
    CLOCK.quiet_for() >= IDLE_AFTER + IDLE_INTERVAL
}

/// Sleeps until the next multiple of `interval`. While the process is idle, sleeps until that of [`IDLE_INTERVAL`] instead.
pub async fn next(interval: Duration) {
    CLOCK.next(interval).await;
}

struct Clock {
    origin: Instant,
    idle_after: Duration,
    idle_interval: Duration,
    /// The time of the last activity, in milliseconds since `origin`.
    active_at_ms: AtomicU64,
    idleness_ended: Notify,
}

impl Clock {
    fn new(idle_after: Duration, idle_interval: Duration) -> Clock {
        Clock {
            origin: Instant::now(),
            idle_after,
            idle_interval,
            active_at_ms: AtomicU64::new(0),
            idleness_ended: Notify::new(),
        }
    }

    fn note_activity(&self) {
        let now_ms = self.origin.elapsed().as_millis() as u64;
        if self.time_since(self.active_at_ms.swap(now_ms, Ordering::SeqCst)) >= self.idle_after {
            self.idleness_ended.notify_waiters();
        }
    }

    fn is_idle(&self) -> bool {
        self.quiet_for() >= self.idle_after
    }

    fn quiet_for(&self) -> Duration {
        self.time_since(self.active_at_ms.load(Ordering::SeqCst))
    }

    fn time_since(&self, ms: u64) -> Duration {
        self.origin.elapsed().saturating_sub(Duration::from_millis(ms))
    }

    async fn next(&self, interval: Duration) {
        // This comes before the check, so that any later activity ends the wait.
        let idleness_ended = self.idleness_ended.notified();
        if self.is_idle() && interval < self.idle_interval {
            let pause = rest_of(self.idle_interval, self.origin.elapsed());
            if timeout(pause, idleness_ended).await.is_err() {
                return;
            }
        }
        sleep(rest_of(interval, self.origin.elapsed())).await;
    }
}

fn rest_of(interval: Duration, elapsed: Duration) -> Duration {
    let passed = elapsed.as_nanos().checked_rem(interval.as_nanos());
    interval - Duration::from_nanos_u128(passed.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn tasks_that_end_at_different_times_wake_together() {
        assert_eq!(rest_of(1000 * MS, 5003 * MS), 997 * MS);
        assert_eq!(rest_of(2000 * MS, 4020 * MS), 1980 * MS);
        assert_eq!(rest_of(1000 * MS, 6000 * MS), 1000 * MS);
        assert_eq!(rest_of(Duration::ZERO, MS), Duration::ZERO);
    }

    const HOUR: Duration = Duration::from_secs(3600);
    const PATIENCE: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn activity_ends_the_pause_of_an_idle_process() {
        let clock = Clock::new(Duration::ZERO, HOUR);
        let mut next = std::pin::pin!(clock.next(MS));
        assert!(timeout(50 * MS, &mut next).await.is_err());
        clock.note_activity();
        timeout(PATIENCE, next).await.unwrap();
    }

    #[tokio::test]
    async fn tasks_run_in_an_active_process_and_in_an_idle_one() {
        for clock in [Clock::new(HOUR, HOUR), Clock::new(Duration::ZERO, 20 * MS)] {
            timeout(PATIENCE, clock.next(MS)).await.unwrap();
        }
    }
}
