//! A segment without a base begins its log where its peers suggest, so that it votes long before it has pages.
//!
//! ```text
//!  peer   base ··· trimmed ··· ├─ kept for others ─┼─ needed by its pages and slots ─┤ VDL ─┤ SCL
//!  here                                            ▲ the log begins here, empty
//! ```
//! The segment is then like one that was away since that place and has trimmed everything before it. The place is
//! durable, so no Start cuts below it, and claiming the log up to it makes nothing durable that was not.

use types::Lsn;

use super::{Command, CompleteBase, SegmentMachine};
use crate::catch_up::PeerReport;

/// The number of members that may have missed what a write quorum knows, such as a new replication slot.
const UNINFORMED_MEMBERS: usize = 2;

/// A peer's suggestion where to begin a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogOffer {
    pub report: PeerReport,
    pub base: CompleteBase,
    /// The end of a record. The peer keeps the log after it, and needs nothing before it.
    pub begin: Lsn,
}

impl SegmentMachine {
    /// Whether the segment has accepted a Start that it can reach only through [`Self::begin_log_from_peers`].
    pub fn wants_log_offers(&self) -> bool {
        self.meta.base.is_none() && self.meta.starting.is_some() && self.trouble().is_none()
    }

    /// Takes the base from the peers, and begins the log at one of the places that they offer. If that is at or above the
    /// epoch's start, the epoch has started. This is a control request. Returns no commands if no offer is of use.
    ///
    /// The third highest place is taken: higher ones may ignore a slot, and lower ones cost time.
    pub fn begin_log_from_peers(&mut self, offers: &[LogOffer]) -> Vec<Command> {
        assert!(!self.draining, "a log begins while a promise waits for it");
        if !self.wants_log_offers() {
            return Vec::new();
        }
        let mut usable: Vec<&LogOffer> = offers.iter().filter(|offer| self.may_begin_at(offer)).collect();
        usable.sort_by_key(|offer| offer.begin);
        let Some(offer) = usable.get(usable.len().saturating_sub(UNINFORMED_MEMBERS + 1)) else {
            return Vec::new();
        };
        self.meta.base = Some(offer.base);
        self.scl = offer.begin;
        self.vdl = offer.begin;
        self.log_end = offer.begin;
        self.pgmrpl = Lsn::INVALID;
        self.adopt_reached_entries();
        // Pages of an import that did not count must go first. The log comes before the base, as after an import.
        vec![
            Command::DropBase,
            Command::BeginLog { at: offer.begin },
            Command::Persist(Box::new(self.recorded())),
        ]
    }

    /// Whether the place is durable under the accepted history. Histories that share an epoch also share the base.
    fn may_begin_at(&self, offer: &LogOffer) -> bool {
        let Some(target) = &self.meta.starting else {
            return false;
        };
        let PeerReport { history, scl, vdl } = &offer.report;
        // Only a holder or a rebuild changes the membership, so the base is durable then, even if no peer has received a VDL.
        let assignment = self.meta.assignment.as_ref();
        let vdl = match assignment.is_some_and(|known| known.membership.version > 1) {
            true => offer.base.base.lsn.max(*vdl),
            false => *vdl,
        };
        let durable = target.history.common_end(history).min(*scl).min(vdl);
        offer.begin.is_valid()
            && target.history.epoch_at(offer.begin).is_some()
            && (offer.base.base.lsn..=durable).contains(&offer.begin)
    }
}
