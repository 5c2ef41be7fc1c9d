//! The state of a volume's shares, as its members report it.

use quorum::shares::zones;
use types::{Membership, SegmentId, SegmentMember, Share};

use crate::{SegmentStatus, is_complete_copy};

/// One share of a volume. A volume without shares has one, [`Share::WHOLE`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShareStatus {
    pub share: Share,
    /// In the middle of a split, some have a wider share.
    pub holders: Vec<SegmentMember>,
    /// The holders that have answered and have its pages.
    pub serving: Vec<SegmentId>,
    /// The number of their zones.
    pub zones: usize,
    /// The size of one copy. Of a store with a wider share, the corresponding part counts.
    pub bytes: u64,
}

impl ShareStatus {
    /// Returns the state of each share. `status` finds a member's answer.
    pub fn all<'a>(
        membership: &Membership,
        status: impl Fn(SegmentId) -> Option<&'a SegmentStatus>,
    ) -> Vec<ShareStatus> {
        let of_share = |share: Share| {
            let holders = Vec::from_iter(membership.holders(share).cloned());
            let stores = Vec::from_iter(holders.iter().filter_map(|member| {
                let status = status(member.segment).filter(|status| is_complete_copy(status))?;
                let store = status.share.unwrap_or(member.share);
                let parts = u64::from(share.count().get() / store.count().get());
                store
                    .covers(share)
                    .then(|| (member.segment, status.counters.page_store_bytes / parts))
            }));
            let serving = Vec::from_iter(stores.iter().map(|(segment, _)| *segment));
            ShareStatus {
                share,
                zones: zones(membership, share, |segment| serving.contains(&segment)),
                bytes: stores.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0),
                holders,
                serving,
            }
        };
        membership.shares().into_iter().map(of_share).collect()
    }
}
