//! The simulated volume: its names, and its segments after the import.

use quorum::Monotonic;
use quorum::segment::{AppendHeader, CreateRequest};
use quorum::writer::{Attempt, Takeover};
use types::{
    AzName, Base, ClusterFacts, ComputeId, Epoch, Lsn, Membership, NodeName, Owner, SegmentId, SegmentMember,
    Share, VolumeId, Way,
};
use uuid::Uuid;

use crate::segment::Segment;

pub const MEMBERS: usize = 6;
pub const ZONES: usize = 3;
/// Each zone has two spare nodes.
pub const NODES: usize = 12;
pub const BASE: Base = Base {
    id: Uuid::from_u128(3),
    lsn: Lsn(1000),
};
pub const VOLUME: VolumeId = VolumeId(Uuid::from_u128(2));
pub const FACTS: ClusterFacts = ClusterFacts {
    system_identifier: 4,
    timeline: 1,
    wal_segment_bytes: 16 << 20,
    data_checksums: false,
    pg_control_version: 1300,
    catalog_version: 202_209_061,
    pg_major: types::PgMajor::V15,
};

pub fn segment_id(index: usize) -> SegmentId {
    SegmentId(Uuid::from_u128(0x100 + index as u128))
}

pub fn index_of(segment: SegmentId) -> usize {
    (segment.0.as_u128() - 0x100) as usize
}

pub fn indexes(membership: &Membership) -> Vec<usize> {
    membership
        .members
        .iter()
        .map(|member| index_of(member.segment))
        .collect()
}

/// Members have no address, because messages go to indexes.
pub fn member(segment: usize, node: usize) -> SegmentMember {
    SegmentMember {
        segment: segment_id(segment),
        node: NodeName(node.to_string()),
        az: AzName((node % ZONES).to_string()),
        address: String::new(),
        way: Way::Stays,
        share: Share::WHOLE,
    }
}

pub fn first_membership() -> Membership {
    Membership::first((0..MEMBERS).map(|index| member(index, index)).collect())
}

/// Returns the attempt of a compute that has never held the volume, and takes it by force.
pub fn attempt(compute: usize, membership: Membership) -> Attempt {
    let compute = ComputeId(Uuid::from_u128(1000 + compute as u128));
    Attempt {
        volume: VOLUME,
        membership,
        owner: Owner {
            compute,
            description: String::new(),
        },
        last_held_epoch: 0,
        force: true,
    }
}

pub fn heartbeat(epoch: Epoch, vdl: Lsn) -> AppendHeader {
    AppendHeader {
        epoch,
        vdl,
        pgmrpl: vdl,
        has_records: false,
        ends_lease: false,
    }
}

/// Returns a segment that belongs to the volume, and has nothing else.
pub fn assigned_segment(index: usize, node: usize, membership: Membership) -> Segment {
    let mut segment = Segment::formatted(segment_id(index), node);
    let request = CreateRequest {
        volume: VOLUME,
        system_identifier: FACTS.system_identifier,
        membership,
        segment: segment_id(index),
    };
    segment.expect(|machine| machine.create(request, Monotonic::default()));
    segment
}

/// Returns one of the first members after the import, with the first epoch started.
pub fn imported_segment(index: usize) -> Segment {
    let (id, now) = (segment_id(index), Monotonic::default());
    let mut segment = assigned_segment(index, index, first_membership());
    let mut first = Takeover::new(attempt(0, first_membership()), 0, Uuid::from_u128(1));
    first.start_with_base(BASE);
    segment.expect(|machine| machine.promise(first.promise_request(id), now));
    segment.expect(|machine| machine.begin_import(&first.context(id), BASE, now));
    segment.expect(|machine| machine.complete_import(&first.context(id), BASE, FACTS, now));
    segment.expect(|machine| machine.start(first.start_request(id), now));
    segment
        .machine
        .append(heartbeat(first.epoch(), BASE.lsn), now)
        .expect("the epoch has started");
    segment.refresh_meta();
    segment.pages = Some(Vec::new());
    segment
}
