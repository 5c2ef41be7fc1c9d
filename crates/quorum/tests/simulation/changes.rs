//! Takeovers that meet unfinished changes of the membership or absent members, step by step.

use std::time::Duration;

use quorum::catch_up::PeerReport;
use quorum::segment::{Command, LogOffer};
use quorum::writer::heal::joint_membership;
use quorum::writer::{Takeover, Verdict};
use quorum::{Monotonic, Refusal};
use types::{Lsn, Membership};
use uuid::Uuid;

use crate::log::{Appended, Frame, Record};
use crate::segment::Segment;
use crate::volume::{
    BASE, MEMBERS, assigned_segment, attempt, heartbeat, imported_segment, member, segment_id,
};

const NOW: Monotonic = Monotonic(Duration::ZERO);

/// Segments are named by letters. A to F are the first members.
struct Volume {
    segments: Vec<Segment>,
    last_number: u64,
}

fn named(letters: &str) -> impl Iterator<Item = usize> {
    letters.bytes().map(|letter| usize::from(letter - b'A'))
}

impl Volume {
    /// Returns a volume, and the epoch that all six have started.
    fn held() -> (Volume, Takeover) {
        let mut volume = Volume {
            segments: (0..MEMBERS).map(imported_segment).collect(),
            last_number: 1,
        };
        let first = volume.segments[0].membership().clone();
        let holder = volume.take(&first, "ABCDEF");
        (volume, holder)
    }

    fn attempt(&mut self, membership: &Membership) -> Takeover {
        let attempt = attempt(self.last_number as usize, membership.clone());
        self.last_number += 1;
        Takeover::new(attempt, self.last_number - 1, Uuid::from_u128(1))
    }

    fn take(&mut self, membership: &Membership, on: &str) -> Takeover {
        let mut takeover = self.attempt(membership);
        self.choose(&mut takeover, on);
        assert_eq!(self.start(&mut takeover, on), Verdict::Held);
        takeover
    }

    fn promise(&mut self, takeover: &mut Takeover, on: &str) -> Verdict {
        for index in named(on) {
            let request = takeover.promise_request(segment_id(index));
            match self.segments[index].expect(|machine| machine.promise(request, NOW)) {
                Some(Command::AnswerPromise(granted)) => takeover.on_promise(segment_id(index), Ok(*granted)),
                other => panic!("a promise is answered with {other:?}"),
            }
        }
        takeover.promise_verdict().expect("the promises agree")
    }

    fn choose(&mut self, takeover: &mut Takeover, on: &str) {
        match self.promise(takeover, on) {
            Verdict::Chosen(log) => takeover.start_with_log(&log).expect("the epoch is new"),
            other => panic!("no log is chosen: {other:?}"),
        }
    }

    fn start(&mut self, takeover: &mut Takeover, on: &str) -> Verdict {
        for index in named(on) {
            let segment = &mut self.segments[index];
            segment.expect(|machine| machine.start(takeover.start_request(segment_id(index)), NOW));
            takeover.on_start(segment_id(index), Ok(segment.machine.start_progress()));
        }
        takeover.start_verdict()
    }

    /// Writes the first record, and returns its end.
    fn write(&mut self, holder: &Takeover, on: &str) -> Lsn {
        let record = Record {
            start: BASE.lsn,
            end: BASE.lsn + 8,
            write: 0,
        };
        for index in named(on) {
            let segment = &mut self.segments[index];
            let frame = Frame {
                epoch: holder.epoch(),
                vdl: BASE.lsn,
                records: vec![record],
            };
            assert_eq!(segment.log.append(frame), Appended::Queued);
            segment.sync();
        }
        record.end
    }

    /// Proposes that the next letter replaces F. The proposal reaches only some segments, which then restart.
    fn begin_change(&mut self, holder: &Takeover, on: &str) -> Membership {
        let new = self.segments.len();
        self.segments
            .push(assigned_segment(new, new, holder.membership()));
        let joint = joint_membership(&holder.membership(), vec![(segment_id(5), member(new, new))]);
        for index in named(on) {
            let segment = &mut self.segments[index];
            segment
                .expect(|machine| machine.change_membership(&holder.context(segment_id(index)), &joint, NOW));
            segment.restart(0, NOW);
        }
        joint
    }
}

