//! Sends the log to the segments, on one ordered stream each. No stream waits for another.
//!
//! ```text
//!            ┌─ lane ─ feed ══▶ segment 1 ══▶ replies ─┐
//!  append ─▶ window ─ lane ─ feed ══▶ segment 2 ══▶ … ─┼─▶ watermarks ─▶ Durability
//!            └─ lane ─ feed ══▶ segment 6 ══▶ replies ─┘
//! ```
//!
//! [`Appender::append`] never waits and never fails. It puts a batch into the window and wakes the feeds. The
//! sessions poll the feeds and write to the sockets, so on a current-thread runtime the bytes are sent before the runtime
//! sleeps again. What a stream cannot take yet waits and is then sent as one message. A stream that falls behind the
//! window reads from the [`WalSource`]. A segment that falls behind even that is brought up to date by its peers.
//!
//! `quorum::watermark` decides what is durable, and `quorum::follow::LossGate` how much of that may be acknowledged. This module only
//! carries messages and does not know what a record is.

mod addresses;
mod feed;
mod lane;
mod members;
mod session;
mod shares;
mod source;
mod stats;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorum::follow::{BoundReport, LossBound, LossGate};
use quorum::quota::QuotaReport;
use quorum::watermark::{SegmentReport, Watermarks};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use types::{Epoch, Lsn, SegmentId, ShareCount};

pub use self::lane::LaneState;
use self::members::{Link, Members};
pub use self::source::{NoWalSource, WalBatch, WalSource, WalSourceError};
pub use self::stats::{LatencyStats, SegmentStats};
use self::window::Window;
use crate::{Attachment, ConfigError, Fenced, Transport, lease_clock};

/// Limits for the data in flight, and for the time without a message to an idle segment.
#[derive(Clone, Copy, Debug)]
pub struct AppendLimits {
    /// The most messages with records that one segment may leave unacknowledged, when at least `pipelined_bytes` are
    /// waiting.
    pub messages_in_flight: usize,
    /// With less than this to send, a message waits until the previous one is acknowledged, and grows in the meantime.
    /// Every message costs a sync and two context switches, whatever its size. To a far segment, such messages overlap all the same.
    pub pipelined_bytes: usize,
    /// How long such a small message waits for a segment whose last acknowledgement came after the quorum's. The segments that
    /// formed that quorum never wait, so a commit is delayed only if one of them slows down. The message also gives way to
    /// commits that wait for the quorum, for as long again at most. Now and then it is not deferred, so that a segment can
    /// return to the quorum.
    pub deferral: Duration,
    /// Has no effect.
    pub least_hedge: Duration,
    /// Sending to a segment pauses at this many unacknowledged bytes of records.
    pub bytes_in_flight: usize,
    /// Bytes of records in one message. A larger record takes several messages.
    pub message_bytes: usize,
    /// Keep at least this many bytes of the newest records for streams that have not sent them yet.
    pub window_bytes: usize,
    /// The longest time without a message to a segment. A starting server's lease lasts a few times as long.
    pub heartbeat: Duration,
    /// The longest time without a message to a segment when there is a new VDL to report. It is shorter for a segment from which a
    /// follower streams.
    pub vdl_news: Duration,
}

impl AppendLimits {
    pub const DEFAULT: AppendLimits = AppendLimits {
        messages_in_flight: 8,
        pipelined_bytes: 64 << 10,
        deferral: Duration::from_millis(12),
        least_hedge: Duration::from_millis(3),
        bytes_in_flight: 4 << 20,
        message_bytes: 1 << 20,
        window_bytes: 4 << 20,
        heartbeat: Duration::from_secs(1),
        vdl_news: Duration::from_millis(200),
    };
}

impl Default for AppendLimits {
    fn default() -> AppendLimits {
        AppendLimits::DEFAULT
    }
}

