//! Decides which durable commits a writer may acknowledge under a [bound on loss](super::LossBound).
//!
//! ```text
//!              confirmed                     acknowledged          VDL
//!  ────────────────┴───────────────────────────────┴────────────────┴────▶ LSN
//!   on the follower  durable from t to before t + T   these commits wait
//! ```
//! T is the bound, and t is the time at which the oldest log that the follower lacks became durable. No timer takes part: only the
//! follower's progress, or another bound, releases a commit that waits.
//!
//! A writer does not know when the log before its start became durable, so it acknowledges nothing until the follower has that log.
//! A bound that is set while the writer runs counts from that moment.

use std::collections::VecDeque;

use types::Lsn;

use super::{BoundReport, LossBound, SavedBound};
use crate::Monotonic;

/// The number of spans into which to divide the bound's time. Commits may begin to wait one span early.
const SPANS_PER_BOUND: u32 = 64;
/// The most spans to keep. The last one then grows, which can only make commits wait longer.
const MAX_SPANS: usize = 1024;

/// Log that has become durable between two moments. It begins at the end of the previous span.
#[derive(Clone, Copy, Debug)]
struct Span {
    end: Lsn,
    first_at: Monotonic,
    last_at: Monotonic,
}

/// The state of one writer, across the renewals of its epoch.
#[derive(Clone, Debug)]
pub struct LossGate {
    saved: SavedBound,
    /// The log up to here has become durable at an unknown time.
    start: Lsn,
    vdl: Lsn,
    confirmed: Lsn,
    /// The durable log that the follower lacks, oldest first. Empty without a bound.
    spans: VecDeque<Span>,
    acknowledged: Lsn,
}

impl LossGate {
    /// Returns the gate of a writer whose own log begins at `start`.
    pub fn new(start: Lsn) -> LossGate {
        LossGate {
            saved: SavedBound::default(),
            start,
            vdl: Lsn::INVALID,
            confirmed: Lsn::INVALID,
            spans: VecDeque::new(),
            acknowledged: Lsn::INVALID,
        }
    }

    /// Processes a segment's report. It must come before the VDL that the same reply completes: every write quorum has a segment
    /// with the bound, so the gate then knows the bound before its first VDL.
    pub fn on_report(&mut self, report: BoundReport, now: Monotonic) {
        let follower = |saved: SavedBound| saved.bound.map(|bound| bound.follower);
        if report.saved > self.saved {
            if follower(report.saved) != follower(self.saved) {
                self.confirmed = Lsn::INVALID;
                self.spans.clear();
                if report.saved.bound.is_some() && self.vdl.is_valid() {
                    self.start = Lsn::INVALID;
                    self.push_span(now);
                }
            }
            self.saved = report.saved;
        }
        if follower(report.saved) == follower(self.saved) {
            self.confirmed = self.confirmed.max(report.confirmed);
        }
        self.advance();
    }

    /// Notes that the log is durable up to `vdl`. `now` is called only under a bound.
    pub fn on_durable(&mut self, vdl: Lsn, now: impl FnOnce() -> Monotonic) {
        if vdl <= self.vdl {
            return;
        }
        self.vdl = vdl;
        if let Some(bound) = self.saved.bound {
            let (now, is_full) = (now(), self.spans.len() >= MAX_SPANS);
            match self.spans.back_mut() {
                Some(last) if is_full || last.first_at.until(now) <= bound.max_loss / SPANS_PER_BOUND => {
                    (last.end, last.last_at) = (vdl, now);
                }
                _ => self.push_span(now),
            }
        }
        self.advance();
    }

    /// Returns the end of the commits that may be acknowledged. It never decreases, and never exceeds the VDL.
    pub fn acknowledged(&self) -> Lsn {
        self.acknowledged
    }

    pub fn bound(&self) -> Option<LossBound> {
        self.saved.bound
    }

    fn push_span(&mut self, now: Monotonic) {
        self.spans.push_back(Span {
            end: self.vdl,
            first_at: now,
            last_at: now,
        });
    }

