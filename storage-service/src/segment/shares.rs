//! The segment's part in a volume with shares: the log that it keeps for the holders, and the permission to narrow.

use std::sync::atomic::Ordering;

use quorum::segment::SegmentMachine;
use quorum::shares::{HolderLog, log_floor};
use types::{Epoch, Lsn, Share};

use super::Segment;

impl Segment {
    /// Returns the share that this member must have. A segment that is not a member yet needs all pages.
    pub fn share(&self) -> Share {
        self.with_machine(SegmentMachine::share).unwrap_or_default()
    }

    /// Whether this segment holds pages without a vote.
    pub fn is_page_member(&self) -> bool {
        self.with_machine(|machine| {
            let assignment = machine.meta().assignment.as_ref();
            assignment.is_some_and(|assignment| assignment.membership.is_page_member(self.segment))
        })
    }

    /// Returns the share to which the writer of `epoch` permits the store to narrow, if this segment has that version of its membership.
    pub fn permitted_share(&self, epoch: Epoch, version: u64) -> Option<Share> {
        self.with_machine(|machine| machine.permitted_share(epoch, version))
    }

    /// Fetches the log up to `lsn` from the peers, although it is not known to be durable.
    pub fn demand_log(&self, lsn: Lsn) {
        if lsn > self.log.scl() {
            self.log_demand.fetch_max(lsn.0, Ordering::Relaxed);
            self.catch_up_now.notify_one();
        }
    }

    /// Returns [`log_floor`] by the members' last reports.
    pub(super) fn share_floor(&self) -> Lsn {
        let Some(membership) = self.membership().filter(|membership| membership.has_shares()) else {
            return Lsn::MAX;
        };
        let own = self.with_machine(SegmentMachine::peer_report);
        let own_share = self.derived.get().and_then(|derived| derived.share());
        let begin = self.log.begin();
        let peers = self.peers.lock();
        log_floor(&membership, begin, |segment| {
            let (report, store) = match peers.iter().find(|peer| peer.segment == segment) {
                Some(peer) => (&peer.report, peer.share),
                None if segment == self.segment => (&own, own_share),
                None => return HolderLog::Unknown,
            };
            match store.zip(membership.member(segment)) {
                Some((store, member)) if store.covers(member.share) => {
                    HolderLog::Needs(report.needs_log_from(&own.history))
                }
                _ => HolderLog::WithoutPages,
            }
        })
    }
}
