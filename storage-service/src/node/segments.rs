//! The registry of a node's segments: finds the segment of a request, and opens it if necessary.
//!
//! ```text
//!   add ──▶ Closed ── request ──▶ Open ── retire, delete ──▶ Removed
//!             │  ▲──── idle ───────┘
//!             ├── cannot be opened ──▶ Unusable (later requests try again)
//!             └── has files of a later release ──▶ TooNew
//! ```
//! Invariant: a directory is open at most once. A segment is refused as unknown only if its directory is gone, because
//! the writer then replaces it. A request waits for a segment that is opening or closing.

mod add;
mod clone;
mod expire_archives;
mod idle;
mod remove;
mod rename;
mod restore;
mod restore_log;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::{Mutex, RwLock};
use quorum::{Refusal, Refused, RequestContext};
use tokio::task::spawn_blocking;
use tonic::Status;
use types::{Renaming, SegmentId, VolumeId};

pub use remove::Removal;

use super::data_dir::{DataDir, OpenError, io_error};
use super::{DataDirError, NoAnswer, NodeConfig, OpenSegment, VolumeLabel};
use crate::clock::Clock;
use crate::disk::{Disk, is_no_space};
use crate::log::KnownFrames;
use crate::segment::{ClosedSegment, META_FILE_NAME, PeerReports};

/// How many segments to open at the start without a request, so that they catch up with their peers.
const OPENED_AT_START: usize = 8;
/// How long to refuse requests after a segment could not be opened, before trying again.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

/// The segments of one node.
pub struct Segments {
    config: NodeConfig,
    clock: Clock,
    dir: DataDir,
    entries: RwLock<BTreeMap<SegmentId, Arc<Entry>>>,
    /// The node's own background work.
    pub(crate) tasks: Arc<crate::tasks::Tasks>,
    /// The time at which each retired directory was retired, or found at the start.
    retired: Mutex<Vec<(SegmentId, Instant)>>,
    /// A lock for the directory of each restore that is being worked on.
    restores: Mutex<BTreeMap<VolumeId, Arc<tokio::sync::Mutex<()>>>>,
    is_draining: AtomicBool,
    is_stopping: AtomicBool,
    /// Held while the node's file is written or a segment is assigned.
    administration: Mutex<()>,
}

/// Whether a segment is in service.
#[derive(Clone)]
pub enum Condition {
    Open(Arc<OpenSegment>),
    Closed(Arc<ClosedSegment>),
    Unusable {
        why: String,
        since: Instant,
    },
    /// Its files are left as they are, for a newer program.
    TooNew {
        why: String,
    },
    Removed,
}

/// One segment at one moment.
pub struct ListedSegment {
    pub segment: SegmentId,
    /// `None` if the directory does not show its volume.
    pub label: Option<VolumeLabel>,
    pub renaming: Option<Renaming>,
    pub condition: Condition,
}

struct Entry {
    segment: SegmentId,
    label: Option<VolumeLabel>,
    /// Overrides the label's name.
    renaming: Mutex<Option<Renaming>>,
    known_since: Instant,
    last_request: Mutex<Instant>,
    condition: Mutex<Condition>,
    /// Set until the next opening if this process has closed or cloned the segment, which then has no lease.
    known_frames: Mutex<Option<KnownFrames>>,
    /// Held while the segment is opened, closed or removed, by a task that is never canceled.
    transition: tokio::sync::Mutex<PeerReports>,
}

impl Condition {
    fn unusable(error: OpenError) -> Condition {
        match error {
            OpenError::Damaged(why) => Condition::Unusable {
                why,
                since: Instant::now(),
            },
            OpenError::TooNew(why) => Condition::TooNew { why },
        }
    }

    fn log_if_unusable(&self, dir: &DataDir, segment: SegmentId) {
        match self {
            Condition::Unusable { why, .. } => {
                tracing::error!(node = %dir.node, %segment, "the segment is damaged and does not vote: {why}");
            }
            Condition::TooNew { why } => {
                tracing::error!(node = %dir.node, %segment, "the segment does not vote: {why}");
            }
            Condition::Open(_) | Condition::Closed(_) | Condition::Removed => {}
        }
    }

    /// Reads the directory of a segment that is not open. Blocks.
    fn on_disk(dir: &DataDir, segment: SegmentId) -> Condition {
        dir.inspect(segment)
            .map_or_else(Condition::unusable, |closed| Condition::Closed(Arc::new(closed)))
    }

    /// Whether the segment is known to have no membership.
    pub fn is_unassigned(&self) -> bool {
        match self {
            Condition::Open(open) => open.segment.volume().is_none(),
            Condition::Closed(closed) => closed.meta.assignment.is_none(),
            Condition::Unusable { .. } | Condition::TooNew { .. } | Condition::Removed => false,
        }
    }
}

impl ListedSegment {
    pub fn volume(&self) -> Option<VolumeId> {
        self.label.as_ref().map(|label| label.volume)
    }
}

