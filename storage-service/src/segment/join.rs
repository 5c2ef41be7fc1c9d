//! Both sides of beginning a log without a base: offering a place, and taking one (`quorum::segment::LogOffer`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::convert::{PeerAnswer, PeerOffer};
use quorum::segment::LogOffer;
use quorum::slots::SavedSlots;
use types::{History, Lsn, Membership, SegmentId};

use super::Segment;

/// How long to keep log for a segment that is not known here as a member. The membership may still be on its way.
const PATIENCE_WITH_STRANGERS: Duration = Duration::from_secs(60);
/// Maximum number of segments for which offers are remembered.
const MAX_OPEN_OFFERS: usize = 16;

/// A place that was offered to a segment that has not reported a log since. The log is kept from there.
pub(super) struct OpenOffer {
    pub to: SegmentId,
    begin: Lsn,
    made: Instant,
}

impl Segment {
    /// Offers the highest place from which the log has what this segment's pages, the other shares and the slots need. Returns `None` if
    /// this segment has no pages or no vote, or cannot be relied on.
    pub(super) fn offer_log(&self, to: SegmentId) -> Option<PeerOffer> {
        if self.is_page_member() {
            return None;
        }
        let share_floor = self.share_floor();
        let (base, vdl) = self.with_machine(|machine| {
            machine.check_undamaged(self.now()).ok()?;
            Some((machine.meta().base?, machine.vdl()))
        })?;
        let slots = SavedSlots::clone(&*self.slots.saved()?);
        // A trim reads the offers last. It either finds this one, or has read needs that are not above it.
        let mut offers = self.offers.lock();
        offers.retain(|offer| offer.to != to);
        let floor = self.derived.get()?.log_floor();
        if !floor.is_valid() || offers.len() >= MAX_OPEN_OFFERS {
            return None;
        }
        let begin = self
            .log
            .record_end_before(floor.min(share_floor).min(self.needed_by_slots()).min(vdl));
        let made = Instant::now();
        offers.push(OpenOffer { to, begin, made });
        Some(PeerOffer { base, begin, slots })
    }

    /// Returns the lowest place at which a segment may be about to begin its log.
    pub(super) fn needed_by_offers(&self, membership: &Membership) -> Lsn {
        let log_begin = self.log.begin();
        let mut offers = self.offers.lock();
        offers.retain(|offer| {
            let is_expected =
                membership.member(offer.to).is_some() || offer.made.elapsed() < PATIENCE_WITH_STRANGERS;
            is_expected && offer.begin >= log_begin
        });
        offers.iter().map(|offer| offer.begin).min().unwrap_or(Lsn::MAX)
    }

    /// Begins the log if the answers have a usable offer.
    pub(super) async fn take_offers(self: &Arc<Self>, answers: &[PeerAnswer]) {
        let offered = answers.iter().filter_map(|answer| {
            let PeerOffer { base, begin, slots } = answer.offer.clone()?;
            let report = answer.report(&History::default())?;
            Some((LogOffer { report, base, begin }, slots))
        });
        let (offers, slots): (Vec<_>, Vec<_>) = offered.unzip();
        if offers.is_empty() {
            return;
        }
        let segment = Arc::clone(self);
        let begin = move || segment.begin_from(&offers, SavedSlots::newest(slots));
        let begun = tokio::task::spawn_blocking(begin).await;
        if let Err(problem) = begun.unwrap_or_else(|error| Err(error.to_string())) {
            tracing::warn!(node = %self.settings.node, "the log could not be begun: {problem}");
        }
    }

    fn begin_from(&self, offers: &[LogOffer], slots: SavedSlots) -> Result<(), String> {
        // The slots come first, so that their log is never trimmed here.
        self.adopt_slots(slots).map_err(|error| error.to_string())?;
        self.carry_out(|machine, _| Ok(machine.begin_log_from_peers(offers)))
            .map_err(|refused| refused.to_string())?;
        if self.with_machine(|machine| machine.meta().base.is_some()) {
            tracing::info!(node = %self.settings.node, at = %self.log.begin(), "began the log; the pages follow later");
            self.catch_up_now.notify_one();
        }
        Ok(())
    }
}
