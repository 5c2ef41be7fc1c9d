//! Undoes an interrupted switchover: the former primary continues at its own end.
//!
//! Its successor gets the new lineage first. A tool that still believes in the handover is thereby fenced, or finds that the lineages differ.

use quorum::follow::{LossBound, SwitchoverObstacle, Taker, is_handed_over, promoted};
use types::Replication;

use super::bound::replace_bound;
use super::{HeldVolume, Promotion, RoleError, Switchover};
use crate::Attachment;

/// Whether `own` was handed over to `successor`, which has not become the primary.
pub(super) fn is_pending(own: &Attachment, successor: &Attachment) -> bool {
    let source = |volume: &Attachment| volume.membership.source().map(|source| source.volume);
    let taken_back = own
        .membership
        .lineage(own.volume)
        .continued_by(own.volume, own.vdl);
    let theirs = successor.membership.lineage(successor.volume);
    // The successor may have the last entry from an earlier attempt, and `own.vdl` may be outdated.
    let is_known = |entry: &types::HistoryEntry| {
        let entries = taken_back.history().entries();
        entries.iter().any(|known| known.epoch == entry.epoch)
    };
    is_handed_over(own.volume, &own.membership)
        && (source(own), source(successor)) == (Some(successor.volume), Some(own.volume))
        && theirs.history().entries().iter().all(is_known)
}

impl Switchover<'_> {
    pub(super) async fn take_back(&self, bound: Option<LossBound>) -> Result<Promotion, RoleError> {
        (self.progress)("taking back the switchover that was interrupted");
        let mut own = HeldVolume::take(self.follower, &self.owner, Taker::Relay, true).await?;
        let end = own.attachment.vdl;
        let role = promoted(
            &own.attachment,
            &own.attachment.membership.lineage(own.attachment.volume),
            end,
            false,
        );
        let outcome = async {
            let mut successor = HeldVolume::take(self.source, &self.owner, Taker::Relay, true).await?;
            let known = successor.attachment.membership.replication.clone();
            let fenced = match known.filter(|_| is_pending(&own.attachment, &successor.attachment)) {
                Some(known) => {
                    let lineage = role.lineage.clone();
                    successor.settle(Replication { lineage, ..*known }).await
                }
                None => Err(SwitchoverObstacle::Diverged(end).into()),
            };
            successor.release().await;
            fenced?;
            replace_bound(&own, bound).await?;
            own.settle(role).await
        };
        let outcome = outcome.await;
        own.release().await;
        outcome.map(|()| Promotion {
            end,
            loss: None,
            dropped_slots: Vec::new(),
            bound,
        })
    }
}
