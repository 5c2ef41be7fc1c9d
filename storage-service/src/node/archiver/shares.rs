//! The snapshots of a volume with shares: when that of this member's share is due, and when any is overdue.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use archive::Timestamp;
use types::{ArchiveReport, ArchivedSnapshot, Lsn, Membership, SegmentId, Share};

use super::{Member, State, durable_end, turn};

/// How long the first snapshot after a split waits for a round that passes the split.
const ROUND_PATIENCE: Duration = Duration::from_mins(1);
/// The least time for which a snapshot may be due before that is a problem. Usually the period is longer.
const MIN_DUE_PATIENCE: Duration = Duration::from_mins(2);
/// How long a share that needs a snapshot may have no holder that can upload one.
const HOLDER_PATIENCE: Duration = Duration::from_secs(30);

/// A member's part in the snapshots of shares.
#[derive(Default)]
pub(super) struct ShareState {
    /// Set while this member has the turn among the stores with its share.
    pub turn_since: Option<Instant>,
    /// Set from when this member's snapshot is due until it is complete.
    pub due: Option<Due>,
    /// A share that needs a snapshot and has no holder that can upload one, and since when. Only voters hear from all holders.
    unserved: Option<(Share, Instant)>,
}

#[derive(Clone, Copy)]
pub(super) struct Due {
    share: Share,
    since: Instant,
    /// The end of the log that could be persisted at that moment.
    lsn: Lsn,
}

impl State {
    /// Returns the oldest of the snapshots from which the pages of `share` would be restored. `None` if some have none.
    fn last_snapshot(&self, share: Share) -> Option<ArchivedSnapshot> {
        if self.listing.is_empty() {
            // The archive was last listed before the first split.
            return Some(ArchivedSnapshot {
                reaches_end: true,
                lsn: self.summary.snapshot_lsn?,
                at_us: self.summary.snapshot_at_us?,
                share: Share::WHOLE,
            });
        }
        let parts = self
            .listing
            .shares
            .iter()
            .filter(|part| part.share.overlaps(share));
        parts.map(|part| part.usable_snapshot()).min()?
    }

    /// Returns the time between a snapshot and the last WAL. Both times are the store's, and neither moves while the volume is idle.
    /// That clock may have been set back.
    pub(super) fn snapshot_age(&self, at_us: Option<i64>) -> Duration {
        let [snapshot_at, archived_at] =
            [at_us, self.summary.archived_at_us].map(|time| Timestamp(time.unwrap_or(0)));
        archived_at.since(snapshot_at).max(snapshot_at.since(archived_at))
    }
}

impl Member {
    pub(super) fn has_shares(&self) -> bool {
        let membership = self.segment.membership();
        membership.is_some_and(|membership| membership.has_shares())
    }

    /// Whether to upload a snapshot of this member's share now.
    pub(super) fn is_share_due(&self) -> bool {
        let store = self.derived.base();
        let Some(store) = store.filter(|store| self.needs_snapshot(store.share)) else {
            self.archiver.state.lock().shares.due = None;
            return false;
        };
        let (view, durable) = (*self.segment.subscribe().borrow(), durable_end(&self.segment));
        let new = Due {
            share: store.share,
            since: Instant::now(),
            lsn: if view.pgmrpl.is_valid() {
                durable.min(view.pgmrpl)
            } else {
                durable
            },
        };
        let mut state = self.archiver.state.lock();
        state.shares.due.take_if(|due| due.share != store.share);
        let due = *state.shares.due.get_or_insert(new);
        let last = state.last_snapshot(store.share);
        let is_young = |last: &ArchivedSnapshot| {
            state.snapshot_age(Some(last.at_us)) < self.archiver.settings.snapshot_period
        };
        let can_wait = last.as_ref().is_some_and(is_young);
        drop(state);
        // A store that is narrowing still has the pages of its parent.
        if can_wait && store.is_narrowing {
            return false;
        }
        // A restore takes the shares of its snapshots, so these should not date from before the split.
        let applied = self.derived.applied_lsn();
        let is_after_split = last.is_some_and(|last| !store.share.covers(last.share));
        let is_early = is_after_split && applied < due.lsn && due.since.elapsed() < ROUND_PATIENCE;
        if is_early || last.is_some_and(|last| applied < last.lsn) {
            self.derived.request_coalescing();
            return false;
        }
        self.has_wal_for(applied)
    }

