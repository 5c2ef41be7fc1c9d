//! Tests of a segment's commands and refusals across a change of writers.

use std::time::Duration;

use types::{
    AzName, Base, ClusterFacts, ComputeId, Epoch, History, HistoryEntry, Lsn, Membership, NodeName, Owner,
    SegmentId, SegmentMember, Share, VolumeId, Way,
};
use uuid::Uuid;

use super::{
    AppendHeader, CompleteBase, CreateRequest, LogOffer, PromiseRequest, SegmentMachine, SegmentMeta,
    StartProgress, StartRequest,
};
use crate::catch_up::PeerReport;
use crate::{Monotonic, Refusal, RequestContext};

const NOW: Monotonic = Monotonic(Duration::from_secs(1));
const SEGMENT: SegmentId = SegmentId(Uuid::from_u128(1));
const VOLUME: VolumeId = VolumeId(Uuid::from_u128(2));
const BASE: Base = Base {
    id: Uuid::from_u128(3),
    lsn: Lsn(1000),
};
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

fn history(entries: &[(u64, u64)]) -> History {
    let entry = |&(number, start)| HistoryEntry {
        epoch: epoch(number),
        start_lsn: Lsn(start),
    };
    History::new(entries.iter().map(entry).collect()).unwrap()
}

fn context(number: u64) -> RequestContext {
    RequestContext {
        volume: VOLUME,
        epoch: epoch(number),
        membership_version: 1,
        segment: SEGMENT,
    }
}

/// Returns a member of the volume with a complete base. Epoch 1 has started, and its log reaches `scl`.
fn segment_with_log(scl: u64) -> SegmentMachine {
    segment_with_lease(scl, Duration::ZERO)
}

fn segment_without_base(lease_length: Duration) -> SegmentMachine {
    let meta = SegmentMeta::formatted(NodeName("node-1".into()), SEGMENT);
    let mut machine = SegmentMachine::recover(meta, Lsn::INVALID, Lsn::INVALID, lease_length, NOW);
    let member = SegmentMember {
        segment: SEGMENT,
        node: NodeName("node-1".into()),
        az: AzName("az1".into()),
        address: String::new(),
        way: Way::Stays,
        share: Share::WHOLE,
    };
    let create = CreateRequest {
        volume: VOLUME,
        system_identifier: FACTS.system_identifier,
        membership: Membership::first(vec![member]),
        segment: SEGMENT,
    };
    machine.create(create, NOW).unwrap();
    machine
}

fn segment_with_lease(scl: u64, lease_length: Duration) -> SegmentMachine {
    let mut machine = segment_without_base(lease_length);
    promise(&mut machine, 1);
    machine.begin_import(&context(1), BASE, NOW).unwrap();
    machine.complete_import(&context(1), BASE, FACTS, NOW).unwrap();
    assert!(start(&mut machine, &[(1, BASE.lsn.0)]).started);
    machine.log_synced(Lsn(scl));
    machine
}

fn promise(machine: &mut SegmentMachine, number: u64) {
    let request = PromiseRequest {
        context: context(number),
        owner: Owner {
            compute: ComputeId(Uuid::from_u128(number.into())),
            description: format!("compute {number}"),
        },
        last_held_epoch: 0,
        force: true,
    };
    machine.promise(request, NOW).unwrap();
    machine.log_drained(machine.scl());
}

/// Starts the last epoch of `entries`, which must have been promised.
fn start(machine: &mut SegmentMachine, entries: &[(u64, u64)]) -> StartProgress {
    let history = history(entries);
    let request = StartRequest {
        membership: machine
            .meta()
            .assignment
            .as_ref()
            .unwrap()
            .membership
            .stamped(machine.promised()),
        context: context(history.last().unwrap().epoch.number),
        history,
        base: BASE,
    };
    machine.start(request, NOW).unwrap();
    machine.start_progress()
}

/// Whether records of an epoch are accepted from a peer; `false` if they do not continue the log.
fn takes_from_peer(machine: &SegmentMachine, number: u64, previous_end: u64, end: u64) -> bool {
    match machine.append_from_peer(epoch(number), Lsn(previous_end), Lsn(end), NOW) {
        Ok(()) => true,
        Err(refused) => {
            assert_eq!(refused.reason, Refusal::OutOfRange, "{refused}");
            false
        }
    }
}

/// A peer was asked for records of epoch 1 and then paused. Meanwhile epoch 2 started at 1200. Anything that epoch 1
/// wrote after that LSN was never acknowledged and now belongs to another log. When the peer resumes, it sends exactly
/// that.
#[test]
fn late_records_of_an_epoch_are_refused_beyond_the_accepted_start_that_ends_it() {
    let mut machine = segment_with_log(1100);
    assert!(takes_from_peer(&machine, 1, 1100, 1300));
    promise(&mut machine, 2);
    assert!(!start(&mut machine, &[(1, 1000), (2, 1200)]).started);
    assert!(!takes_from_peer(&machine, 1, 1100, 1300));
    assert!(takes_from_peer(&machine, 1, 1100, 1200));
}