/// The durable part of the log, as far as the writer knows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Durability {
    /// Everything below it is held by a write quorum. [`Lsn::INVALID`] until a write quorum has answered.
    pub vdl: Lsn,
    /// Commits up to here may be acknowledged. It is the VDL, unless a bound on loss makes them wait for a follower.
    pub acknowledged: Lsn,
    /// Set once and forever when the segments that have not promised a later epoch are no longer a write quorum.
    pub fenced: Option<Arc<Fenced>>,
}

/// Chooses the runtime for the stream to a page member.
#[doc(hidden)]
pub type Senders = Arc<dyn Fn() -> Handle + Send + Sync>;

/// The streams to the members. Dropping the appender ends them.
pub struct Appender {
    pub(crate) shared: Arc<Shared>,
    finder: JoinHandle<()>,
}

/// Locks are taken in this order: members, watermarks, a lane, window. The gate is locked last.
pub(crate) struct Shared {
    epoch: Epoch,
    members: watch::Sender<Members>,
    /// More addresses at which to look for members and for spare nodes.
    pub configured: watch::Sender<Vec<String>>,
    /// Operators' orders that segments have passed on: a member, and the address for its replacement.
    pub orders: Mutex<BTreeMap<SegmentId, String>>,
    /// The same for a split: the number of shares, and addresses for new members.
    pub split_order: Mutex<(Option<ShareCount>, BTreeSet<String>)>,
    limits: AppendLimits,
    pub transport: Transport,
    window: Mutex<Window>,
    watermarks: Mutex<Watermarks>,
    gate: Arc<Mutex<LossGate>>,
    durability: watch::Sender<Durability>,
    /// The VDL in `durability`, for the feeds.
    vdl: AtomicU64,
    pgmrpl: AtomicU64,
    /// Set once the writer is about to stop.
    is_leaving: AtomicBool,
    source: Arc<dyn WalSource>,
    senders: Senders,
}

impl Appender {
    /// Opens streams to all members of the attachment's membership, in the background, on the current tokio runtime.
    ///
    /// `appended_to` is where the next batch begins: `attachment.vdl` for a server that has just attached.
    ///
    /// # Errors
    /// If a member's address is invalid.
    pub fn start(
        attachment: Attachment,
        appended_to: Lsn,
        source: Arc<dyn WalSource>,
        limits: AppendLimits,
        transport: Transport,
    ) -> Result<Appender, ConfigError> {
        let senders = Arc::new(Handle::current);
        Appender::start_with_senders(senders, attachment, appended_to, source, limits, transport)
    }

    /// Like [`Appender::start`], with the streams to page members on other runtimes.
    ///
    /// # Errors
    /// If a member's address is invalid.
    #[doc(hidden)]
    pub fn start_with_senders(
        senders: Senders,
        attachment: Attachment,
        appended_to: Lsn,
        source: Arc<dyn WalSource>,
        limits: AppendLimits,
        transport: Transport,
    ) -> Result<Appender, ConfigError> {
        let gate = Arc::new(Mutex::new(LossGate::new(appended_to)));
        Appender::start_with(gate, senders, attachment, appended_to, source, limits, transport)
    }

    /// Starts the appender that continues this one's log under a renewed epoch. It keeps the state of the bound on loss.
    ///
    /// # Errors
    /// If a member's address is invalid.
    pub fn renewed(&self, attachment: Attachment) -> Result<Appender, ConfigError> {
        let shared = &self.shared;
        Appender::start_with(
            shared.gate.clone(),
            shared.senders.clone(),
            attachment,
            self.appended_to(),
            shared.source.clone(),
            shared.limits,
            shared.transport.clone(),
        )
    }