/// The writer dies when only A knows that G replaces F. D and E are away, so the next writer needs both F and G.
#[test]
fn a_writer_takes_over_in_the_middle_of_a_change() {
    let (mut volume, holder) = Volume::held();
    let committed = volume.write(&holder, "ABCF");
    volume.segments[0]
        .machine
        .append(heartbeat(holder.epoch(), committed), NOW)
        .expect("A learns the VDL");
    let joint = volume.begin_change(&holder, "A");

    let mut unaware = volume.attempt(&holder.membership());
    assert_eq!(
        volume.promise(&mut unaware, "ABCF"),
        Verdict::NewerMembership(Box::new(joint.clone()))
    );
    let mut new_set_only = volume.attempt(&joint);
    assert_eq!(volume.promise(&mut new_set_only, "ABCG"), Verdict::Wait);

    let mut next = volume.attempt(&joint);
    assert_eq!(volume.promise(&mut next, "ABCF"), Verdict::Wait);
    volume.choose(&mut next, "G");
    assert_eq!(next.start_lsn(), Some(committed));
    assert_eq!(
        volume.start(&mut next, "ABCFG"),
        Verdict::Wait,
        "G has no log yet"
    );

    let donor = &volume.segments[0].machine;
    let offer = LogOffer {
        report: donor.peer_report(),
        base: donor.meta().base.expect("A has the base"),
        begin: committed,
    };
    let unproven = LogOffer {
        report: PeerReport {
            vdl: BASE.lsn,
            ..donor.peer_report()
        },
        ..offer.clone()
    };
    assert_eq!(volume.segments[6].machine.begin_log_from_peers(&[unproven]), []);
    volume.segments[6].expect(|machine| Ok(machine.begin_log_from_peers(&[offer])));
    assert_eq!(volume.start(&mut next, "G"), Verdict::Held);
    assert_eq!(next.watermarks().vdl(), committed);
    for index in named("ABCFG") {
        assert_eq!(*volume.segments[index].membership(), joint.stamped(next.epoch()));
    }
}

/// One holder proposes G to A alone. The next one does not reach A, and proposes H to B alone, under the same version.
#[test]
fn of_two_changes_with_one_version_the_later_epochs_counts() {
    let (mut volume, first) = Volume::held();
    let with_g = volume.begin_change(&first, "A");
    let second = volume.take(&first.membership(), "BCDE");
    let with_h = volume.begin_change(&second, "B");
    assert_eq!(with_g.version, with_h.version);

    let late = volume.segments[2]
        .machine
        .change_membership(&first.context(segment_id(2)), &with_g, NOW);
    assert_eq!(late.map_err(|refused| refused.reason), Err(Refusal::LowerEpoch));
    // Even the lower version of the later epoch counts for more.
    for (asked, expected) in [("ACDE", second.membership()), ("ABCD", with_h.clone())] {
        let mut third = volume.attempt(&with_g);
        assert_eq!(
            volume.promise(&mut third, asked),
            Verdict::NewerMembership(Box::new(expected))
        );
    }
    let last = volume.take(&with_h, "ABCD");
    assert_eq!(*volume.segments[0].membership(), with_h.stamped(last.epoch()));
}

/// A has a record that the next epoch does not choose. With the log kept only from its SCL, it could never catch up.
#[test]
fn log_is_kept_from_where_an_absent_member_will_be_cut() {
    let (mut volume, holder) = Volume::held();
    let end = volume.write(&holder, "A");
    let report = volume.segments[0].machine.peer_report();
    assert_eq!(report.needs_log_from(holder.history().expect("it is held")), end);
    let next = volume.take(&holder.membership(), "BCDE");
    assert_eq!(
        report.needs_log_from(next.history().expect("it is held")),
        BASE.lsn
    );
}
