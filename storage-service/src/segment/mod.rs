//! One segment: the quorum's state machine, with a disk, a log and peers around it.
//!
//! ```text
//!  Promise, Start, Create, Import ──▶ control (one at a time, blocking) ──▶ machine ──▶ commands
//!  Append ──▶ append ──▶ machine, then log queue            (one short lock)
//!  a sync of the log ──▶ observer ──▶ machine ──▶ LogView (watch): replies, derived state, Start
//!  catch_up: gossip, pulls        mend_log: damaged places        join: a log without a base
//!  upkeep: metadata, trimming, a disk that was full               mend_tail: a log that has lost its end
//! ```
//! Invariant: no change is reported before it is persisted. To ensure this, the [`LogView`] is published only when a
//! control request has ended.

mod announce;
mod append;
mod archive_reports;
pub mod catch_up;
mod closed;
mod control;
mod floor_file;
mod followers;
mod fork;
mod join;
mod mend_log;
mod mend_tail;
mod meta_file;
mod orders;
mod shares;
mod slots;
mod upkeep;
mod values;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use quorum::segment::{SegmentMachine, SegmentMeta};
use quorum::values::ValueKey;
use quorum::{Monotonic, Refused, RequestContext};
use tls::Tls;
use tokio::sync::{Notify, watch};
use types::{AzName, History, Lsn, Membership, NodeName, SegmentId, Share, VolumeId};
use wal::WalLayout;

pub use append::{AppendOutcome, ack_of};
pub use archive_reports::REPORT_LIFE;
pub use closed::{ClosedSegment, PeerReports};
pub(crate) use meta_file::downgrade_meta;
pub use meta_file::{FILE_NAME as META_FILE_NAME, MetaFileError};
pub(crate) use slots::newer_slots_format;
pub(crate) use values::ValueFile;

use crate::abort::AbortOnPanic;
use crate::clock::Clock;
use crate::disk::{Disk, is_no_space};
use crate::log::{DiskPressure, HotLog, KnownFrames, LogError, LogObserver, LogSettings, LogView, OpenLog};
use catch_up::Peer;
use floor_file::FloorFile;
use meta_file::MetaFile;
use slots::SlotsFile;

/// The operations that the segment needs from the derived state.
pub trait DerivedState: Send + Sync + 'static {
    /// Goes back to `to`. Returns when no read can see anything above it.
    fn cut(&self, to: Lsn);
    /// Returns the floor of the log: no record that ends at or below it is needed.
    fn log_floor(&self) -> Lsn;
    /// Returns the share of the pages, or `None` without an intact store.
    fn share(&self) -> Option<Share> {
        None
    }
    /// Does periodic maintenance. May block.
    fn upkeep(&self);
    /// Called when the disk is nearly full, so that less of the log is needed soon.
    fn hurry(&self) {}
    /// Whether the writer is asked to stop ordinary writes.
    fn is_low_on_space(&self) -> bool {
        false
    }
    /// Removes the snapshots that have expired, and those whose room the log needs.
    fn expire_snapshots(&self, _pressure: DiskPressure) {}
    /// Durably discards all pages, because they do not belong to the log that comes next.
    ///
    /// # Errors
    /// The disk fails.
    fn discard(&self) -> io::Result<()> {
        Ok(())
    }
}

/// The settings of a segment.
pub struct SegmentSettings {
    pub node: NodeName,
    pub az: AzName,
    pub lease: Duration,
    /// How often to exchange reports with peers.
    pub gossip_interval: Duration,
    pub log: LogSettings,
    /// TLS for connections to peers; `None` for connections in the clear.
    pub tls: Option<Tls>,
    /// The clock for periodic tasks.
    pub clock: Clock,
}