#[test]
fn late_records_of_an_epoch_are_refused_beyond_the_reached_start_that_ended_it() {
    let mut machine = segment_with_log(1100);
    promise(&mut machine, 2);
    start(&mut machine, &[(1, 1000), (2, 1200)]);
    machine.log_synced(Lsn(1200));
    assert_eq!(machine.started(), epoch(2));
    // The records begin inside the existing log, so the part after its end could be mistaken for its continuation.
    assert!(!takes_from_peer(&machine, 1, 1100, 1300));
    assert!(takes_from_peer(&machine, 1, 1100, 1200));
    assert!(takes_from_peer(&machine, 2, 1200, 1300));
}

#[test]
fn late_records_of_an_epoch_that_was_cut_are_refused() {
    let mut machine = segment_with_log(1300);
    promise(&mut machine, 2);
    assert!(start(&mut machine, &[(1, 1000), (2, 1200)]).started);
    assert_eq!(machine.scl(), Lsn(1200));
    assert!(!takes_from_peer(&machine, 1, 1100, 1300));
}

#[test]
fn the_read_points_of_an_epoch_end_with_it() {
    let mut machine = segment_with_log(1100);
    let header = |number, pgmrpl| AppendHeader {
        epoch: epoch(number),
        vdl: Lsn(1100),
        pgmrpl: Lsn(pgmrpl),
        has_records: false,
        ends_lease: false,
    };
    machine.append(header(1, 1080), NOW).unwrap();
    assert_eq!(machine.pgmrpl(), Lsn(1080));
    promise(&mut machine, 2);
    assert!(start(&mut machine, &[(1, 1000), (2, 1100)]).started);
    assert_eq!(machine.pgmrpl(), Lsn::INVALID);
    // The new writer reads from a lower LSN than the previous one did.
    machine.append(header(2, 1050), NOW).unwrap();
    assert_eq!(machine.pgmrpl(), Lsn(1050));
}

#[test]
fn a_writer_that_stops_ends_its_lease() {
    let mut machine = segment_with_lease(1100, Duration::from_secs(5));
    let heartbeat = |ends_lease| AppendHeader {
        epoch: epoch(1),
        vdl: Lsn(1100),
        pgmrpl: Lsn::INVALID,
        has_records: false,
        ends_lease,
    };
    machine.append(heartbeat(false), NOW).unwrap();
    assert!(!machine.lease_remaining(NOW).is_zero());
    machine.append(heartbeat(true), NOW).unwrap();
    assert!(machine.lease_remaining(NOW).is_zero());
    machine.append(heartbeat(false), NOW).unwrap();
    assert!(!machine.lease_remaining(NOW).is_zero(), "the writer goes on");
}

const TWO_EPOCHS: [(u64, u64); 2] = [(1, 1000), (2, 1200)];

/// Returns the offer of a peer whose log is durable up to 1500.
fn offer(entries: &[(u64, u64)], begin: u64) -> LogOffer {
    LogOffer {
        report: PeerReport {
            history: history(entries),
            scl: Lsn(1600),
            vdl: Lsn(1500),
        },
        base: CompleteBase {
            base: BASE,
            facts: FACTS,
        },
        begin: Lsn(begin),
    }
}

/// Returns the SCL and the number of the started epoch of a new member of epoch 2 after these offers.
fn begun_from(offers: &[LogOffer]) -> (u64, u64) {
    let mut machine = segment_without_base(Duration::ZERO);
    promise(&mut machine, 2);
    assert_eq!(machine.begin_log_from_peers(offers), [], "it is frozen");
    start(&mut machine, &TWO_EPOCHS);
    machine.begin_log_from_peers(offers);
    (machine.scl().0, machine.started().number)
}

#[test]
fn a_log_begins_only_where_the_accepted_history_is_durable() {
    assert_eq!(begun_from(&[offer(&TWO_EPOCHS, 1500)]), (1500, 2));
    assert_eq!(begun_from(&[offer(&[(1, 1000)], 1100)]), (1100, 1));
    let useless = [
        offer(&TWO_EPOCHS, 1550),
        offer(&TWO_EPOCHS, 900),
        offer(&[(1, 1000), (3, 1100)], 1150),
        offer(&[(7, 1000)], 1000),
    ];
    assert_eq!(begun_from(&useless), (0, 0));
}

#[test]
fn a_log_begins_at_the_third_highest_offer() {
    let offers = [1500, 1400, 1000, 1300, 1100].map(|begin| offer(&TWO_EPOCHS, begin));
    assert_eq!(begun_from(&offers).0, 1300);
    assert_eq!(begun_from(&offers[..2]).0, 1400);
}