impl Entry {
    /// Reads a segment's directory. Blocks.
    fn load(dir: &DataDir, segment: SegmentId) -> Arc<Entry> {
        let condition = Condition::on_disk(dir, segment);
        let mut label = dir.label(segment);
        // The metadata has a checksum, and earlier versions wrote no label.
        if let Condition::Closed(closed) = &condition
            && let Some(assignment) = &closed.meta.assignment
        {
            label = Some(VolumeLabel {
                volume: assignment.volume,
                name: label.and_then(|label| label.name),
            });
        }
        condition.log_if_unusable(dir, segment);
        Arc::new(Entry {
            segment,
            label,
            renaming: Mutex::new(rename::load(dir, segment)),
            known_since: Instant::now(),
            last_request: Mutex::new(Instant::now()),
            condition: Mutex::new(condition),
            known_frames: Mutex::default(),
            transition: tokio::sync::Mutex::default(),
        })
    }

    fn condition(&self) -> Condition {
        self.condition.lock().clone()
    }

    fn note_request(&self) {
        *self.last_request.lock() = Instant::now();
    }
}

impl Segments {
    /// Lists the segments of a locked data directory, and opens none. Blocks.
    pub(super) fn load(config: NodeConfig, disk: Arc<dyn Disk>) -> Result<Segments, DataDirError> {
        let dir = DataDir {
            disk,
            root: config.data.clone(),
            node: config.name.clone(),
        };
        let is_draining = dir.prepare()?;
        let segments = dir.segments().map_err(io_error(&dir.root))?;
        let retired = dir.retired_segments().map_err(io_error(&dir.root))?;
        let entries = segments
            .into_iter()
            .map(|segment| (segment, Entry::load(&dir, segment)));
        Ok(Segments {
            clock: Clock::new(config.idle),
            entries: RwLock::new(entries.collect()),
            tasks: Arc::default(),
            retired: Mutex::new(
                retired
                    .into_iter()
                    .map(|segment| (segment, Instant::now()))
                    .collect(),
            ),
            is_draining: AtomicBool::new(is_draining),
            restores: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            administration: Mutex::new(()),
            config,
            dir,
        })
    }

    /// Opens the segments that were written to last.
    pub(super) async fn open_recent(self: &Arc<Self>) {
        let mut entries = self.entries();
        entries.sort_by_cached_key(|entry| {
            let meta = self.dir.segment(entry.segment).join(META_FILE_NAME);
            Reverse(meta.metadata().and_then(|file| file.modified()).ok())
        });
        entries.truncate(OPENED_AT_START);
        join_all(entries.into_iter().map(|entry| self.open(entry))).await;
    }

