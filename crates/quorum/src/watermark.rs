//! Watermarks: how much of the log the writer knows to be durable.
//!
//! ```text
//!  PGMRPL <= VDL <=           max SCL
//! ───┴────────┴────────────────────┴──────────────────────────▶ LSN
//!    oldest   newest commit        some segment has
//!    read     that may be          every record below
//!    point    acknowledged
//! ```
//!
//! Invariants:
//! * A segment's SCL counts only in a report whose promised and started epochs are the writer's.
//! * The VDL never decreases.

use std::collections::BTreeMap;

use types::{Epoch, Lsn, SegmentId};

use crate::QuorumSet;

/// A segment's report about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentReport {
    /// Every record that ends at or below this is durable there. It is always the end of a record.
    pub scl: Lsn,
    pub promised: Epoch,
    pub started: Epoch,
}

/// The watermarks of one epoch's writer.
#[derive(Clone, Debug)]
pub struct Watermarks {
    epoch: Epoch,
    quorum: QuorumSet,
    scl: BTreeMap<SegmentId, Lsn>,
    vdl: Lsn,
    pgmrpl: Lsn,
}

impl Watermarks {
    /// Returns the watermarks before anything is known to be durable under `epoch`. The epoch's start becomes the VDL
    /// when a write quorum reports that it has reached it.
    pub fn new(epoch: Epoch, quorum: QuorumSet) -> Watermarks {
        Watermarks {
            epoch,
            quorum,
            scl: BTreeMap::new(),
            vdl: Lsn::INVALID,
            pgmrpl: Lsn::INVALID,
        }
    }

    /// Processes a segment's report. Returns the new VDL if the report advanced it.
    ///
    /// A report has no effect if it is under another epoch, from a segment that is not a member, or older than a known
    /// one.
    pub fn report(&mut self, segment: SegmentId, report: SegmentReport) -> Option<Lsn> {
        let counts = report.promised == self.epoch && report.started == self.epoch;
        if !counts || !self.quorum.contains(segment) {
            return None;
        }
        let known = self.scl.entry(segment).or_default();
        if report.scl <= *known {
            return None;
        }
        *known = report.scl;
        self.advance()
    }

    /// Counts under `quorum` from now on. Returns the new VDL if that advanced it. The VDL stays even if a new set does not
    /// hold it yet.
    pub fn set_quorum(&mut self, quorum: QuorumSet) -> Option<Lsn> {
        self.quorum = quorum;
        self.advance()
    }

    pub fn quorum(&self) -> &QuorumSet {
        &self.quorum
    }

    fn advance(&mut self) -> Option<Lsn> {
        let scl = &self.scl;
        let complete = self
            .quorum
            .write_complete(|member| scl.get(&member).copied().unwrap_or_default());
        let before = self.vdl;
        self.vdl = self.vdl.max(complete);
        self.check_order();
        (self.vdl > before).then_some(self.vdl)
    }

    /// Advances the PGMRPL to the oldest read point in use. It never exceeds the VDL and never decreases.
    pub fn set_pgmrpl(&mut self, oldest_read_point: Lsn) {
        self.pgmrpl = self.pgmrpl.max(oldest_read_point.min(self.vdl));
        self.check_order();
    }

    /// Stops the process if the watermarks are out of order, rather than acknowledging what is not durable.
    ///
    /// # Panics
    /// Unless `PGMRPL <= VDL <= max SCL`.
    pub fn check_order(&self) {
        let highest_scl = self.scl.values().copied().max().unwrap_or_default();
        assert!(
            self.pgmrpl <= self.vdl && self.vdl <= highest_scl,
            "watermarks out of order: PGMRPL {} <= VDL {} <= max SCL {highest_scl}",
            self.pgmrpl,
            self.vdl,
        );
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the highest SCL that `segment` reported under this epoch, or [`Lsn::INVALID`] if there is none.
    pub fn scl(&self, segment: SegmentId) -> Lsn {
        self.scl.get(&segment).copied().unwrap_or_default()
    }

    pub fn vdl(&self) -> Lsn {
        self.vdl
    }

    pub fn pgmrpl(&self) -> Lsn {
        self.pgmrpl
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    const MINE: Epoch = Epoch {
        number: 7,
        writer: Uuid::from_u128(7),
    };

    fn segment(index: u128) -> SegmentId {
        SegmentId(Uuid::from_u128(index))
    }

    fn watermarks() -> Watermarks {
        Watermarks::new(MINE, QuorumSet::new((0..6).map(segment)))
    }

    fn at(scl: u64) -> SegmentReport {
        SegmentReport {
            scl: Lsn(scl),
            promised: MINE,
            started: MINE,
        }
    }

    #[test]
    fn the_fourth_segment_makes_it_durable() {
        let mut marks = watermarks();
        assert_eq!(marks.report(segment(0), at(100)), None);
        assert_eq!(marks.report(segment(3), at(90)), None);
        assert_eq!(marks.report(segment(4), at(80)), None);
        assert_eq!(marks.report(segment(5), at(70)), Some(Lsn(70)));
        assert_eq!(marks.report(segment(5), at(95)), Some(Lsn(80)));
    }

    #[test]
    fn a_segment_that_promised_to_another_writer_does_not_count() {
        let mut marks = watermarks();
        let other = Epoch {
            number: 7,
            writer: Uuid::from_u128(8),
        };
        for index in 0..6 {
            let fenced = SegmentReport {
                promised: other,
                ..at(100)
            };
            let not_started = SegmentReport {
                started: Epoch::NONE,
                ..at(100)
            };
            assert_eq!(marks.report(segment(index), fenced), None);
            assert_eq!(marks.report(segment(index), not_started), None);
        }
        assert_eq!(marks.vdl(), Lsn::INVALID);
    }

    #[test]
    fn the_vdl_stays_when_a_set_is_added() {
        let mut marks = watermarks();
        for index in 0..4 {
            marks.report(segment(index), at(100));
        }
        let joint = QuorumSet::joint([0..6, 1..7].map(|set| set.map(segment).collect()));
        assert_eq!(marks.set_quorum(joint), None);
        for index in 0..4 {
            assert_eq!(marks.report(segment(index), at(200)), None);
        }
        assert_eq!(marks.vdl(), Lsn(100));
        assert_eq!(marks.report(segment(6), at(150)), Some(Lsn(150)));
    }

    #[test]
    fn strangers_and_late_reports_change_nothing() {
        let mut marks = watermarks();
        for index in 0..4 {
            marks.report(segment(index), at(100));
        }
        for stranger in 10..20 {
            assert_eq!(marks.report(segment(stranger), at(500)), None);
            assert_eq!(marks.scl(segment(stranger)), Lsn::INVALID);
        }
        assert_eq!(marks.report(segment(0), at(50)), None);
        assert_eq!((marks.scl(segment(0)), marks.vdl()), (Lsn(100), Lsn(100)));
    }

    #[test]
    fn the_read_point_stays_at_or_below_the_vdl_and_never_falls() {
        let mut marks = watermarks();
        marks.set_pgmrpl(Lsn(40));
        assert_eq!(marks.pgmrpl(), Lsn::INVALID);
        for index in 0..4 {
            marks.report(segment(index), at(100));
        }
        marks.set_pgmrpl(Lsn(120));
        assert_eq!(marks.pgmrpl(), Lsn(100));
        marks.set_pgmrpl(Lsn(60));
        assert_eq!(marks.pgmrpl(), Lsn(100));
    }
}