    fn advance(&mut self) {
        let obsolete = self.spans.partition_point(|span| span.end <= self.confirmed);
        self.spans.drain(..obsolete);
        let allowed = match (self.saved.bound, self.spans.front()) {
            (None, _) => self.vdl,
            (Some(bound), Some(oldest)) if self.confirmed >= self.start => {
                let deadline = oldest.first_at.after(bound.max_loss);
                let in_time = self.spans.partition_point(|span| span.last_at < deadline);
                in_time
                    .checked_sub(1)
                    .map_or(self.confirmed, |last| self.spans[last].end)
            }
            (Some(_), _) => self.confirmed,
        };
        self.acknowledged = self.acknowledged.max(allowed.min(self.vdl));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use types::VolumeId;
    use uuid::Uuid;

    use super::*;

    const START: u64 = 100;

    fn at(second: u64) -> Monotonic {
        Monotonic(Duration::from_secs(second))
    }

    fn report(number: u64, follower: u128, seconds: Option<u64>, confirmed: u64) -> BoundReport {
        let bound = seconds.map(|seconds| LossBound {
            follower: VolumeId(Uuid::from_u128(follower)),
            max_loss: Duration::from_secs(seconds),
        });
        BoundReport {
            saved: SavedBound { number, bound },
            confirmed: Lsn(confirmed),
        }
    }

    /// Returns the gate of a new writer.
    fn bounded(seconds: u64, confirmed: u64) -> LossGate {
        let mut gate = LossGate::new(Lsn(START));
        gate.on_report(report(1, 1, Some(seconds), confirmed), at(0));
        gate.on_durable(Lsn(START), || at(0));
        gate
    }

    fn commit(gate: &mut LossGate, end: u64, second: u64) -> u64 {
        gate.on_durable(Lsn(end), || at(second));
        gate.acknowledged().0
    }

    fn tell(gate: &mut LossGate, report: BoundReport, second: u64) -> u64 {
        gate.on_report(report, at(second));
        gate.acknowledged().0
    }

    #[test]
    fn without_a_bound_all_that_is_durable_is_acknowledged() {
        let mut gate = LossGate::new(Lsn(START));
        assert_eq!(commit(&mut gate, 200, 1000), 200);
        assert!(gate.spans.is_empty());
    }

    #[test]
    fn with_zero_only_what_the_follower_has_is_acknowledged() {
        let mut gate = bounded(0, START);
        assert_eq!(commit(&mut gate, 200, 0), START);
        assert_eq!(tell(&mut gate, report(1, 1, Some(0), 150), 0), 150);
        assert_eq!(tell(&mut gate, report(1, 1, Some(0), 900), 0), 200);
    }

    #[test]
    fn commits_wait_from_the_bound_after_the_oldest_that_the_follower_lacks() {
        let mut gate = bounded(5, START);
        assert_eq!(commit(&mut gate, 110, 1000), 110, "idle time does not count");
        assert_eq!(commit(&mut gate, 120, 1004), 120);
        assert_eq!(commit(&mut gate, 130, 1005), 120);
        assert_eq!(commit(&mut gate, 140, 1009), 120);
        assert_eq!(tell(&mut gate, report(1, 1, Some(5), 105), 2000), 120);
        assert_eq!(tell(&mut gate, report(1, 1, Some(5), 110), 2000), 130);
        assert_eq!(tell(&mut gate, report(1, 1, Some(5), 120), 2000), 140);
    }

    #[test]
    fn restarts_do_not_widen_the_bound() {
        let mut gate = bounded(5, START - 10);
        assert_eq!(commit(&mut gate, 110, 0), START - 10);
        assert_eq!(tell(&mut gate, report(1, 1, Some(5), START - 1), 1), START - 1);
        assert_eq!(tell(&mut gate, report(2, 1, Some(60), START - 1), 1), START - 1);
        assert_eq!(tell(&mut gate, report(2, 1, Some(60), START), 1), 110);
    }

    #[test]
    fn a_bound_that_is_set_later_counts_from_then() {
        let mut gate = LossGate::new(Lsn(START));
        commit(&mut gate, 200, 0);
        assert_eq!(tell(&mut gate, report(1, 1, Some(5), 0), 50), 200);
        assert_eq!(commit(&mut gate, 210, 54), 210);
        assert_eq!(commit(&mut gate, 220, 55), 210);
    }

    #[test]
    fn lifting_releases_commits_and_an_outdated_segment_does_not_undo_it() {
        let mut gate = bounded(0, START);
        commit(&mut gate, 200, 0);
        assert_eq!(tell(&mut gate, report(2, 1, None, 0), 1), 200);
        tell(&mut gate, report(1, 1, Some(0), START), 1);
        assert_eq!(commit(&mut gate, 300, 2), 300);
    }

    #[test]
    fn the_progress_of_another_follower_does_not_count() {
        let mut gate = bounded(0, 900);
        tell(&mut gate, report(2, 2, Some(0), START), 0);
        commit(&mut gate, 200, 1);
        assert_eq!(tell(&mut gate, report(1, 1, Some(0), 900), 1), START);
    }

    #[test]
    fn a_long_outage_takes_bounded_memory_and_keeps_the_bound() {
        let mut gate = bounded(5, START);
        for second in 1..10_000 {
            commit(&mut gate, START + second, second);
        }
        assert_eq!(gate.spans.len(), MAX_SPANS);
        for confirmed in START..START + 10_000 {
            let acknowledged = tell(&mut gate, report(1, 1, Some(5), confirmed), 10_000);
            assert!((confirmed..=confirmed + 5).contains(&acknowledged));
        }
    }
}
