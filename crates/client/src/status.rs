//! The status that a node reports.

use std::time::Duration;

use proto::convert::{history_from_wire, optional_epoch, share_from_wire, uuid_from_wire};
use proto::{WireError, v1};
use quorum::follow::{FollowerListing, SavedBound};
use quorum::quota::QuotaReport;
use quorum::segment::{ANY_CLUSTER, Holder, SegmentState};
use quorum::values::DatabaseRecord;
use types::{
    ArchiveReport, AzName, Base, ClusterFacts, Epoch, History, Lsn, Membership, NodeName, Owner, Renaming,
    SegmentId, Share, VolumeId, VolumeName,
};

/// A node's answer to Status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeStatus {
    pub node: NodeName,
    pub az: AzName,
    pub free_bytes: u64,
    /// Whether the node refuses new segments.
    pub is_draining: bool,
    /// The segments of the requested volume, or all that the client may read. Not all of them need to be members.
    pub segments: Vec<SegmentStatus>,
    /// Whether the node keeps volumes that `segments` leaves out.
    pub has_other_volumes: bool,
    /// The number of all its volumes. `None` for a node of 0.1.0.
    pub volume_count: Option<u64>,
    /// Whether its settings name an archive. `None` for a node of 0.1.0.
    pub has_archive: Option<bool>,
    /// The size of the largest segment that it would take. `None` for a node that does not know shares.
    pub room_bytes: Option<u64>,
    /// Its limit for each segment, if it has one and knows shares.
    pub max_segment_bytes: Option<u64>,
    /// Whether its release can keep a follower, or the source of one.
    pub knows_followers: bool,
}

impl NodeStatus {
    pub fn segment(&self, segment: SegmentId) -> Option<&SegmentStatus> {
        self.segments.iter().find(|status| status.segment == segment)
    }
}

/// The status of one segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentStatus {
    pub node: NodeName,
    pub az: AzName,
    pub segment: SegmentId,
    /// `None` if the directory is too damaged to show it.
    pub volume: Option<VolumeId>,
    /// It may be outdated: see [`crate::current_name`].
    pub volume_name: Option<VolumeName>,
    pub renaming: Option<Renaming>,
    /// `None` as long as any cluster may be imported.
    pub system_identifier: Option<u64>,
    /// A closed segment reports only its metadata and its sizes. Asking for its volume opens it.
    pub is_closed: bool,
    /// Whether no peer's log can complete this segment's.
    pub is_left_behind: bool,
    pub state: SegmentState,
    /// A human-readable reason for the state.
    pub message: String,
    /// Warnings about the volume's servers, for people.
    pub warnings: Vec<String>,
    /// Background work of the segment or its node that has panicked recently or keeps failing.
    pub failing_tasks: Vec<String>,
    /// The rest of the disk is for commands that free space.
    pub is_low_on_space: bool,
    pub membership: Option<Membership>,
    pub facts: Option<ClusterFacts>,
    pub base: Option<Base>,
    pub promised: Epoch,
    pub started: Epoch,
    /// The owner of the promised epoch.
    pub owner: Option<Owner>,
    pub lease_remaining: Duration,
    /// The last epoch that was started here, and its owner.
    pub holder: Option<Holder>,
    pub history: History,
    /// The segment needs no epoch that ends at or below this. `None` if it may need all.
    pub history_needed_from: Option<Lsn>,
    pub scl: Lsn,
    pub vdl: Lsn,
    /// Pages can be served up to here.
    pub indexed_lsn: Lsn,
    /// Derived state is persisted up to here.
    pub applied_lsn: Lsn,
    pub floor_lsn: Lsn,
    /// Nodes of members that were away so long that this node's log can no longer complete theirs.
    pub left_behind: Vec<NodeName>,
    /// The part of a peer's snapshot that has been copied, of `copy_bytes` in all. Both are 0 without a copy.
    pub copied_bytes: u64,
    pub copy_bytes: u64,
    /// The part that the current or last pass of the scrub has read, of about `scrub_bytes` in all.
    pub scrubbed_bytes: u64,
    pub scrub_bytes: u64,
    /// When the last pass ended, in seconds since 1970; 0 if none has.
    pub scrubbed_at: u64,
    /// `None` if the segment is closed, or is not archived.
    pub archive: Option<ArchiveReport>,
    /// Whether the volume is not archived on purpose.
    pub is_archive_exempt: bool,
    /// It may be outdated: see [`crate::LocatedVolume::record`].
    pub record: Option<DatabaseRecord>,
    /// It may be outdated: see [`crate::LocatedVolume::quota`].
    pub quota: Option<QuotaReport>,
    /// The share of its page store. `None` if that is missing or damaged, or the segment is closed.
    pub share: Option<Share>,
    /// Whether the page store has yet to delete pages that it has given up.
    pub is_narrowing: bool,
    /// They may be outdated: see [`crate::LocatedVolume::followers`].
    pub followers: Vec<FollowerListing>,
    /// It may be outdated: see [`crate::LocatedVolume::loss_bound`].
    pub loss_bound: SavedBound,
    pub counters: SegmentCounters,
}

/// What a segment has counted since it was opened, and its disk usage.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SegmentCounters {
    pub log_bytes: u64,
    pub page_store_bytes: u64,
    pub pages_served: u64,
    /// Pages that the node cannot build and refuses.
    pub pages_unbuildable: u64,
    /// Pages that a peer's copy has replaced.
    pub pages_mended: u64,
    pub records_received: u64,
    pub syncs: u64,
    pub tail_cuts: u64,
    pub cut_bytes: u64,
}

