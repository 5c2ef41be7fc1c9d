//! When the quorum is so late that deferred segments get the log after all. No I/O, no clock.

use std::time::Duration;
use std::time::Instant;

use types::Lsn;

use super::AppendLimits;

/// The usual time is a moving average over about this many steps of the VDL.
const STEPS: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Hedge {
    appended: Lsn,
    /// Since when WAL has waited for the VDL to move.
    waiting_since: Option<Instant>,
    usual: Duration,
}

impl Hedge {
    pub fn on_appended(&mut self, end: Lsn, now: Instant) {
        self.appended = end;
        self.waiting_since.get_or_insert(now);
    }

    pub fn on_durable(&mut self, vdl: Lsn, limits: &AppendLimits, now: Instant) {
        if let Some(since) = self.waiting_since {
            let waited = now.saturating_duration_since(since).min(limits.deferral);
            self.usual = (self.usual * (STEPS - 1) + waited) / STEPS;
        }
        self.waiting_since = (vdl < self.appended).then_some(now);
    }

    /// Returns `None` if everything is durable.
    pub fn due_at(&self, limits: &AppendLimits) -> Option<Instant> {
        let patience = (2 * self.usual).min(limits.deferral).max(limits.least_hedge);
        Some(self.waiting_since? + patience)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: AppendLimits = AppendLimits::DEFAULT;

    /// Returns how long WAL may wait after many batches that took `latency`.
    fn patience_after(latency: Duration) -> Duration {
        let (mut hedge, now) = (Hedge::default(), Instant::now());
        for end in (1..200).map(Lsn) {
            hedge.on_appended(end, now);
            hedge.on_durable(end, &LIMITS, now + latency);
            assert_eq!(hedge.due_at(&LIMITS), None);
        }
        hedge.on_appended(Lsn(200), now);
        hedge.on_appended(Lsn(201), now + latency);
        hedge.due_at(&LIMITS).unwrap() - now
    }

    #[test]
    fn the_quorum_is_late_after_twice_its_usual_time_within_limits() {
        assert_eq!(patience_after(Duration::from_micros(500)), LIMITS.least_hedge);
        assert_eq!(patience_after(Duration::from_micros(4100)).as_millis(), 8);
        assert_eq!(patience_after(Duration::from_secs(1)), LIMITS.deferral);
    }
}
