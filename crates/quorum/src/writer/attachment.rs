//! The state that a writer holds after taking a volume.

use serde::{Deserialize, Serialize};
use types::{Base, ClusterFacts, Epoch, History, Lsn, Membership, Owner, SegmentId, VolumeId};

use crate::{QuorumSet, RequestContext};

/// An epoch that a write quorum has promised and started, with everything needed to append and to read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attachment {
    pub volume: VolumeId,
    /// With the addresses at which the nodes answered.
    pub membership: Membership,
    pub epoch: Epoch,
    /// The last entry is `epoch` with the LSN at which it started.
    pub history: History,
    pub facts: ClusterFacts,
    pub base: Base,
    /// The VDL under this epoch, which is initially the epoch's start.
    pub vdl: Lsn,
    /// The owner to which the epoch was promised.
    pub owner: Owner,
}

impl Attachment {
    /// Returns where this epoch starts, which is where the log of earlier epochs ends.
    pub fn start_lsn(&self) -> Lsn {
        self.history.last().map_or(self.base.lsn, |entry| entry.start_lsn)
    }

    /// Whether this epoch starts where the epoch with this number has ended. Epochs between them, such as a maintainer's, have
    /// written nothing.
    pub fn continues(&self, number: u64) -> bool {
        let mut pairs = self.history.entries().windows(2);
        pairs.any(|pair| pair[0].epoch.number == number && pair[1].start_lsn == self.start_lsn())
    }

    pub fn quorum(&self) -> QuorumSet {
        QuorumSet::of(&self.membership)
    }

    /// Returns the context with which every request to `segment` begins.
    pub fn context(&self, segment: SegmentId) -> RequestContext {
        RequestContext {
            volume: self.volume,
            epoch: self.epoch,
            membership_version: self.membership.version,
            segment,
        }
    }
}
