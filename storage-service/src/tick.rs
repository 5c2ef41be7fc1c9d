//! Common moments for periodic tasks.
//!
//! Waking a thread costs more than most of these tasks do. All intervals therefore count from one origin, so that tasks with
//! the same interval, or a multiple of it, share a wake-up.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the time until the next multiple of `interval`, which is at most `interval`.
pub fn until_next(interval: Duration) -> Duration {
    rest_of(interval, ORIGIN.elapsed())
}

/// Sleeps until the next multiple of `interval`.
pub async fn next(interval: Duration) {
    tokio::time::sleep(until_next(interval)).await;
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
}
