//! The metadata that a segment must never forget.

use types::{Base, ClusterFacts, Epoch, History, Lsn, Membership, NodeName, Owner, SegmentId, VolumeId};

/// The volume that a segment is a member of.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assignment {
    pub volume: VolumeId,
    /// The system identifier of the PostgreSQL cluster that the volume is for.
    pub system_identifier: u64,
    pub membership: Membership,
}

impl Assignment {
    /// Whether both name the same volume with the same members, whatever the members' addresses.
    pub fn names_the_same_as(&self, other: &Assignment) -> bool {
        self.volume == other.volume
            && self.system_identifier == other.system_identifier
            && self.membership.has_same_segments(&other.membership)
    }
}

/// A base whose items are all synced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompleteBase {
    pub base: Base,
    pub facts: ClusterFacts,
}

/// A Start that has been accepted, but whose start LSN the log has not reached yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StartTarget {
    /// Ends with the epoch and the LSN at which it starts. Never empty.
    pub history: History,
}

impl StartTarget {
    pub fn epoch(&self) -> Epoch {
        self.history.last().map_or(Epoch::NONE, |last| last.epoch)
    }

    pub fn start_lsn(&self) -> Lsn {
        self.history.last().map_or(Lsn::INVALID, |last| last.start_lsn)
    }
}

/// The owner whose epoch was started here last. Unlike a promise, this shows that the owner may have held the volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    pub epoch: Epoch,
    pub owner: Owner,
}

/// A segment's persisted metadata. The stored form is described in `meta_format`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentMeta {
    /// The node to which this directory belongs. Any other node refuses it.
    pub node: NodeName,
    /// Generated when the directory was formatted, so that a replacement for a lost directory never answers under the
    /// old ID.
    pub segment: SegmentId,
    pub assignment: Option<Assignment>,
    /// The highest epoch that was ever promised.
    pub promised: Epoch,
    /// The owner to whom that epoch was promised.
    pub owner: Option<Owner>,
    pub holder: Option<Holder>,
    /// The epochs of the log up to its SCL. A record counts only if this history gives its epoch for its LSN. A cut is
    /// thus only a change to the history, and no byte of the log changes.
    pub history: History,
    pub starting: Option<StartTarget>,
    pub base: Option<CompleteBase>,
    /// The SCL when this was written. A log that is found to end below it is damaged.
    pub scl: Lsn,
    /// The highest VDL known under `history` when this was written.
    pub vdl: Lsn,
    /// Number of times that a Start has cut this log. `cut_bytes` is the number of bytes that were cut.
    pub tail_cuts: u64,
    pub cut_bytes: u64,
}

impl SegmentMeta {
    /// Returns the metadata of a newly formatted directory.
    pub fn formatted(node: NodeName, segment: SegmentId) -> SegmentMeta {
        SegmentMeta {
            node,
            segment,
            assignment: None,
            promised: Epoch::NONE,
            owner: None,
            holder: None,
            history: History::default(),
            starting: None,
            base: None,
            scl: Lsn::INVALID,
            vdl: Lsn::INVALID,
            tail_cuts: 0,
            cut_bytes: 0,
        }
    }

    /// Returns the owner of the promised epoch, unless that is a maintainer.
    pub fn compute(&self) -> Option<&Owner> {
        self.owner.as_ref().filter(|owner| !owner.is_maintainer())
    }

    /// Returns the epoch whose Start was reached last, which is the last one in the history.
    pub fn started(&self) -> Epoch {
        self.history.last().map_or(Epoch::NONE, |last| last.epoch)
    }
}