impl TryFrom<v1::StatusReply> for NodeStatus {
    type Error = WireError;

    fn try_from(wire: v1::StatusReply) -> Result<NodeStatus, WireError> {
        if wire.version < proto::VERSION {
            return Err(WireError::OldNode(wire.version));
        }
        if wire.oldest_client_version > proto::VERSION {
            return Err(WireError::OldClient(wire.oldest_client_version));
        }
        let segments = wire.segments.into_iter().map(SegmentStatus::try_from);
        Ok(NodeStatus {
            node: NodeName(wire.node),
            az: AzName(wire.az),
            free_bytes: wire.free_bytes,
            is_draining: wire.is_draining,
            segments: segments.collect::<Result<_, _>>()?,
            has_other_volumes: wire.has_other_volumes,
            volume_count: wire.volume_count,
            has_archive: wire.has_archive,
            room_bytes: wire.room_bytes,
            max_segment_bytes: wire.max_segment_bytes,
            knows_followers: wire.knows_followers,
        })
    }
}

impl TryFrom<v1::SegmentStatus> for SegmentStatus {
    type Error = WireError;

    fn try_from(wire: v1::SegmentStatus) -> Result<SegmentStatus, WireError> {
        Ok(SegmentStatus {
            state: state(&wire)?,
            volume_name: wire.volume_name.map(VolumeName::try_from).transpose()?,
            system_identifier: Some(wire.system_identifier).filter(|cluster| *cluster != ANY_CLUSTER),
            renaming: wire.renaming.map(Renaming::try_from).transpose()?,
            is_closed: wire.is_closed,
            is_left_behind: wire.is_left_behind,
            warnings: wire.warnings.clone(),
            failing_tasks: wire.failing_tasks.clone(),
            is_low_on_space: wire.is_low_on_space,
            segment: SegmentId(uuid_from_wire(&wire.segment, "the segment")?),
            volume: match wire.volume.is_empty() {
                true => None,
                false => Some(VolumeId(uuid_from_wire(&wire.volume, "the volume")?)),
            },
            membership: wire.membership.map(Membership::try_from).transpose()?,
            facts: wire.facts.map(ClusterFacts::try_from).transpose()?,
            base: wire.base.map(Base::try_from).transpose()?,
            promised: optional_epoch(wire.promised)?,
            started: optional_epoch(wire.started)?,
            owner: wire.owner.map(Owner::try_from).transpose()?,
            holder: match (optional_epoch(wire.held)?, wire.holder) {
                (epoch, Some(owner)) if epoch.is_some() => Some(Holder {
                    epoch,
                    owner: owner.try_into()?,
                }),
                _ => None,
            },
            history: history_from_wire(wire.history)?,
            history_needed_from: wire.history_needed_from.map(Lsn),
            node: NodeName(wire.node),
            az: AzName(wire.az),
            message: wire.message,
            lease_remaining: Duration::from_millis(wire.lease_remaining_ms),
            scl: Lsn(wire.scl),
            vdl: Lsn(wire.vdl),
            indexed_lsn: Lsn(wire.indexed_lsn),
            applied_lsn: Lsn(wire.applied_lsn),
            floor_lsn: Lsn(wire.floor_lsn),
            copied_bytes: wire.copied_bytes,
            copy_bytes: wire.copy_bytes,
            scrubbed_bytes: wire.scrubbed_bytes,
            scrub_bytes: wire.scrub_bytes,
            scrubbed_at: wire.scrubbed_at,
            left_behind: wire.left_behind.into_iter().map(NodeName).collect(),
            archive: wire.archive.map(Into::into),
            is_archive_exempt: wire.is_archive_exempt,
            record: wire.record.map(Into::into),
            quota: wire.quota.map(Into::into),
            loss_bound: wire.loss_bound.unwrap_or_default().try_into()?,
            share: wire.share.map(share_from_wire).transpose()?,
            is_narrowing: wire.is_narrowing,
            followers: wire
                .followers
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, _>>()?,
            counters: SegmentCounters {
                log_bytes: wire.log_bytes,
                page_store_bytes: wire.page_store_bytes,
                pages_served: wire.pages_served,
                pages_unbuildable: wire.pages_unbuildable,
                pages_mended: wire.pages_mended,
                records_received: wire.records_received,
                syncs: wire.syncs,
                tail_cuts: wire.tail_cuts,
                cut_bytes: wire.cut_bytes,
            },
        })
    }
}

fn state(wire: &v1::SegmentStatus) -> Result<SegmentState, WireError> {
    let unknown = WireError::OutOfRange {
        what: "the segment's state",
        value: u64::from(wire.state.unsigned_abs()),
    };
    Ok(
        match v1::SegmentState::try_from(wire.state).map_err(|_| unknown)? {
            v1::SegmentState::Unspecified => return Err(WireError::Missing("the segment's state")),
            v1::SegmentState::Unassigned => SegmentState::Unassigned,
            v1::SegmentState::Importing => SegmentState::Importing,
            v1::SegmentState::Promised => SegmentState::Promised,
            v1::SegmentState::Active => SegmentState::Active,
            v1::SegmentState::ReadOnly if wire.is_too_new => SegmentState::TooNew,
            v1::SegmentState::ReadOnly => SegmentState::ReadOnly,
            v1::SegmentState::Damaged => SegmentState::Damaged,
        },
    )
}