    fn start_with(
        gate: Arc<Mutex<LossGate>>,
        senders: Senders,
        attachment: Attachment,
        appended_to: Lsn,
        source: Arc<dyn WalSource>,
        limits: AppendLimits,
        transport: Transport,
    ) -> Result<Appender, ConfigError> {
        let membership = attachment.membership.clone();
        let (durability, _) = watch::channel(Durability {
            vdl: Lsn::INVALID,
            acknowledged: Lsn::INVALID,
            fenced: None,
        });
        let shared = Arc::new(Shared {
            window: Mutex::new(Window::new(appended_to, limits.window_bytes)),
            watermarks: Mutex::new(Watermarks::new(attachment.epoch, attachment.quorum())),
            gate,
            durability,
            vdl: AtomicU64::new(0),
            pgmrpl: AtomicU64::new(0),
            is_leaving: AtomicBool::new(false),
            source,
            senders,
            limits,
            transport,
            configured: watch::Sender::default(),
            orders: Mutex::default(),
            split_order: Mutex::default(),
            epoch: attachment.epoch,
            members: watch::Sender::new(Members::without_links(attachment)),
        });
        shared.count_under(membership)?;
        let finder = tokio::spawn(addresses::keep(shared.clone()));
        Ok(Appender { shared, finder })
    }

    /// Queues a batch for every segment and returns immediately.
    ///
    /// # Panics
    /// If the batch does not follow the previous one.
    pub fn append(&self, batch: WalBatch) {
        let end = batch.end;
        let now = Instant::now();
        self.shared.window.lock().push(batch);
        let mut lowest_scl = end;
        for link in &self.shared.members.borrow().links {
            let mut lane = link.lane.lock();
            lane.on_appended(end, now);
            lowest_scl = lowest_scl.min(lane.scl);
        }
        self.shared.window.lock().release(lowest_scl);
    }

    /// Also looks for the members at these addresses from now on. A member is known by its UUID, wherever it is.
    pub fn look_at(&self, addresses: Vec<String>) {
        self.shared.configured.send_if_modified(|configured| {
            let is_news = *configured != addresses;
            *configured = addresses;
            is_news
        });
    }

    /// Returns the end of everything that was passed to [`Appender::append`].
    pub fn appended_to(&self) -> Lsn {
        self.shared.window.lock().end()
    }

    /// Returns a receiver that is notified whenever more becomes durable or may be acknowledged, or the writer is fenced.
    pub fn durability(&self) -> watch::Receiver<Durability> {
        self.shared.durability.subscribe()
    }

    /// Returns the current VDL.
    pub fn vdl(&self) -> Lsn {
        self.shared.vdl()
    }

    /// Waits until everything below `lsn` is durable.
    ///
    /// # Errors
    /// Another epoch has taken the volume.
    pub async fn wait_durable(&self, lsn: Lsn) -> Result<(), Arc<Fenced>> {
        let mut durability = self.durability();
        // The sender lives as long as `self`.
        let reached = durability
            .wait_for(|state| state.fenced.is_some() || state.vdl >= lsn)
            .await;
        match reached.ok().and_then(|state| state.fenced.clone()) {
            Some(fenced) => Err(fenced),
            None => Ok(()),
        }
    }

    /// Returns the LSN up to which a write quorum of segments can serve pages, as last reported. If fewer segments stream and
    /// have pages, it is the LSN that all of these have reached, so that the writer never waits for a copy of the pages.
    /// With shares, two zones of each share count in place of a write quorum. [`Lsn::INVALID`] if there are none.
    pub fn indexed(&self) -> Lsn {
        let members = self.shared.members.borrow();
        let now = Instant::now();
        if members.attachment.membership.has_shares() {
            return members.indexed_by_shares(now);
        }
        let indexed = |segment| {
            let lane = members.lane(segment);
            Some(lane.indexed)
                .filter(|indexed| indexed.is_valid() && lane.condition(now).0 == LaneState::Streaming)
        };
        let complete = members
            .quorum
            .write_complete(|segment| indexed(segment).unwrap_or(Lsn::INVALID));
        if complete.is_valid() {
            return complete;
        }
        members
            .links
            .iter()
            .filter_map(|link| indexed(link.segment()))
            .min()
            .unwrap_or(Lsn::INVALID)
    }

