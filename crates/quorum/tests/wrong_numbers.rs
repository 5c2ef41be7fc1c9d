//! Tests that one wrong number in one message, from a flipped bit or a defect in the sender, does not lock anything.

use std::time::Duration;

use quorum::segment::{
    AppendHeader, Command, CreateRequest, Granted, MAX_EPOCH_STEP, PromiseRequest, SegmentMachine,
    SegmentMeta, StartRequest,
};
use quorum::writer::choose_log;
use quorum::{Monotonic, Refusal, Refused, RequestContext};
use types::{
    AzName, Base, ClusterFacts, ComputeId, Epoch, History, HistoryEntry, Lsn, Membership, NodeName, Owner,
    SegmentId, SegmentMember, Share, VolumeId, Way,
};
use uuid::Uuid;

const NOW: Monotonic = Monotonic(Duration::from_secs(1));
const VOLUME: VolumeId = VolumeId(Uuid::from_u128(2));
const BASE: Base = Base {
    id: Uuid::from_u128(3),
    lsn: Lsn(1000),
};
const END: Lsn = Lsn(2000);
const FACTS: ClusterFacts = ClusterFacts {
    system_identifier: 4,
    timeline: 1,
    wal_segment_bytes: 16 << 20,
    data_checksums: false,
    pg_control_version: 1300,
    catalog_version: 202_209_061,
    pg_major: types::PgMajor::V15,
};

fn epoch(number: u64) -> Epoch {
    Epoch {
        number,
        writer: Uuid::from_u128(number.into()),
    }
}

fn first_history() -> History {
    let entry = HistoryEntry {
        epoch: epoch(1),
        start_lsn: BASE.lsn,
    };
    History::new(vec![entry]).unwrap()
}

struct Segment {
    id: SegmentId,
    machine: SegmentMachine,
}

impl Segment {
    fn context(&self, number: u64) -> RequestContext {
        RequestContext {
            volume: VOLUME,
            epoch: epoch(number),
            membership_version: 1,
            segment: self.id,
        }
    }

    fn promise(&mut self, number: u64) -> Result<Granted, Box<Refused>> {
        let request = PromiseRequest {
            context: self.context(number),
            owner: Owner {
                compute: ComputeId(Uuid::from_u128(1)),
                description: String::new(),
            },
            last_held_epoch: 0,
            force: true,
        };
        self.machine.promise(request, NOW)?;
        match self.machine.log_drained(self.machine.scl()).pop() {
            Some(Command::AnswerPromise(granted)) => Ok(*granted),
            other => panic!("a promise was answered with {other:?}"),
        }
    }
}

/// Returns six segments whose log reaches [`END`] under epoch 1.
fn six_segments() -> Vec<Segment> {
    let id = |index: u128| SegmentId(Uuid::from_u128(index));
    let member = |index| SegmentMember {
        segment: id(index),
        node: NodeName(format!("node-{index}")),
        az: AzName("az1".into()),
        address: String::new(),
        way: Way::Stays,
        share: Share::WHOLE,
    };
    let membership = Membership::first((1..=6).map(member).collect());
    let segment = |index| {
        let meta = SegmentMeta::formatted(NodeName(format!("node-{index}")), id(index));
        let mut segment = Segment {
            id: id(index),
            machine: SegmentMachine::recover(meta, Lsn::INVALID, Lsn::INVALID, Duration::ZERO, NOW),
        };
        let create = CreateRequest {
            volume: VOLUME,
            system_identifier: FACTS.system_identifier,
            membership: membership.clone(),
            segment: segment.id,
        };
        segment.machine.create(create, NOW).unwrap();
        segment.promise(1).unwrap();
        let context = segment.context(1);
        segment.machine.begin_import(&context, BASE, NOW).unwrap();
        segment
            .machine
            .complete_import(&context, BASE, FACTS, NOW)
            .unwrap();
        let start = StartRequest {
            membership: segment
                .machine
                .meta()
                .assignment
                .as_ref()
                .unwrap()
                .membership
                .stamped(context.epoch),
            context,
            history: first_history(),
            base: BASE,
        };
        segment.machine.start(start, NOW).unwrap();
        segment.machine.log_synced(END);
        segment
    };
    (1..=6).map(segment).collect()
}

/// Returns the LSN at which the next writer starts, after the first segment has reported its VDL to its peers.
fn next_writer_starts_at(mut segments: Vec<Segment>) -> Lsn {
    let report = segments[0].machine.peer_report();
    for segment in &mut segments[1..] {
        segment.machine.learn_from(&report);
        segment.machine.learn_vdl(&report.history, report.vdl);
    }
    let granted: Vec<(SegmentId, Granted)> = segments
        .iter_mut()
        .map(|segment| (segment.id, segment.promise(2).unwrap()))
        .collect();
    let chosen = choose_log(granted.iter().map(|(segment, granted)| (*segment, granted)));
    chosen.unwrap().expect("there is a log").start_lsn
}

#[test]
fn a_wrong_vdl_from_the_writer_does_not_lock_the_volume() {
    let mut segments = six_segments();
    let heartbeat = AppendHeader {
        epoch: epoch(1),
        vdl: Lsn(END.0 | 1 << 40),
        pgmrpl: Lsn::INVALID,
        has_records: false,
        ends_lease: false,
    };
    segments[0].machine.learn_log_end(epoch(1), END);
    segments[0].machine.append(heartbeat, NOW).unwrap();
    assert_eq!(next_writer_starts_at(segments), END);
}

#[test]
fn a_wrong_vdl_from_a_peer_does_not_lock_the_volume() {
    let mut segments = six_segments();
    let wrong = Lsn(END.0 | 1 << 40);
    segments[0].machine.learn_vdl(&first_history(), wrong);
    assert_eq!(next_writer_starts_at(segments), END);
}

/// A segment that lags behind learns how far the log extends, so it can vouch for more than it has.
#[test]
fn a_true_vdl_above_the_own_log_is_known() {
    let mut segment = six_segments().remove(0);
    let heartbeat = AppendHeader {
        epoch: epoch(1),
        vdl: Lsn(2500),
        pgmrpl: Lsn::INVALID,
        has_records: false,
        ends_lease: false,
    };
    segment.machine.learn_log_end(epoch(1), Lsn(2600));
    segment.machine.append(heartbeat, NOW).unwrap();
    assert_eq!(segment.machine.vdl(), Lsn(2500));
}

#[test]
fn there_is_always_an_epoch_above_the_promised_one() {
    let mut segment = six_segments().remove(0);
    for impossible in [u64::MAX, 2 + MAX_EPOCH_STEP] {
        let refused = segment.promise(impossible).unwrap_err();
        assert_eq!(refused.reason, Refusal::OutOfRange, "{refused}");
        assert_eq!(segment.machine.promised(), epoch(1));
    }
    segment.promise(2).unwrap();
}