    /// Returns the time of the node's first start, because the lock file is never written.
    pub(crate) fn created_at(&self) -> Option<std::time::SystemTime> {
        self.config().data.join("LOCK").metadata().ok()?.modified().ok()
    }

    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// Returns the known followers of a closed segment. Blocks.
    pub(crate) fn read_followers(&self, segment: SegmentId) -> Option<Vec<quorum::follow::KnownFollower>> {
        crate::segment::ValueFile::read_followers(&*self.dir.disk, &self.dir.segment(segment))
    }

    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.dir.disk
    }

    /// Returns the free space on the node's disk, or 0 if it is not known.
    pub fn free_bytes(&self) -> u64 {
        self.dir.room().map_or(0, |room| room.free_bytes)
    }

    /// Lists all segments. This neither opens them nor counts as a request for them.
    pub fn list(&self) -> Vec<ListedSegment> {
        self.entries().iter().map(|entry| entry.listed()).collect()
    }

    /// Returns the segment that a request names, and opens it if it is closed.
    ///
    /// # Errors
    /// `NotMember` if the node has no such segment of that volume, `Damaged` if it cannot be opened, `failed_precondition` if it
    /// is too new.
    pub async fn find(self: &Arc<Self>, context: &RequestContext) -> Result<Arc<OpenSegment>, NoAnswer> {
        self.open(self.entry(context.volume, context.segment)?).await
    }

    /// Returns the segment for a peer's periodic question, which does not keep it open. A closed segment opens only if
    /// `has_news` for the peer.
    ///
    /// # Errors
    /// As for [`Segments::find`], and `unavailable` if the segment stays closed.
    pub async fn find_for_gossip(
        self: &Arc<Self>,
        context: &RequestContext,
        has_news: impl FnOnce(&ClosedSegment) -> bool,
    ) -> Result<Arc<OpenSegment>, NoAnswer> {
        let entry = self.entry(context.volume, context.segment)?;
        match entry.condition() {
            Condition::Open(open) => Ok(open),
            Condition::Closed(closed) if !has_news(&closed) => {
                Err(Status::unavailable("the segment is closed and has nothing newer").into())
            }
            _ => self.open(entry).await,
        }
    }

    /// Opens the segments of a volume, as far as they can be opened.
    pub async fn open_volume(self: &Arc<Self>, volume: VolumeId) {
        let mut entries = self.entries();
        entries.retain(|entry| entry.label.as_ref().is_some_and(|label| label.volume == volume));
        join_all(entries.into_iter().map(|entry| self.open(entry))).await;
    }

    /// Stops all segments. None opens afterwards.
    pub(super) async fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        let stop = |entry: Arc<Entry>| async move {
            let _transition = entry.transition.lock().await;
            let Condition::Open(open) = entry.condition() else {
                return;
            };
            open.end_tasks().await;
            if let Err(error) = spawn_blocking(move || open.stop()).await {
                tracing::error!(node = %self.config.name, segment = %entry.segment, "stopping the log has failed: {error}");
            }
        };
        join_all(self.entries().into_iter().map(stop)).await;
    }

    fn entries(&self) -> Vec<Arc<Entry>> {
        self.entries.read().values().cloned().collect()
    }

    fn entry(&self, volume: VolumeId, segment: SegmentId) -> Result<Arc<Entry>, NoAnswer> {
        let entry = self.entries.read().get(&segment).cloned();
        entry
            .filter(|entry| entry.label.as_ref().is_none_or(|label| label.volume == volume))
            .ok_or_else(|| self.unknown(segment))
    }

    async fn open(self: &Arc<Self>, entry: Arc<Entry>) -> Result<Arc<OpenSegment>, NoAnswer> {
        if let Condition::Open(open) = entry.condition() {
            entry.note_request();
            return Ok(open);
        }
        tokio::spawn(Arc::clone(self).open_in_turn(entry)).await?
    }

    async fn open_in_turn(self: Arc<Self>, entry: Arc<Entry>) -> Result<Arc<OpenSegment>, NoAnswer> {
        let segment = entry.segment;
        let mut reports = entry.transition.lock().await;
        self.check_running()?;
        let known_problem = match entry.condition() {
            Condition::Open(open) => {
                entry.note_request();
                return Ok(open);
            }
            Condition::Removed => return Err(self.unknown(segment)),
            Condition::Unusable { why, since } if since.elapsed() < REOPEN_PAUSE => {
                return Err(self.cannot_open(segment, &OpenError::Damaged(why)));
            }
            Condition::Unusable { why, .. } => Some(OpenError::Damaged(why)),
            Condition::TooNew { why } => return Err(self.cannot_open(segment, &OpenError::TooNew(why))),
            Condition::Closed(_) => None,
        };
        let _reservation = self.check_descriptors()?;
        let (this, known) = (Arc::clone(&self), entry.known_frames.lock().take());
        let _permit = match &self.config.derived.memory {
            Some(budget) if known.is_none() => budget.recoveries.acquire().await.ok(),
            _ => None,
        };
        self.check_running()?;
        let unused_for = match known {
            Some(_) => self.config.lease,
            None => entry.last_request.lock().elapsed(),
        };
        let name = entry.listed().label.and_then(|label| label.name);
        let opened = spawn_blocking(move || {
            this.dir.inspect(segment)?;
            OpenSegment::open(
                Arc::clone(this.disk()),
                &this.dir.segment(segment),
                &this.config,
                &this.clock,
                name,
                unused_for,
                &known.unwrap_or_default(),
            )
            .map_err(|error| OpenError::Damaged(error.to_string()))
        });
        match opened
            .await
            .unwrap_or_else(|panic| Err(OpenError::Damaged(panic.to_string())))
        {
            Ok(open) => {
                let open = Arc::new(open);
                open.segment.restore_reports(std::mem::take(&mut reports));
                open.start_tasks();
                entry.note_request();
                *entry.condition.lock() = Condition::Open(Arc::clone(&open));
                tracing::info!(node = %self.config.name, %segment, scl = %open.segment.log().scl(), "opened a segment");
                Ok(open)
            }
            Err(error) => {
                let condition = Condition::unusable(error.clone());
                if known_problem.as_ref() != Some(&error) {
                    condition.log_if_unusable(&self.dir, segment);
                }
                *entry.condition.lock() = condition;
                Err(self.cannot_open(segment, &error))
            }
        }
    }

    fn cannot_open(&self, segment: SegmentId, error: &OpenError) -> NoAnswer {
        match error {
            OpenError::Damaged(why) => {
                self.refuse(Refusal::Damaged, &format!("cannot open segment {segment}: {why}"))
            }
            // Not a refusal: a writer of 0.1.0 replaces a member within seconds of one that it does not know.
            OpenError::TooNew(why) => {
                Status::failed_precondition(format!("node {}: {why}", self.config.name)).into()
            }
        }
    }

    fn check_running(&self) -> Result<(), NoAnswer> {
        if self.is_stopping.load(Ordering::SeqCst) {
            return Err(Status::unavailable("the node is stopping").into());
        }
        Ok(())
    }

    fn unknown(&self, segment: SegmentId) -> NoAnswer {
        self.refuse(
            Refusal::NotMember,
            &format!("does not keep segment {segment} of this volume"),
        )
    }

    fn refuse(&self, reason: Refusal, predicate: &str) -> NoAnswer {
        Refused::plain(reason, format!("node {} {predicate}", self.config.name)).into()
    }

    fn disk_failure(&self, error: &io::Error) -> NoAnswer {
        if is_no_space(error) {
            return self.refuse(Refusal::NoSpace, "has a full disk");
        }
        Status::internal(format!("node {}: {error}", self.config.name)).into()
    }
}
