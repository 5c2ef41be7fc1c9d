//! The appender's rules for a volume with shares. No commit depends on them.

use std::time::Instant;

use quorum::shares::{SAFE_ZONES, reached, zones};
use types::{Lsn, SegmentId, SegmentMember, Share};

use super::members::Members;
use super::{LaneState, Shared};

impl Members {
    /// Returns how far a member can serve its share, or `None` if it does not stream or lacks the pages.
    fn serves_through(&self, segment: SegmentId, now: Instant) -> Option<Lsn> {
        let member = self.attachment.membership.member(segment)?;
        let lane = self.lane(segment);
        Some(lane.indexed_for(member.share))
            .filter(|indexed| indexed.is_valid() && lane.condition(now).0 == LaneState::Streaming)
    }

    /// Returns the second best index of the slowest share, or its only one.
    pub(super) fn indexed_by_shares(&self, now: Instant) -> Lsn {
        let membership = &self.attachment.membership;
        let indexed = |share| reached(membership, share, |segment| self.serves_through(segment, now));
        let slowest = membership.shares().into_iter().filter_map(indexed).min();
        slowest.unwrap_or(Lsn::INVALID)
    }

    /// Whether some share would have too few holders left without those that are low on space.
    pub(super) fn is_any_share_low_on_space(&self, now: Instant) -> bool {
        let membership = &self.attachment.membership;
        let is_low = |segment| self.lane(segment).is_low_on_space;
        let serves = |segment| self.serves_through(segment, now).is_some();
        membership.has_shares()
            && self.links.iter().any(|link| is_low(link.segment()))
            && membership.shares().into_iter().any(|share| {
                let with_room = zones(membership, share, |segment| serves(segment) && !is_low(segment));
                with_room < zones(membership, share, serves).min(SAFE_ZONES)
            })
    }

    /// Whether no other holder of this member's pages has the log up to `scl`. Reads of recent changes wait for that holder, so its messages
    /// are not deferred.
    pub(super) fn is_first_holder(&self, segment: SegmentId, scl: Lsn) -> bool {
        let membership = &self.attachment.membership;
        let Some(own) = membership.member(segment).filter(|_| membership.has_shares()) else {
            return false;
        };
        let mut others = membership
            .holders(own.share)
            .filter(|other| other.segment != segment);
        others.all(|other| {
            let lane = self.lane(other.segment);
            lane.scl < scl || !lane.indexed.is_valid()
        })
    }
}

impl Shared {
    /// Sets which members may narrow under this version of the membership. `is_permitted` gets a member and the share of its store.
    pub fn permit_narrowing(&self, version: u64, is_permitted: impl Fn(&SegmentMember, Share) -> bool) {
        let members = self.members.borrow();
        for member in members.attachment.membership.all_members() {
            let mut lane = members.lane(member.segment);
            let may_narrow = lane.share.is_some_and(|store| is_permitted(member, store));
            lane.narrow_version = if may_narrow { version } else { 0 };
        }
    }
}
