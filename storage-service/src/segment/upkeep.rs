//! Periodic maintenance of a segment.

use std::sync::Arc;
use std::time::Duration;

use quorum::segment::SegmentMachine;
use types::Lsn;

use super::Segment;
use crate::log::Needs;

/// How often to do a round of upkeep.
const INTERVAL: Duration = Duration::from_secs(1);
/// Rounds between two writes of the metadata. They limit how much log a disk can lose unnoticed.
const ROUNDS_BETWEEN_META: u32 = 5;
/// Rounds between two trims.
const ROUNDS_BETWEEN_TRIMS: u32 = 2;

impl Segment {
    /// Runs until the task is aborted.
    pub async fn keep_up(self: Arc<Segment>) {
        let mut round: u32 = 0;
        loop {
            self.clock().tick(INTERVAL).await;
            round = round.wrapping_add(1);
            let segment = Arc::clone(&self);
            let work = move || {
                if round.is_multiple_of(ROUNDS_BETWEEN_META) {
                    segment.refresh_meta();
                }
                if round.is_multiple_of(ROUNDS_BETWEEN_TRIMS) || segment.log.is_waiting_for_space() {
                    segment.trim_log();
                }
                segment.try_full_disk_again();
                segment.meta.keep_reserve();
                if round.is_multiple_of(ROUNDS_BETWEEN_META)
                    && let Some(derived) = segment.derived.get()
                {
                    derived.upkeep();
                }
            };
            if let Err(error) = tokio::task::spawn_blocking(work).await {
                return crate::tasks::resume_panic(error);
            }
        }
    }

    /// Records how far the log reaches, so that a restart notices if part of it is lost.
    pub(super) fn refresh_meta(&self) {
        let (meta, sequence) = {
            let mut guarded = self.state.lock();
            if guarded.in_control {
                return;
            }
            let Some(meta) = guarded.machine.refreshed_meta() else {
                return;
            };
            guarded.sequence += 1;
            (meta, guarded.sequence)
        };
        let persisted = self.meta.persist(&meta, sequence);
        self.tasks.note("refreshing the metadata", &persisted);
        if let Err(error) = persisted {
            tracing::warn!(node = %self.settings.node, "the metadata could not be refreshed: {error}");
            self.state.lock().machine.refresh_failed();
        }
    }

    /// Removes log that is not needed by the derived state, a member, the archive or a replication slot, and log beyond the
    /// limits of what is kept for them.
    fn trim_log(&self) {
        let Some(derived) = self.derived.get() else {
            return;
        };
        derived.expire_snapshots(self.log.disk_pressure());
        let own = derived.log_floor();
        let needs = match self.is_page_member() {
            true => Needs {
                own,
                slots: Lsn::MAX,
                members: Lsn::MAX,
            },
            false => Needs {
                own: own.min(self.share_floor()),
                slots: self.needed_by_slots(),
                members: self.needed_by_archive().min(self.needed_by_members()), // last: see `offer_log`
            },
        };
        let is_low = derived.is_low_on_space();
        // A damaged segment's successor can keep the pages only if they reach the log that the peers offer.
        if is_low || self.log.should_be_shorter(own) || self.is_damaged() {
            derived.hurry();
        }
        let node = &self.settings.node;
        let before = self.members_left_behind();
        let begin = self.log.begin();
        let trimmed = if is_low {
            self.log.trim_tightly(needs)
        } else {
            self.log.trim(needs)
        };
        self.tasks.note("trimming the log", &trimmed);
        match trimmed {
            Ok(0) => {}
            Ok(files) => tracing::debug!(%node, files, ?needs, "trimmed the log"),
            Err(error) => tracing::warn!(%node, "the log could not be trimmed: {error}"),
        }
        if self.log.begin() > begin.max(needs.slots) {
            tracing::warn!(%node, "the disk is nearly full: log that a replication slot needs was removed");
        }
        for member in self.members_left_behind() {
            if !before.contains(&member) {
                tracing::warn!(
                    %node,
                    "member {member} is left behind: it has been away too long, and the log that it lacks is no \
                     longer kept here; it must be replaced"
                );
            }
        }
    }

    /// Returns the lowest need of the other members that this log can still complete. A member that has not reported
    /// since this process started may need all of it.
    fn needed_by_members(&self) -> Lsn {
        let Some(membership) = self.membership() else {
            return Lsn::INVALID;
        };
        let begin = self.log.begin();
        let history = self.with_machine(|machine| machine.meta().history.clone());
        let offered = self.needed_by_offers(&membership);
        let peers = self.peers.lock();
        let others = membership.all_members().map(|member| member.segment);
        let needed_from = others
            .filter(|member| *member != self.segment)
            .filter_map(|member| {
                let Some(peer) = peers.iter().find(|peer| peer.segment == member) else {
                    return Some(Lsn::INVALID);
                };
                // A member without a base needs only what was offered to it.
                let from = peer.report.needs_log_from(&history);
                (from.is_valid() && from >= begin).then_some(from)
            });
        needed_from.fold(offered, Lsn::min)
    }

    fn try_full_disk_again(&self) {
        if self.log.scl() > self.with_machine(SegmentMachine::scl) {
            self.follow_log();
        }
        if !self.log.is_waiting_for_space() {
            return;
        }
        self.clock().note_activity();
        if self.log.try_disk_again().is_ok() {
            tracing::info!(node = %self.settings.node, "there is room on the disk again");
            let mut guarded = self.state.lock();
            guarded.machine.set_read_only(None);
            drop(guarded);
            self.wake_all();
        }
    }
}
