//! Retiring and deleting segments.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorum::segment::SegmentMeta;
use quorum::{Refusal, Refused};
use tokio::task::spawn_blocking;
use types::{Epoch, SegmentId, VolumeId};

use super::{Condition, Entry, OpenError, Segments};
use crate::node::NoAnswer;

/// The reason for removing a segment, which determines when it refuses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Removal {
    /// This membership of the epoch's holder does not name the segment. Its files are kept for a while.
    Retired { epoch: Epoch, membership_version: u64 },
    /// The volume is deleted.
    Deleted,
    /// The creation of the volume was not completed.
    Unfinished,
    /// The segment has not received a membership.
    Unassigned,
}

impl Removal {
    fn check(self, meta: &SegmentMeta, lease_remaining: Duration) -> Result<(), Box<Refused>> {
        let rank = meta
            .assignment
            .as_ref()
            .map(|assignment| assignment.membership.rank());
        // Its lease is that of a relay, which takes every follower that it finds.
        let is_follower = meta
            .assignment
            .as_ref()
            .is_some_and(|assignment| assignment.membership.source().is_some());
        let (reason, why) = match self {
            Removal::Retired { epoch, .. } if meta.promised > epoch => {
                (Refusal::LowerEpoch, "it has promised a higher epoch")
            }
            Removal::Retired {
                epoch,
                membership_version,
            } if rank > Some((epoch, membership_version)) => {
                (Refusal::Membership, "it has a newer membership")
            }
            Removal::Deleted if !lease_remaining.is_zero() && !is_follower => {
                (Refusal::OwnerAlive, "its writer is alive")
            }
            Removal::Unfinished if meta.base.is_some() => (Refusal::OtherStart, "it has content"),
            Removal::Unassigned if rank.is_some() => (Refusal::Membership, "it has a membership"),
            Removal::Retired { .. } | Removal::Deleted | Removal::Unfinished | Removal::Unassigned => {
                return Ok(());
            }
        };
        Err(Box::new(Refused {
            reason,
            message: format!("node {} keeps segment {}, because {why}", meta.node, meta.segment),
            promised: meta.promised,
            owner: meta.owner.clone(),
            lease_remaining,
        }))
    }
}

impl Segments {
    /// Removes a segment. Succeeds if the node has no such segment of that volume.
    ///
    /// # Errors
    /// The segment refuses, or the disk fails.
    pub async fn remove(
        self: &Arc<Self>,
        volume: VolumeId,
        segment: SegmentId,
        removal: Removal,
    ) -> Result<(), NoAnswer> {
        let Ok(entry) = self.entry(volume, segment) else {
            return Ok(());
        };
        if removal == Removal::Deleted {
            // Only an open segment knows its lease. One that cannot be opened has no writer.
            drop(self.open(Arc::clone(&entry)).await);
        }
        tokio::spawn(Arc::clone(self).remove_in_turn(entry, removal)).await?
    }

    pub(super) async fn remove_in_turn(
        self: Arc<Self>,
        entry: Arc<Entry>,
        removal: Removal,
    ) -> Result<(), NoAnswer> {
        let _transition = entry.transition.lock().await;
        self.check_running()?;
        match entry.condition() {
            Condition::Removed => return Ok(()),
            Condition::Open(open) => {
                let segment = Arc::clone(&open.segment);
                let resign = move || {
                    segment.resign(|machine| {
                        removal.check(machine.meta(), machine.lease_remaining(segment.now()))
                    })
                };
                spawn_blocking(resign).await??;
                open.end_tasks().await;
                if removal == Removal::Deleted {
                    self.note_deletion(&open.segment);
                }
                // Work that takes longer fails when the directory is gone.
                open.settle().await;
                spawn_blocking(move || open.stop()).await?;
            }
            Condition::Closed(_) | Condition::Unusable { .. } | Condition::TooNew { .. } => {
                let (this, segment) = (Arc::clone(&self), entry.segment);
                match spawn_blocking(move || this.dir.inspect(segment)).await? {
                    Ok(closed) => removal.check(&closed.meta, Duration::ZERO)?,
                    // A segment that is too new is kept: it may have promised a later epoch, or have a living writer.
                    Err(OpenError::Damaged(_))
                        if matches!(removal, Removal::Retired { .. } | Removal::Deleted) => {}
                    Err(error) => return Err(self.cannot_open(segment, &error)),
                }
            }
        }
        let removed = Arc::clone(&entry);
        spawn_blocking(move || self.move_away(&removed, removal)).await?
    }

    fn move_away(&self, entry: &Entry, removal: Removal) -> Result<(), NoAnswer> {
        let segment = entry.segment;
        let is_kept = matches!(removal, Removal::Retired { .. }) && !self.is_short_of_room();
        let target = if is_kept {
            self.dir.retired(segment)
        } else {
            self.dir.temporary(segment)
        };
        // The directory may have been removed by hand.
        if let Err(error) = self.dir.rename(&self.dir.segment(segment), &target)
            && !matches!(self.dir.segment(segment).try_exists(), Ok(false))
        {
            return Err(self.disk_failure(&error));
        }
        *entry.condition.lock() = Condition::Removed;
        self.entries.write().remove(&segment);
        tracing::info!(node = %self.config.name, %segment, ?removal, "removed a segment");
        if is_kept {
            self.retired.lock().push((segment, Instant::now()));
        } else {
            self.dir.free(&target);
        }
        Ok(())
    }

    pub(super) fn is_short_of_room(&self) -> bool {
        self.dir
            .room()
            .is_some_and(|room| room.is_short() || room.is_nearly_full())
    }

    /// Frees the directories that have been retired for at least `age`. Blocks.
    pub(super) fn free_retired(&self, age: Duration) {
        let due: Vec<_> = self
            .retired
            .lock()
            .extract_if(.., |(_, since)| since.elapsed() >= age)
            .collect();
        for (segment, _) in due {
            self.dir.free(&self.dir.retired(segment));
            tracing::info!(node = %self.config.name, %segment, "freed a retired segment");
        }
    }
}