/// The segment cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum SegmentError {
    #[error(transparent)]
    Meta(#[from] MetaFileError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("starting the log's writer thread: {0}")]
    Thread(#[source] io::Error),
}

struct Guarded {
    machine: SegmentMachine,
    /// Increases with every change that is to be persisted, so that an older write never replaces a newer one.
    sequence: u64,
    /// Whether a control request is being carried out, or the start of an epoch that the log has reached is being
    /// persisted. Until that ends, nothing is appended and nothing is published.
    in_control: bool,
}

/// One segment.
pub struct Segment {
    settings: SegmentSettings,
    segment: SegmentId,
    state: Mutex<Guarded>,
    /// Held by the control request that is being carried out.
    control: Mutex<()>,
    /// Notified when `in_control` becomes false.
    control_ended: Condvar,
    log: Arc<HotLog>,
    meta: MetaFile,
    floor: FloorFile,
    slots: SlotsFile,
    values: [ValueFile; ValueKey::COUNT],
    pub(crate) tasks: Arc<crate::tasks::Tasks>,
    follower_news: followers::FollowerNews,
    pub orders: orders::Orders,
    pub archive: archive_reports::ArchiveReports,
    view: watch::Sender<LogView>,
    derived: OnceLock<Arc<dyn DerivedState>>,
    /// The last report of each peer.
    peers: Mutex<Vec<Peer>>,
    offers: Mutex<Vec<join::OpenOffer>>,
    /// The reason why this segment is left behind. Set while no peer's log reaches back to the end of this one.
    left_behind: Mutex<Option<String>>,
    /// Whether a reader has found something in the log that was never written.
    is_log_suspect: AtomicBool,
    /// Whether a peer whose log ends elsewhere has asked since the last round of gossip.
    has_differing_peer: AtomicBool,
    /// The LSN up to which a reader needs log that is not known to be durable.
    log_demand: AtomicU64,
    /// Wakes the catch-up task.
    catch_up_now: Notify,
    origin: Instant,
}

impl Segment {
    /// Makes the existing directory `dir` a segment with this metadata.
    ///
    /// # Errors
    /// The disk fails.
    pub fn format(disk: &dyn Disk, dir: &Path, meta: &SegmentMeta) -> io::Result<()> {
        MetaFile::format(disk, dir, meta)
    }

    /// Opens the segment in `dir`. Its owner's lease counts as renewed `unused_for` ago: no request has reached the segment
    /// since then.
    ///
    /// # Errors
    /// The directory does not belong to this node, or no longer does, or it cannot be read.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        settings: SegmentSettings,
        unused_for: Duration,
    ) -> Result<Arc<Segment>, SegmentError> {
        Segment::open_known(disk, dir, settings, unused_for, &KnownFrames::default())
    }

    /// Like [`Segment::open`], for log files that this process has had open.
    pub(crate) fn open_known(
        disk: Arc<dyn Disk>,
        dir: &Path,
        settings: SegmentSettings,
        unused_for: Duration,
        known: &KnownFrames,
    ) -> Result<Arc<Segment>, SegmentError> {
        let (meta_file, meta) = MetaFile::open(Arc::clone(&disk), dir, &settings.node)?;
        let slots = SlotsFile::open(Arc::clone(&disk), dir);
        let values = ValueKey::all().map(|name| ValueFile::open(Arc::clone(&disk), dir, name));
        let floor = FloorFile::new(Arc::clone(&disk), dir);
        let open = OpenLog {
            disk,
            dir: dir.join("log"),
            segment: meta.segment,
            history: effective_history(&meta),
            layout: meta.base.map(|complete| WalLayout::new(&complete.facts)),
            settings: settings.log,
        };
        let (log, found) = HotLog::open_known(open, floor.load()..meta.scl, known)?;
        let segment = meta.segment;
        let has_base = meta.base.is_some();
        let (scl, vdl) = if has_base {
            (found.scl, found.vdl)
        } else {
            (Lsn::INVALID, Lsn::INVALID)
        };
        if found.torn_bytes > 0 {
            tracing::info!(
                node = %settings.node,
                bytes = found.torn_bytes,
                "removed what followed the log's last frame: an incomplete write, or old content of a recycled file"
            );
        }
        let origin = Instant::now()
            .checked_sub(unused_for)
            .unwrap_or_else(Instant::now);
        let mut machine = SegmentMachine::recover(meta, scl, vdl, settings.lease, Monotonic::default());
        if let Some(damage) = found.damage.filter(|_| has_base) {
            machine.set_damaged(damage);
        }
        if has_base && log.is_tail_lost() {
            machine.lose_tail(scl);
        }
        machine.set_holes(mend_log::describe(&log.holes()));
        if let Some(trouble) = machine.trouble() {
            tracing::error!(node = %settings.node, "the segment is damaged and does not vote: {trouble}");
        }
        let view = watch::Sender::new(view_of(&machine));
        let name = settings.node.clone();
        let opened = Arc::new(Segment {
            settings,
            segment,
            state: Mutex::new(Guarded {
                machine,
                sequence: 0,
                in_control: false,
            }),
            control: Mutex::new(()),
            control_ended: Condvar::new(),
            log,
            meta: meta_file,
            floor,
            slots,
            values,
            tasks: Arc::default(),
            follower_news: followers::FollowerNews::default(),
            orders: orders::Orders::default(),
            archive: archive_reports::ArchiveReports::default(),
            view,
            derived: OnceLock::new(),
            peers: Mutex::new(Vec::new()),
            offers: Mutex::default(),
            left_behind: Mutex::new(None),
            is_log_suspect: AtomicBool::new(false),
            has_differing_peer: AtomicBool::new(false),
            log_demand: AtomicU64::new(0),
            catch_up_now: Notify::new(),
            origin,
        });
        opened.follow_log();
        let observer: Arc<dyn LogObserver> = opened.clone();
        opened
            .log
            .run(&name.0, Arc::downgrade(&observer))
            .map_err(SegmentError::Thread)?;
        Ok(opened)
    }

    /// Sets the derived state that follows the log. This happens once, before requests arrive.
    pub fn set_derived(&self, derived: Arc<dyn DerivedState>) {
        assert!(
            self.derived.set(derived).is_ok(),
            "the derived state is set already"
        );
        self.give_up_what_nobody_needs();
    }

    pub fn id(&self) -> SegmentId {
        self.segment
    }

    pub fn settings(&self) -> &SegmentSettings {
        &self.settings
    }

    pub fn clock(&self) -> &Clock {
        &self.settings.clock
    }

    pub fn log(&self) -> &Arc<HotLog> {
        &self.log
    }

    /// Returns a receiver that follows the segment's state.
    pub fn subscribe(&self) -> watch::Receiver<LogView> {
        self.view.subscribe()
    }

    pub fn now(&self) -> Monotonic {
        Monotonic(self.origin.elapsed())
    }

    /// Gives `look` access to the state machine, under its lock.
    pub fn with_machine<T>(&self, look: impl FnOnce(&SegmentMachine) -> T) -> T {
        look(&self.state.lock().machine)
    }

    /// Checks whether a request is for this segment.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn check_context(&self, context: &RequestContext) -> Result<(), Box<Refused>> {
        self.with_machine(|machine| machine.check_context(context, self.now()))
    }

    /// Returns the volume that this segment belongs to, or `None` if there is none yet.
    pub fn volume(&self) -> Option<VolumeId> {
        self.with_machine(|machine| {
            machine
                .meta()
                .assignment
                .as_ref()
                .map(|assignment| assignment.volume)
        })
    }

    /// Returns the volume's members, or `None` if there is no volume yet.
    pub fn membership(&self) -> Option<Membership> {
        self.with_machine(|machine| {
            let assignment = machine.meta().assignment.as_ref()?;
            Some(assignment.membership.clone())
        })
    }

    /// Marks the segment as damaged after a failed check. It does not vote from then on.
    pub fn set_damaged(&self, message: String) {
        tracing::error!(node = %self.settings.node, "the segment is damaged and does not vote: {message}");
        self.state.lock().machine.set_damaged(message);
    }

    /// Whether the segment does not vote because of damage.
    pub fn is_damaged(&self) -> bool {
        self.with_machine(|machine| machine.check_undamaged(self.now()).is_err())
    }

    /// Writes and syncs the queued records, and records how far the log reaches. Nothing is accepted afterwards.
    pub fn stop(&self) {
        self.log.stop();
        self.refresh_meta();
        if let Some(derived) = self.derived.get() {
            self.floor.save(derived.log_floor().min(self.log.scl()));
        }
    }

    /// Publishes the view if it has changed. During a control request it does nothing, because the request publishes
    /// the view when it ends.
    fn publish(&self, guarded: &Guarded) {
        if guarded.in_control {
            return;
        }
        let view = view_of(&guarded.machine);
        self.view.send_if_modified(|published| {
            let changed = *published != view;
            if changed {
                self.clock().note_activity();
            }
            *published = view;
            changed
        });
    }

    /// Wakes everything that waits for the view, even if it has not changed, so that messages that arrived during a
    /// control request are processed.
    fn wake_all(&self) {
        self.view.send_modify(|_| {});
    }

    /// Locks the state for a change of the metadata, or for a peer's records, once no other such change is under way. The
    /// caller has the control lock.
    fn lock_when_settled(&self) -> MutexGuard<'_, Guarded> {
        let mut guarded = self.state.lock();
        while guarded.in_control {
            self.control_ended.wait(&mut guarded);
        }
        guarded
    }

    /// Ends what [`Guarded::in_control`] stands for.
    fn lock_and_settle(&self) -> MutexGuard<'_, Guarded> {
        let mut guarded = self.state.lock();
        guarded.in_control = false;
        self.control_ended.notify_all();
        guarded
    }

    /// Reports to the machine how far the log reaches. The log may have grown without the machine: it may have reached
    /// a Start that was accepted before a restart, or the disk may have had no room for the metadata. During a control
    /// request, this does nothing, because the request does it when it ends.
    fn follow_log(&self) {
        let _abort = AbortOnPanic;
        let mut guarded = self.state.lock();
        if guarded.in_control || guarded.machine.meta().base.is_none() {
            return;
        }
        // The metadata changes only if the log reaches an accepted Start.
        let before = guarded
            .machine
            .meta()
            .starting
            .is_some()
            .then(|| guarded.machine.clone());
        // The log's end is read under the machine's lock. An earlier value may be below what another thread has reported.
        let to_persist = guarded.machine.log_synced(self.log.scl());
        let Some(meta) = to_persist else {
            self.publish(&guarded);
            return;
        };
        guarded.sequence += 1;
        guarded.in_control = true;
        let sequence = guarded.sequence;
        drop(guarded);
        let persisted = self.meta.persist(&meta, sequence);
        let mut guarded = self.lock_and_settle();
        match (persisted, before) {
            (Ok(()), _) => {
                drop(guarded);
                // More may have become durable meanwhile.
                self.follow_log();
            }
            (Err(error), Some(before)) if is_no_space(&error) => {
                tracing::warn!(node = %self.settings.node, "the disk is full: the epoch will start on this node when there is room");
                guarded.machine.take_back(before);
            }
            (Err(error), _) => self.latch_meta_failure(&mut guarded, &error),
        }
        self.wake_all();
    }

    /// Marks the segment as damaged because memory and disk may differ: only a restart shows which content counts.
    fn latch_meta_failure(&self, guarded: &mut Guarded, error: &io::Error) {
        let message =
            format!("its metadata cannot be written ({error}); restart the node when the disk works again");
        tracing::error!(node = %self.settings.node, "{message}");
        guarded.machine.set_damaged(message);
    }
}

