//! Repair of damaged places in the log with records from a peer, after which the segment votes again.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use proto::v1::peer_client::PeerClient;
use quorum::catch_up::PullRange;
use tonic::transport::Channel;
use types::{Lsn, SegmentMember};

use super::{Segment, effective_history};
use crate::log::Hole;

/// Returns a description of the holes, if there are any.
pub(super) fn describe(holes: &[Hole]) -> Option<String> {
    let first = holes.first()?;
    Some(format!(
        "{} places in its log cannot be read, the first from {} to {}: they are fetched from its peers",
        holes.len(),
        first.from,
        first.until
    ))
}

impl Segment {
    /// Stops the segment from voting until the whole log has been checked, because a reader found content that was
    /// never written.
    pub(super) fn suspect_log(&self, error: &io::Error) {
        let is_known = !self.log.holes().is_empty();
        if is_known || self.is_log_suspect.swap(true, Ordering::AcqRel) {
            return;
        }
        tracing::error!(node = %self.settings.node, "the log is damaged: {error}");
        let message = format!("its log is damaged and is being checked: {error}");
        self.state.lock().machine.set_holes(Some(message));
        self.catch_up_now.notify_one();
    }

    /// Gives up damaged log that is kept only in case a peer wants it, so that the damage does not cost the segment its
    /// vote.
    pub(super) fn give_up_what_nobody_needs(&self) {
        if self.log.holes().is_empty() {
            return;
        }
        let needed_from = self
            .derived
            .get()
            .map_or(Lsn::INVALID, |derived| derived.log_floor());
        self.log.give_up_holes_below(needed_from);
        self.show_holes();
    }

    /// Checks the log for damage if there is a reason to, and mends known damage.
    pub(super) async fn mend_log(self: &Arc<Self>, peers: &[(SegmentMember, PeerClient<Channel>)]) {
        if self.is_log_suspect.load(Ordering::Acquire) {
            let segment = Arc::clone(self);
            let looked = tokio::task::spawn_blocking(move || segment.log.look_for_holes()).await;
            match looked {
                Ok(Ok(())) => {}
                Ok(Err(error)) => self.set_damaged(error.to_string()),
                Err(error) => self.set_damaged(format!("its log could not be checked: {error}")),
            }
            self.is_log_suspect.store(false, Ordering::Release);
            self.show_holes();
        }
        self.give_up_what_nobody_needs();
        for hole in self.log.holes() {
            self.mend(&hole, peers).await;
        }
        self.mend_tail(peers).await;
    }

    async fn mend(&self, hole: &Hole, peers: &[(SegmentMember, PeerClient<Channel>)]) {
        let range = PullRange {
            history: self.with_machine(|machine| effective_history(machine.meta())),
            from: hole.from,
            until: hole.until,
        };
        let node = &self.settings.node;
        for (member, client) in peers {
            let runs = match self.fetch(member.segment, range.clone(), client.clone()).await {
                Ok(runs) => runs,
                Err(error) => {
                    tracing::debug!(%node, peer = %member.node, "no records for a damaged place: {error}");
                    continue;
                }
            };
            match tokio::task::block_in_place(|| self.log.fill(hole, runs)) {
                Ok(()) => {
                    tracing::info!(%node, peer = %member.node, from = %hole.from, until = %hole.until, "mended the log");
                    return self.show_holes();
                }
                Err(error) => {
                    tracing::warn!(%node, peer = %member.node, "the log could not be mended: {error}")
                }
            }
        }
    }

    fn show_holes(&self) {
        let message = describe(&self.log.holes());
        let is_mended = message.is_none();
        let mut guarded = self.state.lock();
        guarded.machine.set_holes(message);
        let trouble = guarded.machine.trouble().map(str::to_owned);
        self.publish(&guarded);
        drop(guarded);
        if is_mended {
            match trouble {
                None => {
                    tracing::info!(node = %self.settings.node, "the log is whole: the segment votes again")
                }
                Some(trouble) => {
                    tracing::warn!(node = %self.settings.node, "the log is whole, but: {trouble}")
                }
            }
            self.wake_all();
        }
    }
}
