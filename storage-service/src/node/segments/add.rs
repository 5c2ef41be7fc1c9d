//! New segments: whether the node takes them, their directories, and their first membership.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorum::Refusal;
use quorum::segment::{CreateRequest, SegmentMeta};
use tokio::task::spawn_blocking;
use tonic::Status;
use types::{SegmentId, VolumeId};

use super::{Condition, Entry, ListedSegment, Segments};
use crate::derived::remove_directory;
use crate::descriptors::Reservation;
use crate::disk::Room;
use crate::node::archiver::DRILL_FILE;
use crate::node::{NoAnswer, VolumeLabel};
use crate::segment::Segment;

/// The free space that a new segment requires, in percent of its expected size.
const ROOM_PERCENT: u64 = 130;

impl Segments {
    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    /// Persists whether the node refuses new segments. Blocks.
    ///
    /// # Errors
    /// The disk fails.
    pub fn set_draining(&self, is_draining: bool) -> Result<(), NoAnswer> {
        let _administration = self.administration.lock();
        self.dir
            .save_node_file(is_draining)
            .map_err(|error| self.disk_failure(&error))?;
        self.is_draining.store(is_draining, Ordering::Relaxed);
        tracing::info!(node = %self.config.name, is_draining, "the mark for draining was set");
        Ok(())
    }

    /// Creates an empty segment that will get `needed_bytes` of pages. Blocks.
    ///
    /// # Errors
    /// `NoSpace` if the node is draining or has too little room or memory, or the disk fails.
    pub fn add_empty(
        &self,
        label: &VolumeLabel,
        needed_bytes: u64,
        is_drill: bool,
    ) -> Result<SegmentId, NoAnswer> {
        // A replacement is more important than the memory budget.
        if needed_bytes == 0 {
            self.check_memory()?;
        }
        self.check_segment_limit(needed_bytes)?;
        // A copy of pages is of no use without room for the log that follows them.
        let log_bytes = if needed_bytes > 0 {
            self.config.log.file_bytes
        } else {
            0
        };
        self.check_room(needed_bytes.saturating_add(log_bytes))?;
        self.add(label, |dir, segment| {
            if is_drill {
                self.disk().replace(&dir.join(DRILL_FILE), &[])?;
            }
            self.link_pages_of_damaged(label.volume, &dir.join("derived"));
            let meta = SegmentMeta::formatted(self.config.name.clone(), segment);
            Segment::format(&**self.disk(), dir, &meta)
        })
    }

    /// Leaves the pages of the volume's segment in `root`, if its log is damaged. They hold only durable records, so they are as good as
    /// a peer's, and are checked in the same way. A failure only costs the time to copy those.
    fn link_pages_of_damaged(&self, volume: VolumeId, root: &Path) {
        for other in self.list() {
            if other.volume() == Some(volume)
                && let Condition::Open(open) = &other.condition
                && open.segment.is_damaged()
            {
                let Err(error) = open.derived.link_copy(other.segment, root) else {
                    return;
                };
                tracing::info!(node = %self.config.name, segment = %other.segment, %error, "its pages cannot be kept");
                remove_directory(root);
            }
        }
    }

    /// Checks that the node takes a new segment of this size. Blocks.
    pub(super) fn check_room(&self, needed_bytes: u64) -> Result<(), NoAnswer> {
        if self.is_draining() {
            return Err(self.refuse(Refusal::NoSpace, "is draining and takes no new segments"));
        }
        self.check_descriptors()?;
        // A copy of pages leaves the last tenth of the disk to the logs.
        let total = self.dir.room().map_or(0, |room| room.total_bytes);
        let reserve = if needed_bytes > 0 { total / 10 } else { 0 };
        let required = needed_bytes.saturating_mul(ROOM_PERCENT) / 100 + reserve;
        if self.free_bytes() < required && required < total {
            self.free_retired(Duration::ZERO);
        }
        let free = self.free_bytes();
        if free < required {
            let lack = format!(
                "has {} MB free, but the segment requires {} MB",
                free >> 20,
                required >> 20
            );
            return Err(self.refuse(Refusal::NoSpace, &lack));
        }
        Ok(())
    }

