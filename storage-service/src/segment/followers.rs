//! What a segment passes on from the volume's followers to its writer.

use std::sync::Arc;

use quorum::follow::{BoundReport, FollowerReport, SavedBound};
use quorum::values::ValueName;
use quorum::{Refused, RequestContext};
use tokio::sync::watch;
use types::Lsn;

use super::Segment;

#[derive(Default)]
pub(super) struct FollowerNews {
    /// The last VDL of the follower that the bound on loss names.
    confirmed: watch::Sender<Lsn>,
    /// Each `FollowLog` stream holds a clone.
    streams: Arc<()>,
}

impl Segment {
    /// Keeps a relay's report. Returns whether the bound on loss names its follower.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn list_follower(
        &self,
        context: &RequestContext,
        report: FollowerReport,
        may_write: bool,
    ) -> Result<bool, Box<Refused>> {
        let bound = self.loss_bound().bound;
        let is_awaited = bound.is_some_and(|bound| bound.follower == report.volume);
        self.state
            .lock()
            .machine
            .list_follower(context, report, may_write, self.now())?;
        if is_awaited && let Some(BoundReport { confirmed, .. }) = self.bound_report() {
            let news = &self.follower_news.confirmed;
            news.send_if_modified(|known| std::mem::replace(known, confirmed) != confirmed);
        }
        Ok(is_awaited)
    }

    pub(crate) fn loss_bound(&self) -> SavedBound {
        self.value_file(ValueName::LossBound).loss_bound()
    }

    /// Returns `None` if the volume has never had a bound.
    pub(crate) fn bound_report(&self) -> Option<BoundReport> {
        let saved = self.loss_bound();
        let confirmed = saved
            .bound
            .and_then(|bound| self.with_machine(|machine| machine.followers().confirmed_vdl(bound.follower)));
        (saved != SavedBound::default()).then_some(BoundReport {
            saved,
            confirmed: confirmed.unwrap_or(Lsn::INVALID),
        })
    }

    /// Returns a receiver that is notified when the follower for which commits wait has made progress.
    pub(crate) fn watch_confirmed(&self) -> watch::Receiver<Lsn> {
        self.follower_news.confirmed.subscribe()
    }

    /// Counts a stream to a follower until the result is dropped.
    pub(crate) fn count_follow_stream(&self) -> Arc<()> {
        Arc::clone(&self.follower_news.streams)
    }

    /// Whether a follower streams the log from this segment.
    pub(crate) fn is_followed(&self) -> bool {
        Arc::strong_count(&self.follower_news.streams) > 1
    }
}