    /// Whether there is a write quorum only with segments that are low on space, or a share depends on such segments.
    pub fn is_low_on_space(&self) -> bool {
        let members = self.shared.members.borrow();
        let now = Instant::now();
        if members.is_any_share_low_on_space(now) {
            return true;
        }
        let streams = |segment| members.lane(segment).condition(now).0 == LaneState::Streaming;
        let is_low = |segment| members.lane(segment).is_low_on_space;
        members.links.iter().any(|link| is_low(link.segment()))
            && members.quorum.is_write_quorum(streams)
            && !members
                .quorum
                .is_write_quorum(|segment| streams(segment) && !is_low(segment))
    }

    /// Whether commits need a far segment. Its stream then spaces small messages, so the caller should not hold them back.
    #[doc(hidden)]
    pub fn is_quorum_far(&self) -> bool {
        let members = self.shared.members.borrow();
        let is_near = |segment| {
            let lane = members.lane(segment);
            lane.is_greeted && !lane.is_far()
        };
        members.links.iter().any(|link| link.lane.lock().is_far()) && !members.quorum.is_write_quorum(is_near)
    }

    /// Returns the quota and the size that the streaming segments have reported last, if any of them has.
    pub fn quota(&self) -> Option<QuotaReport> {
        let members = self.shared.members.borrow();
        QuotaReport::combine(members.links.iter().filter_map(|link| {
            let lane = link.lane.lock();
            lane.quota
                .filter(|_| lane.condition(Instant::now()).0 == LaneState::Streaming)
        }))
    }

    /// Returns the newest bound on loss that a segment has reported.
    pub fn loss_bound(&self) -> Option<LossBound> {
        self.shared.gate.lock().bound()
    }

    /// Sets the lowest read point in use. Storage keeps what is needed to read at it. It never goes down.
    pub fn set_pgmrpl(&self, oldest_read_point: Lsn) {
        let mut marks = self.shared.watermarks.lock();
        marks.set_pgmrpl(oldest_read_point);
        self.shared.pgmrpl.store(marks.pgmrpl().0, Ordering::Relaxed);
    }

    /// Whether a segment has promised a later epoch to another writer. That segment accepts nothing more under this
    /// epoch, whatever becomes of the other writer: see [`crate::renew_volume`].
    pub fn is_contested(&self) -> bool {
        let members = self.shared.members.borrow();
        members.links.iter().any(|link| link.lane.lock().fenced.is_some())
    }

    /// Returns when a write quorum last answered: the earliest of the latest answers that form one. `None` if none has
    /// answered yet.
    pub fn quorum_heard_at(&self) -> Option<Instant> {
        let members = self.shared.members.borrow();
        let heard_at = |segment| members.lane(segment).last_heard_at;
        let instants = members.links.iter().filter_map(|link| heard_at(link.segment()));
        instants
            .filter(|&instant| {
                members
                    .quorum
                    .is_write_quorum(|segment| heard_at(segment) >= Some(instant))
            })
            .max()
    }

    /// Tells every segment that the writer is about to stop, so that its lease ends, and what is durable. Waits for a
    /// write quorum as [`Appender::announce_vdl`] does.
    pub async fn leave(&self, patience: Duration) {
        self.shared.is_leaving.store(true, Ordering::Relaxed);
        self.announce_vdl(patience).await;
    }

    /// Sends the VDL to every segment immediately and waits, at most for `patience`, until a write quorum has answered.
    pub async fn announce_vdl(&self, patience: Duration) {
        let asked_at = Instant::now();
        for link in &self.shared.members.borrow().links {
            let mut lane = link.lane.lock();
            lane.is_heartbeat_due = true;
            lane.deferred_until = None;
            lane.wake();
        }
        let answered = async {
            while self.quorum_heard_at().is_none_or(|at| at < asked_at) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        // A timeout is not a failure: the nodes learn the VDL from the next writer.
        let _ = tokio::time::timeout(patience, answered).await;
    }

    /// Returns a snapshot for display, with one entry for each member.
    pub fn stats(&self) -> Vec<SegmentStats> {
        let appended_to = self.appended_to();
        let now = Instant::now();
        let members = self.shared.members.borrow();
        let named = members.attachment.membership.all_members();
        named
            .map(|member| SegmentStats::of(member.clone(), &members.lane(member.segment), appended_to, now))
            .collect()
    }
}

impl Drop for Appender {
    fn drop(&mut self) {
        self.finder.abort();
        for link in &self.shared.members.borrow().links {
            link.end();
        }
    }
}

impl Shared {
    pub(crate) fn vdl(&self) -> Lsn {
        Lsn(self.vdl.load(Ordering::Acquire))
    }

