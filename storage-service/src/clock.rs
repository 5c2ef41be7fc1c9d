//! Common moments for periodic tasks.
//!
//! Waking a thread costs more than most of these tasks do. All intervals therefore count from one origin, so that tasks with
//! the same interval, or a multiple of it, share a wake-up. While a segment is idle, its tasks all run at a longer interval.
//!
//! An active node shifts that origin by a random phase. Otherwise nodes that were started together would all sync their metadata at
//! the same moment, and no quorum would be free for commits.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

/// The same for all nodes of a process, because they share threads.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// What a node does without activity.
#[derive(Clone, Copy, Debug)]
pub struct IdleSettings {
    /// How long after the last activity the node counts as idle.
    pub after: Duration,
    /// How often periodic tasks run then. Work that nothing has announced by [`Clock::note_activity`] is late by up to this much.
    pub interval: Duration,
}

impl Default for IdleSettings {
    fn default() -> Self {
        IdleSettings {
            after: Duration::from_secs(10),
            interval: Duration::from_secs(10),
        }
    }
}

/// The clock of a node's or a segment's periodic tasks. Clones are the same clock.
#[derive(Clone, Debug)]
pub struct Clock {
    idle: IdleSettings,
    /// Less than a second.
    phase: Duration,
    activity: Arc<Activity>,
    /// In the clock of a segment, the activity of its node.
    of_node: Option<Arc<Activity>>,
}

#[derive(Debug, Default)]
struct Activity {
    /// The time of the last one, in milliseconds since [`ORIGIN`].
    last_ms: AtomicU64,
    idleness_ended: Notify,
}

impl Default for Clock {
    fn default() -> Self {
        Clock::new(IdleSettings::default())
    }
}

impl Clock {
    /// Returns a clock whose last activity is now.
    pub fn new(idle: IdleSettings) -> Clock {
        let clock = Clock {
            idle,
            phase: Duration::from_millis(u64::from(Uuid::new_v4().as_fields().0 % 1000)),
            activity: Arc::default(),
            of_node: None,
        };
        clock.note_activity();
        clock
    }

    /// Returns a clock with the same moments that is idle by itself. Its activity is also this one's.
    pub(crate) fn for_segment(&self) -> Clock {
        let clock = Clock {
            activity: Arc::default(),
            of_node: Some(Arc::clone(&self.activity)),
            ..*self
        };
        clock.note_activity();
        clock
    }

    pub fn idle_settings(&self) -> IdleSettings {
        self.idle
    }

    /// Notes that periodic tasks may have work, because a segment has changed or needs a repair. Ends their idle pauses.
    pub fn note_activity(&self) {
        let now_ms = ORIGIN.elapsed().as_millis() as u64;
        for activity in self.of_node.iter().chain([&self.activity]) {
            if time_since(activity.last_ms.swap(now_ms, Ordering::SeqCst)) >= self.idle.after {
                activity.idleness_ended.notify_waiters();
            }
        }
    }

    /// Whether there has been no activity for [`IdleSettings::after`].
    pub fn is_idle(&self) -> bool {
        self.quiet_for() >= self.idle.after
    }

    /// Whether to close connections to peers. Peers probe those that are open, which in the long run costs more than connecting again.
    pub fn should_disconnect(&self) -> bool {
        self.quiet_for() >= self.idle.after + self.idle.interval
    }

    /// Sleeps until the next multiple of `interval`, shifted by the node's phase. While the node is idle, sleeps until the next
    /// multiple of [`IdleSettings::interval`] instead.
    pub async fn tick(&self, interval: Duration) {
        // This comes before the check, so that any later activity ends the wait.
        let idleness_ended = self.activity.idleness_ended.notified();
        if self.is_idle() && interval < self.idle.interval {
            let pause = rest_of(self.idle.interval, ORIGIN.elapsed());
            if timeout(pause, idleness_ended).await.is_err() {
                return;
            }
        }
        sleep(self.active_pause(interval, ORIGIN.elapsed())).await;
    }

    fn active_pause(&self, interval: Duration, since_origin: Duration) -> Duration {
        rest_of(interval, since_origin + self.phase)
    }

    fn quiet_for(&self) -> Duration {
        time_since(self.activity.last_ms.load(Ordering::SeqCst))
    }
}

fn time_since(ms: u64) -> Duration {
    ORIGIN.elapsed().saturating_sub(Duration::from_millis(ms))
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

    fn clock(after: Duration, interval: Duration) -> Clock {
        Clock::new(IdleSettings { after, interval })
    }

    #[test]
    fn active_nodes_do_not_wake_together() {
        let pause = |clock: &Clock| clock.active_pause(1000 * MS, 5003 * MS);
        let first = Clock::default();
        assert_eq!(pause(&first.clone()), pause(&first));
        assert!((0..5).any(|_| pause(&Clock::default()) != pause(&first)));
    }

    #[tokio::test]
    async fn activity_ends_the_pause_of_an_idle_node() {
        let clock = clock(Duration::ZERO, HOUR);
        let mut next = std::pin::pin!(clock.tick(MS));
        assert!(timeout(50 * MS, &mut next).await.is_err());
        clock.note_activity();
        timeout(PATIENCE, next).await.unwrap();
    }

    #[tokio::test]
    async fn a_segments_activity_wakes_its_node_and_no_other_segment() {
        let node = clock(Duration::ZERO, HOUR);
        let (busy, idle) = (node.for_segment(), node.for_segment());
        let (mut of_node, mut of_idle) = (std::pin::pin!(node.tick(MS)), std::pin::pin!(idle.tick(MS)));
        assert!(timeout(MS, &mut of_node).await.is_err() && timeout(MS, &mut of_idle).await.is_err());
        busy.note_activity();
        timeout(PATIENCE, of_node).await.unwrap();
        assert!(timeout(50 * MS, of_idle).await.is_err());
    }

    #[tokio::test]
    async fn tasks_run_in_an_active_node_and_in_an_idle_one() {
        for clock in [clock(HOUR, HOUR), clock(Duration::ZERO, 20 * MS)] {
            timeout(PATIENCE, clock.tick(MS)).await.unwrap();
        }
    }
}