impl LogObserver for Segment {
    fn synced(&self, _scl: Lsn) {
        self.follow_log();
    }

    fn failed(&self, error: &io::Error) {
        let is_near_limit = self
            .log
            .disk_limit
            .get()
            .is_some_and(|limit| limit.room().is_low(0));
        let message = if is_no_space(error) && is_near_limit {
            "the segment has reached the node's max_segment_bytes".to_owned()
        } else if is_no_space(error) {
            "the disk is full".to_owned()
        } else {
            format!("the disk has failed ({error}); restart the node when the disk works again")
        };
        tracing::error!(node = %self.settings.node, "the segment does not accept writes: {message}");
        let mut guarded = self.state.lock();
        guarded.machine.set_read_only(Some(message));
        drop(guarded);
        // Wake the connections whose records were discarded.
        self.wake_all();
    }

    fn damaged(&self, error: &io::Error) {
        self.suspect_log(error);
    }
}

/// Returns the history that determines which frames count. The history of an accepted Start reaches further than the
/// adopted one.
fn effective_history(meta: &SegmentMeta) -> History {
    match &meta.starting {
        Some(target) => target.history.clone(),
        None => meta.history.clone(),
    }
}

fn view_of(machine: &SegmentMachine) -> LogView {
    LogView {
        scl: machine.scl(),
        vdl: machine.vdl(),
        pgmrpl: machine.pgmrpl(),
        promised: machine.promised(),
        started: machine.started(),
    }
}
