//! Time as an input.

use std::time::Duration;

/// A reading of a process's monotonic clock. Only leases and succession depend on it; no rule for the log does.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Monotonic(pub Duration);

impl Monotonic {
    /// Returns the reading that is `later` after this one.
    #[must_use]
    pub fn after(self, later: Duration) -> Monotonic {
        Monotonic(self.0.saturating_add(later))
    }

    /// Returns the time from this reading to `end`, or zero if `end` has passed.
    pub fn until(self, end: Monotonic) -> Duration {
        end.0.saturating_sub(self.0)
    }
}
