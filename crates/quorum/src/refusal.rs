//! Refusals of requests by a segment, and the context that every request carries.

use std::fmt;
use std::time::Duration;

use types::{Epoch, Owner, SegmentId, VolumeId};

/// The part of every request that identifies its sender's epoch and its target segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestContext {
    pub volume: VolumeId,
    /// The requester's epoch, or [`Epoch::NONE`] where none is needed.
    pub epoch: Epoch,
    pub membership_version: u64,
    /// The target segment.
    pub segment: SegmentId,
}

/// The reason for a refusal, which determines what the requester may conclude. A refused request has had no effect.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Refusal {
    /// A higher epoch, or the same number from another writer, has been promised. Retry with a higher epoch.
    LowerEpoch,
    /// Another owner's lease has not expired. Retry when it has.
    OwnerAlive,
    /// The requesting owner once held the volume, but another one has taken it since. Final unless forced.
    Superseded,
    /// The node does not keep the target segment. Final.
    NotMember,
    /// The segment knows a higher membership than the requester, or the requester's is invalid.
    Membership,
    /// The segment is damaged and does not vote.
    Damaged,
    /// The epoch is not promised here, or it is promised but not started.
    NotStarted,
    /// This epoch began here with a different Start. Final.
    OtherStart,
    /// The disk is full. Retry later.
    NoSpace,
    /// The position is no longer held or not held yet, or the epoch's number is impossible.
    OutOfRange,
    /// The position is after the copy of a database, which the segment is making. Retry as long as that takes.
    Copying,
}

/// A refusal, with the information that the requester needs to act on it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub struct Refused {
    pub reason: Refusal,
    /// An explanation for humans.
    pub message: String,
    /// The highest epoch that the segment has promised.
    pub promised: Epoch,
    /// The owner to whom that epoch is promised.
    pub owner: Option<Owner>,
    /// The remaining time of that owner's lease.
    pub lease_remaining: Duration,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Refused {
    /// Returns a refusal that has nothing to do with epochs.
    pub fn plain(reason: Refusal, message: impl Into<String>) -> Refused {
        Refused {
            reason,
            message: message.into(),
            promised: Epoch::NONE,
            owner: None,
            lease_remaining: Duration::ZERO,
        }
    }
}