    /// Whether it is this member's turn, and the last snapshot is missing, wider than `share` or old.
    fn needs_snapshot(&self, share: Share) -> bool {
        let (period, applied) = (self.archiver.settings.snapshot_period, self.derived.applied_lsn());
        let state = self.archiver.state.lock();
        let Some(turn_since) = state.shares.turn_since.filter(|_| state.revision > 0) else {
            return false;
        };
        let Some(last) = state.last_snapshot(share) else {
            return true;
        };
        let age = state.snapshot_age(Some(last.at_us));
        drop(state);
        let is_first = self.segment.membership().is_some_and(|membership| {
            turn::order_of_share(&membership, share).first() == Some(&self.segment.id())
        });
        (is_first || self.has_waited_for_last_uploader(turn_since))
            && (!share.covers(last.share)
                || (applied > last.lsn && (age >= period || self.has_long_log_since(last.lsn))))
    }

    /// Whether the archive's WAL reaches a snapshot of a share. Otherwise the snapshot would move the end of the archive, and the
    /// voter would skip the WAL before it.
    pub(super) fn has_wal_for(&self, applied: Lsn) -> bool {
        match self.archived_lsn() {
            archived if archived.is_valid() => archived >= applied,
            // There is no WAL with which the voter could begin the archive.
            _ => self.derived.log_floor() >= durable_end(&self.segment),
        }
    }

    /// Updates the turn for this member's share. `store` is that share, if the member is fit and has had time to hear its peers.
    pub(super) fn take_share_turn(
        &self,
        state: &mut State,
        membership: &Membership,
        store: Option<Share>,
        peers: &BTreeMap<SegmentId, ArchiveReport>,
    ) {
        let own = self.segment.id();
        if store.is_some_and(|store| turn::is_share_turn_of(own, store, membership, peers)) {
            state.shares.turn_since.get_or_insert_with(Instant::now);
        } else {
            (state.shares.turn_since, state.shares.due, state.snapshot_failure) = (None, None, None);
        }
        let offers = peers
            .values()
            .map(|peer| peer.snapshot_share)
            .chain([store])
            .flatten();
        let is_unserved = |share: &Share| {
            let is_old = |last: ArchivedSnapshot| {
                state.snapshot_age(Some(last.at_us)) >= self.archiver.settings.snapshot_period
            };
            !offers.clone().any(|offer| offer.covers(*share))
                && state.last_snapshot(*share).is_none_or(is_old)
        };
        let is_judge = membership.is_voter(own) && state.summary.archived_lsn.is_valid();
        let unserved = membership
            .shares()
            .into_iter()
            .find(is_unserved)
            .filter(|_| is_judge);
        let since = state
            .shares
            .unserved
            .map_or_else(Instant::now, |(_, since)| since);
        state.shares.unserved = unserved.map(|share| (share, since));
    }

    /// Returns a share whose snapshot is overdue, and the message for it.
    pub(super) fn overdue_share(&self, state: &State) -> Option<(Share, String)> {
        let patience = self.archiver.settings.snapshot_period.max(MIN_DUE_PATIENCE);
        let (share, why) = match (state.shares.unserved, state.shares.due) {
            (Some((share, since)), _) if since.elapsed() >= HOLDER_PATIENCE => {
                (share, "none of its holders can upload one".to_owned())
            }
            (_, Some(Due { share, since, .. })) if since.elapsed() >= patience => (
                share,
                format!("it has been due for {} seconds", since.elapsed().as_secs()),
            ),
            _ => return None,
        };
        Some((share, format!("the snapshot of share {share} is overdue: {why}")))
    }
}