    /// Returns the end of the log as far as this appender knows. Other processes of the same server may have appended
    /// more.
    fn log_end(&self) -> Lsn {
        self.window.lock().end().max(self.vdl())
    }

    fn pgmrpl(&self) -> Lsn {
        Lsn(self.pgmrpl.load(Ordering::Relaxed))
    }

    /// Processes a segment's report: advances its lane, and the VDL if this report was the missing one.
    fn on_report(&self, link: &Link, report: SegmentReport, now: Instant) {
        let is_needed = {
            let members = self.members.borrow();
            (report.scl > self.vdl() && members.quorum.contains(link.segment()))
                || members.is_first_holder(link.segment(), report.scl)
        };
        let mut lane = link.lane.lock();
        if report.scl > lane.scl {
            let is_late = lane.is_greeted && !is_needed && lane.follower_news.is_none();
            lane.on_progress(is_late, &self.limits, now);
        }
        lane.on_scl(report.scl, now);
        drop(lane);
        let moved = self.watermarks.lock().report(link.segment(), report);
        self.publish_vdl(moved);
        if let Some(vdl) = moved {
            for link in &self.members.borrow().links {
                link.lane.lock().on_durable(vdl, &self.limits, now);
            }
        }
    }

    fn publish_vdl(&self, moved: Option<Lsn>) {
        if let Some(vdl) = moved {
            // Two replies may race here on a multi-thread runtime. The higher VDL wins.
            self.vdl.fetch_max(vdl.0, Ordering::AcqRel);
            self.update_gate(vdl, |gate| gate.on_durable(vdl, lease_clock));
        }
    }

    /// Must be called before [`Shared::on_report`] for the same reply.
    fn on_bound(&self, report: BoundReport) {
        self.update_gate(self.vdl(), |gate| gate.on_report(report, lease_clock()));
    }

    /// Publishes `vdl`, and how much may be acknowledged after `update`.
    fn update_gate(&self, vdl: Lsn, update: impl FnOnce(&mut LossGate)) {
        self.durability.send_if_modified(|state| {
            let mut gate = self.gate.lock();
            update(&mut gate);
            let before = (state.vdl, state.acknowledged);
            state.vdl = state.vdl.max(vdl);
            // After a renewal, the gate knows the previous appender's VDL.
            state.acknowledged = gate.acknowledged().min(state.vdl);
            before != (state.vdl, state.acknowledged)
        });
    }

    /// Called when a segment has promised a later epoch. It will never accept this one again. A single segment decides
    /// nothing, because the contender may have failed. Once the other segments are no longer a write quorum, nothing
    /// can be acknowledged again.
    fn on_fenced(&self, link: &Link, by: Fenced) {
        link.lane.lock().fenced = Some(by);
        let verdict = {
            let members = self.members.borrow();
            let is_open = members
                .quorum
                .is_write_quorum(|segment| members.lane(segment).fenced.is_none());
            let later = members
                .links
                .iter()
                .filter_map(|link| link.lane.lock().fenced.clone());
            later.max_by_key(|fenced| fenced.epoch).filter(|_| !is_open)
        };
        if let Some(fenced) = verdict {
            self.durability.send_if_modified(|state| {
                let is_news = state.fenced.is_none();
                state.fenced.get_or_insert_with(|| Arc::new(fenced));
                is_news
            });
        }
    }
}
