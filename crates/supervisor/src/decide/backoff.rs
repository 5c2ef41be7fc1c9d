//! Delays between starts that fail.

use std::time::Duration;

use quorum::Monotonic;

const FIRST_DELAY: Duration = Duration::from_millis(500);
const MAX_DELAY: Duration = Duration::from_secs(60);
/// The longest delay while somebody waits.
const MAX_URGENT_DELAY: Duration = Duration::from_secs(5);
/// A compute that has run this long ends a series of failures.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub(super) struct Backoff {
    pub failures: u32,
    pub reason: Option<String>,
    failed_at: Monotonic,
}

impl Backoff {
    pub fn fail(&mut self, now: Monotonic, reason: String) {
        *self = Backoff {
            failures: self.failures.saturating_add(1),
            reason: Some(reason),
            failed_at: now,
        };
    }

    /// The first failure causes no delay.
    pub fn is_over(&self, now: Monotonic, is_urgent: bool) -> bool {
        let limit = if is_urgent { MAX_URGENT_DELAY } else { MAX_DELAY };
        self.failures.checked_sub(2).is_none_or(|doublings| {
            self.failed_at.until(now)
                >= FIRST_DELAY
                    .saturating_mul(2_u32.saturating_pow(doublings))
                    .min(limit)
        })
    }
}