    /// Returns the size of the largest segment that [`Segments::add_empty`] would take. Blocks.
    pub fn room_bytes(&self) -> u64 {
        let reserve = self.dir.room().map_or(0, |room| room.total_bytes / 10);
        let usable = self.free_bytes().saturating_sub(reserve) / ROOM_PERCENT * 100;
        let limit = self.config.max_segment_bytes.unwrap_or(u64::MAX);
        usable.saturating_sub(self.config.log.file_bytes).min(limit)
    }

    /// Checks that a segment of this size would be within the node's limit.
    pub(super) fn check_segment_limit(&self, needed_bytes: u64) -> Result<(), NoAnswer> {
        match self.config.max_segment_bytes {
            Some(limit) if needed_bytes > limit => {
                let lack = format!(
                    "has a max_segment_bytes of {} MB, but the segment requires {} MB",
                    limit >> 20,
                    needed_bytes.div_ceil(1 << 20)
                );
                Err(self.refuse(Refusal::NoSpace, &lack))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the memory budget covers the segment of another volume.
    pub(super) fn check_memory(&self) -> Result<(), NoAnswer> {
        match &self.config.derived.memory {
            Some(budget) if budget.is_used_up() => {
                let lack = format!(
                    "takes no new volume: its memory_bytes cover {} open segments",
                    budget.max_segments()
                );
                Err(self.refuse(Refusal::NoSpace, &lack))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the process can afford another open segment. The error is not a refusal, because a writer replaces a member
    /// that refuses within seconds.
    pub(super) fn check_descriptors(&self) -> Result<Reservation, NoAnswer> {
        let entries = self.entries().into_iter();
        let open = entries.filter(|entry| matches!(entry.condition(), Condition::Open(_)));
        Reservation::take(open.count()).map_err(|shortage| {
            Status::resource_exhausted(format!("node {} {shortage}", self.config.name)).into()
        })
    }

    /// Returns the size of the node's disk and its free space, if they are known.
    pub fn disk_space(&self) -> Option<Room> {
        self.dir.room()
    }

    /// Adds a closed segment under a new UUID. `fill` gets an empty directory under a temporary name, and must sync what it
    /// puts there. Blocks.
    ///
    /// # Errors
    /// `fill` or the disk fails. No segment is added then.
    pub fn add(
        &self,
        label: &VolumeLabel,
        fill: impl FnOnce(&Path, SegmentId) -> io::Result<()>,
    ) -> Result<SegmentId, NoAnswer> {
        self.add_as(SegmentId::random(), label, fill)
    }

    pub(super) fn add_as(
        &self,
        segment: SegmentId,
        label: &VolumeLabel,
        fill: impl FnOnce(&Path, SegmentId) -> io::Result<()>,
    ) -> Result<SegmentId, NoAnswer> {
        self.check_running()?;
        self.check_descriptors()?;
        let temporary = self.dir.temporary(segment);
        let create = || {
            self.disk().create_dir_all(&temporary)?;
            fill(&temporary, segment)?;
            self.dir.save_label(&temporary, label)?;
            self.dir.rename(&temporary, &self.dir.segment(segment))
        };
        if let Err(error) = create() {
            self.dir.free(&temporary);
            return Err(self.disk_failure(&error));
        }
        let entry = Entry::load(&self.dir, segment);
        self.entries.write().insert(segment, entry);
        tracing::info!(node = %self.config.name, %segment, volume = %label.volume, "created a segment");
        Ok(segment)
    }

    /// Gives a segment its first membership.
    ///
    /// # Errors
    /// As for [`Segments::find`], or the segment refuses, or the request would create an existing volume again.
    pub async fn assign(self: &Arc<Self>, request: CreateRequest) -> Result<(), NoAnswer> {
        let (volume, segment) = (request.volume, request.segment);
        let open = self.open(self.entry(volume, segment)?).await?;
        let this = Arc::clone(self);
        let assign = move || {
            let _administration = this.administration.lock();
            // Two clients that create the same volume must not both succeed: each would have a quorum of its own.
            let creates_volume =
                request.membership.version == 1 && request.membership.member(segment).is_some();
            let is_rival = |other: &ListedSegment| {
                other.segment != segment && other.volume() == Some(volume) && !other.condition.is_unassigned()
            };
            if creates_volume && this.list().iter().any(is_rival) {
                return Err(this.refuse(Refusal::Membership, &format!("already keeps volume {volume}")));
            }
            Ok(open.segment.create(request)?)
        };
        spawn_blocking(assign).await?
    }
}
