//! The link worker's main thread, which ships WAL and publishes what has become durable.
//!
//! One current-thread runtime drives the six streams. PostgreSQL's functions are called between its turns, on the same
//! thread. It reads no catalog, writes no WAL and waits for no other process, because all the others wait for it. The
//! only lock that it takes is that of the queue of commits, whose holders wait for nothing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use client::{Appender, Attachment, Durability, Fenced, Healer, HealingEvent, HealingProgress};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use types::Lsn;

use super::local_wal::{LocalWal, LocalWalReader};
use super::renewal;
use crate::attach::Layout;
use crate::link::LinkSettings;
use crate::link::pacing::backpressure::Backpressure;
use crate::link::pacing::commit_delay::CommitDelay;
use crate::link::reading::read_point::ReadPoints;
use crate::link::succession::handover::{self, Handover};
use crate::link::succession::lease::LeaseKeeper;
use crate::link::succession::resignation::Resignation;
use crate::link::watching::backends_rounds::BackendsRounds;
use crate::link::watching::follower_watch::FollowerWatch;
use crate::link::watching::lost_writes::{self, LostWrites};
use crate::link::watching::quorum_watch::{QuorumWatch, Undurable};
use crate::link::watching::segment_watch::SegmentWatch;
use crate::link::watching::status;
use crate::link::watching::zone_watch::ZoneWatch;
use crate::os::eventfd::{self, EventFd};
use crate::pg::process::worker;
use crate::pg::server;
use crate::pg::xlog::{syncrep, wal};
use crate::shared::{self, SharedState, WorkerSleep};

/// About how many bytes of records to put into one batch.
const BATCH_BYTES: usize = 512 << 10;
/// How long to sleep at most, so that the quorum is watched.
const TICK: Duration = Duration::from_millis(200);
/// How often to update the status of the segments for SQL.
const STATUS_EVERY: Duration = Duration::from_secs(1);
/// How long to check the write position every millisecond after a write to `pg_wal`. It follows within microseconds,
/// unless the process that wrote is not scheduled.
const WRITE_GRACE: Duration = Duration::from_millis(50);
/// How long to check it without sleeping.
const SPIN: Duration = Duration::from_micros(30);
/// How long commits may gather while the previous ones wait for the quorum.
const LONGEST_GATHERING: Duration = Duration::from_millis(20);
/// How often to check the progress of segments that have much WAL to index.
const INDEX_POLL: Duration = Duration::from_millis(10);
/// How often to count the remaining sessions while the server stops.
const STOP_POLL: Duration = Duration::from_millis(20);

/// The reason why the worker has ended.
#[derive(Debug)]
pub enum End {
    /// The last session has gone, and everything is shipped or the time for that is over.
    Stopped {
        is_everything_durable: bool,
    },
    Fenced(Arc<Fenced>),
}

pub struct Worker {
    state: &'static SharedState,
    wakeup: AsyncFd<&'static EventFd>,
    appender: Appender,
    /// `None` while the epoch is renewed.
    healer: Option<Healer>,
    durability: watch::Receiver<Durability>,
    reader: LocalWalReader,
    settings: LinkSettings,
    /// The epoch and the membership under which the server works.
    epochs: watch::Sender<Arc<Attachment>>,
    /// The renewal in progress, which leads to a later epoch.
    renewal: Option<renewal::Renewal>,
    lease: LeaseKeeper,
    handover: Option<Handover>,
    resignation: Resignation,
    quorum_watch: QuorumWatch,
    follower_watch: FollowerWatch,
    segment_watch: SegmentWatch,
    zone_watch: ZoneWatch,
    backends_rounds: BackendsRounds,
    backpressure: Backpressure,
    commit_delay: CommitDelay,
    /// As of the last tick.
    is_quorum_far: bool,
    read_points: Arc<ReadPoints>,
    lost_writes: LostWrites,
    /// Batches that are not durable yet.
    in_flight: VecDeque<InFlight>,
    /// When WAL last became durable.
    durable_at: Instant,
    writes_seen: u64,
    /// The write position at the last look.
    written_seen: Lsn,
    hot_until: Instant,
    /// Whether the VDL has advanced since the start.
    has_advanced: bool,
    last_tick: Instant,
    last_status: Instant,
    stop_deadline: Option<Instant>,
    /// In the last turn, only the checkpointer was left to write WAL.
    was_alone: bool,
}

/// Starts healing. The server's other processes and threads learn of a membership before it is proposed, because they
/// count quorums, too.
fn start_healer(appender: &Appender, epochs: &watch::Sender<Arc<Attachment>>) -> Healer {
    let (pgdata, epochs) = (server::data_directory(), epochs.clone());
    appender.look_at(crate::settings::nodes());
    Healer::start(appender, crate::settings::replace_after(), move |attachment| {
        pgdata::update_attachment(&pgdata, attachment).map_err(|error| error.to_string())?;
        epochs.send_replace(Arc::new(attachment.clone()));
        Ok(())
    })
}

struct InFlight {
    end: Lsn,
    bytes: u64,
    /// When it was handed over.
    since: Instant,
}

impl Worker {
    /// Opens the streams. Must be called on the runtime that will run the worker.
    ///
    /// # Errors
    /// A problem with descriptors, threads or addresses.
    pub fn start(
        state: &'static SharedState,
        epochs: watch::Sender<Arc<Attachment>>,
        settings: LinkSettings,
        read_points: Arc<ReadPoints>,
    ) -> anyhow::Result<Worker> {
        let wakeup = shared::wal_wakeup().ok_or_else(|| anyhow::anyhow!("no wake-up was made"))?;
        let attachment = epochs.borrow().clone();
        let layout = Layout::new(&server::data_directory(), &attachment.facts);
        let lost_writes = LostWrites::watch(layout.clone())?;
        let wal = LocalWal::new(layout, attachment.facts);
        let start = attachment.vdl;
        let appender = Appender::start_with_senders(
            super::senders::senders(crate::settings::page_threads()),
            Attachment::clone(&attachment),
            start,
            Arc::new(wal.clone()),
            settings.limits,
            settings.transport.clone(),
        )?;
        let now = Instant::now();
        Ok(Worker {
            state,
            wakeup: eventfd::register(wakeup)?,
            follower_watch: FollowerWatch::default(),
            segment_watch: SegmentWatch::default(),
            zone_watch: ZoneWatch::default(),
            durability: appender.durability(),
            healer: Some(start_healer(&appender, &epochs)),
            appender,
            reader: wal.reader(start),
            lease: LeaseKeeper::start(state, epochs.subscribe(), settings.transport.clone())?,
            handover: None,
            resignation: Resignation::default(),
            settings,
            epochs,
            renewal: None,
            quorum_watch: QuorumWatch::new(now),
            backends_rounds: BackendsRounds::default(),
            backpressure: Backpressure::new(state, start, now),
            commit_delay: CommitDelay::default(),
            is_quorum_far: false,
            read_points,
            lost_writes,
            in_flight: VecDeque::new(),
            durable_at: now,
            writes_seen: 0,
            written_seen: start,
            hot_until: now,
            has_advanced: false,
            last_tick: now,
            // The first tick publishes the first status.
            last_status: now.checked_sub(STATUS_EVERY).unwrap_or(now),
            stop_deadline: None,
            was_alone: false,
        })
    }

    /// Runs until the server stops or another compute has taken the volume. Does not return from a handover.
    ///
    /// # Errors
    /// WAL of this server cannot be read. Nothing can be shipped any longer.
    pub async fn run(mut self) -> anyhow::Result<End> {
        loop {
            worker::reload_configuration_if_asked();
            self.take_durability();
            self.state.publish_indexed(self.appender.indexed());
            self.state.set_storage_full(self.appender.is_low_on_space());
            if let Some(report) = self.appender.quota() {
                self.state.quota.publish(report.usage());
            }
            let is_news = self.note_writes();
            let has_shipped = !self.is_gathering() && self.ship_written(is_news)?;
            if let Some(fenced) = self.take_renewal()? {
                return Ok(End::Fenced(fenced));
            }
            self.backpressure.look(self.state);
            let now = Instant::now();
            if now.saturating_duration_since(self.last_tick) >= TICK {
                self.last_tick = now;
                self.tick(now);
            }
            if let Some(handover) = self.handover.take_if(Handover::is_drained) {
                handover.complete(&self.lease);
            }
            if worker::stop_requested()
                && let Some(is_everything_durable) = self.may_stop(now, has_shipped)
            {
                self.appender.announce_vdl(Duration::from_secs(1)).await;
                self.lease.extend_for_shutdown().await;
                self.publish_status();
                lost_writes::note_last_mounts(&Layout::new(
                    &server::data_directory(),
                    &self.epochs.borrow().facts,
                ));
                return Ok(End::Stopped {
                    is_everything_durable,
                });
            }
            if has_shipped && !self.is_gathering() {
                tokio::task::yield_now().await;
            } else {
                self.sleep(now).await?;
            }
        }
    }

    /// Whether new WAL should wait for the acknowledgement of the last batch, and leave as one batch then (group commit). That
    /// is so if both are small, and the quorum is near.
    fn is_gathering(&self) -> bool {
        self.in_flight.back().is_some_and(|last| {
            let bytes = last.bytes + server::written_lsn().bytes_since(last.end);
            bytes < self.settings.limits.pipelined_bytes as u64 && last.since.elapsed() < LONGEST_GATHERING
        }) && !self.is_quorum_far
            && !worker::stop_requested()
    }

    /// Returns whether a write has been announced whose position may not be published yet.
    fn note_writes(&mut self) -> bool {
        let writes = self.state.wal_writes();
        let is_news = writes != self.writes_seen;
        if is_news {
            self.writes_seen = writes;
            self.hot_until = Instant::now() + WRITE_GRACE;
        }
        is_news
    }

    /// Ships one batch of what has been written. Returns false if there is none.
    fn ship_written(&mut self, is_news: bool) -> anyhow::Result<bool> {
        self.written_seen = server::written_lsn();
        let waiting_bytes = self.written_seen.bytes_since(self.reader.end());
        if (1..self.settings.limits.pipelined_bytes as u64).contains(&waiting_bytes) {
            self.wait_for_commits();
            self.written_seen = server::written_lsn();
        }
        let mut batch = self.reader.next_batch(self.written_seen, BATCH_BYTES)?;
        if batch.is_none() && is_news && self.spin() {
            batch = self.reader.next_batch(server::written_lsn(), BATCH_BYTES)?;
        }
        let Some(batch) = batch else {
            self.state.note_look(self.reader.end(), self.written_seen);
            return Ok(false);
        };
        let counters = &self.state.counters;
        let bytes = batch.end.bytes_since(batch.previous_end);
        shared::add(&counters.wal_bytes_shipped, bytes);
        shared::add(&counters.batches_shipped, 1);
        counters
            .records_shipped
            .store(self.reader.records(), Ordering::Relaxed);
        self.in_flight.push_back(InFlight {
            end: batch.end,
            bytes,
            since: Instant::now(),
        });
        self.appender.append(batch);
        Ok(true)
    }

    /// Delays a small batch if more commits are about to join it. This blocks the runtime, whose timers are too coarse.
    fn wait_for_commits(&mut self) {
        self.commit_delay.delay(Instant::now(), |expected| {
            shared::add(&self.state.counters.batches_delayed, 1);
            self.state
                .commit_arrivals
                .wait_for(expected.count, expected.until)
        });
    }

    /// Publishes the VDL if it has moved, and wakes the commits that may be acknowledged.
    fn take_durability(&mut self) {
        if !self.durability.has_changed().unwrap_or(false) {
            return;
        }
        let Durability {
            vdl, acknowledged, ..
        } = *self.durability.borrow_and_update();
        if vdl > self.state.vdl() {
            // Who has committed must not find all segments still connecting.
            if !std::mem::replace(&mut self.has_advanced, true) {
                self.publish_status();
            }
            self.state.publish_vdl(vdl);
            let arrivals = self.state.commit_arrivals.count();
            let sessions = self.release_commits(acknowledged);
            let now = Instant::now();
            self.durable_at = now;
            if let Some(batch) = self
                .in_flight
                .front()
                .filter(|_| sessions > 0 && acknowledged == vdl)
            {
                let latency = now.saturating_duration_since(batch.since);
                self.commit_delay.on_released(arrivals, sessions, latency, now);
            }
            while let Some(batch) = self.in_flight.front()
                && batch.end <= vdl
            {
                let latency = now.saturating_duration_since(batch.since);
                self.state.counters.quorum_latency.record(latency);
                self.backpressure.note_latency(latency);
                self.in_flight.pop_front();
            }
        } else {
            self.release_commits(acknowledged);
        }
    }

    /// Returns how many sessions were woken.
    fn release_commits(&self, acknowledged: Lsn) -> u32 {
        if acknowledged <= self.state.acknowledged() {
            return 0;
        }
        self.state.publish_acknowledged(acknowledged);
        syncrep::release_waiters(acknowledged) as u32
    }

    /// Takes back the segments that a contender has got. If the contender has the volume, returns it instead. What the
    /// previous streams still report is true, and they report nothing once four segments have promised the later epoch.
    fn take_renewal(&mut self) -> anyhow::Result<Option<Arc<Fenced>>> {
        let Some(renewal) = &self.renewal else {
            if self.appender.is_contested() {
                self.healer = None;
                let mut current = Attachment::clone(&self.epochs.borrow());
                self.state.segments.locate(&mut current.membership);
                self.renewal = Some(renewal::begin(current, self.settings.transport.clone())?);
            }
            return Ok(None);
        };
        let Some(renewed) = renewal::outcome(renewal)? else {
            return Ok(None);
        };
        self.renewal = None;
        match renewed {
            Ok(attachment) => self.go_on_with(attachment).map(|()| None),
            Err(fenced) => Ok(Some(fenced)),
        }
    }

    /// Continues under the renewed epoch. Everything that the nodes do not have yet is sent again from the files.
    fn go_on_with(&mut self, renewed: Attachment) -> anyhow::Result<()> {
        let end = self.reader.end();
        assert!(
            self.state.vdl() <= renewed.vdl && renewed.vdl <= end,
            "epoch {} begins at {}, but {} is durable, and this server has written up to {end}",
            renewed.epoch,
            renewed.vdl,
            self.state.vdl()
        );
        self.appender = self.appender.renewed(renewed.clone())?;
        self.durability = self.appender.durability();
        self.state.set_epoch(renewed.epoch.number);
        pgrx::log!(
            "pg_quorum: another compute has tried to take the volume, and failed; this server goes on at {} under epoch {}",
            renewed.vdl,
            renewed.epoch
        );
        self.epochs.send_replace(Arc::new(renewed));
        self.healer = Some(start_healer(&self.appender, &self.epochs));
        Ok(())
    }

    fn tick(&mut self, now: Instant) {
        self.lease.confirm(now);
        self.is_quorum_far = self.appender.is_quorum_far();
        self.resignation
            .look(self.state, &self.epochs.borrow(), &self.settings.transport);
        if self.handover.is_none()
            && let Some(successor) = self.lease.successor()
            && !(server::is_stopping() && self.resignation.hasten_stop())
        {
            self.handover = Some(Handover::begin(self.state, successor));
        }
        let read_point = self.read_points.lowest(|| self.state.vdl());
        self.appender.set_pgmrpl(read_point);
        if now.saturating_duration_since(self.last_status) >= STATUS_EVERY {
            self.last_status = now;
            self.lost_writes.look();
            wal::check_inserted_end();
            self.publish_status();
        }
        self.backends_rounds.look(self.state);
        let heard = self.appender.quorum_heard_at();
        let undurable = self.in_flight.front().map(|batch| Undurable {
            since: batch.since.max(self.durable_at),
            bytes: batch.bytes,
        });
        self.quorum_watch
            .look(self.state, || self.appender.stats(), heard, undurable, now);
        self.follower_watch
            .look(self.state, self.appender.loss_bound(), now);
    }

    fn publish_status(&mut self) {
        self.appender.look_at(crate::settings::nodes());
        let stats = self.appender.stats();
        for line in self.segment_watch.look(&stats) {
            pgrx::log!("pg_quorum: {line}");
        }
        let attachment = self.epochs.borrow().clone();
        self.zone_watch.look(&attachment.quorum(), &stats);
        let mut progress = HealingProgress::default();
        if let Some(healer) = &mut self.healer {
            healer.set_replace_after(crate::settings::replace_after());
            progress = healer.progress();
            while let Some(event) = healer.next_event() {
                match event {
                    HealingEvent::Step(text) => pgrx::log!("pg_quorum: {text}"),
                    HealingEvent::Problem(text) => pgrx::warning!("pg_quorum: {text}"),
                }
            }
        }
        status::publish(self.state, &attachment, &stats, &progress);
    }

    /// Decides, after a request to stop, whether it is time to do so. Returns whether everything is durable then.
    ///
    /// The last write may end inside a record, and only the checkpointer is left to write the rest. It ships that
    /// itself.
    fn may_stop(&mut self, now: Instant, has_shipped: bool) -> Option<bool> {
        if !server::is_stopping() {
            return None;
        }
        self.state.set_stopping();
        let patience = crate::settings::shutdown_timeout();
        let deadline = *self.stop_deadline.get_or_insert(now + patience);
        let is_over = now >= deadline && self.quorum_watch.is_lost();
        if is_over && !self.state.give_up_commits() {
            pgrx::warning!(
                "pg_quorum: the shutdown no longer waits for four storage nodes; waiting commits are given up without an acknowledgement"
            );
            self.state.set_give_up_commits();
        }
        if self.follower_watch.is_stalled() && !self.state.ends_waiting_commits() {
            pgrx::warning!(
                "pg_quorum: the shutdown does not wait for the follower; waiting commits end without an acknowledgement"
            );
            self.state.set_give_up_follower();
        }
        if self.state.ends_waiting_commits() {
            syncrep::terminate_waiters();
        }
        let sessions = server::sessions();
        sessions.end_replication();
        let is_alone = !sessions.is_any_left() && (is_over || !self.state.last_records_promised());
        // What was written before the others had gone is shipped in the next turn.
        let was_alone = std::mem::replace(&mut self.was_alone, is_alone);
        if !(is_alone && was_alone) {
            return None;
        }
        let is_everything_durable = !has_shipped && self.reader.end() <= self.state.vdl();
        // The process that ships next needs an epoch that is not about to end.
        let may_leave = is_everything_durable && (self.renewal.is_none() || now >= deadline);
        (may_leave || is_over).then_some(is_everything_durable)
    }

    async fn sleep(&mut self, now: Instant) -> anyhow::Result<()> {
        let is_hot = now < self.hot_until;
        let is_gathering = self.is_gathering();
        self.state.set_worker_sleep(match is_gathering {
            true => WorkerSleep::Gathering,
            false => WorkerSleep::Idle,
        });
        if self.state.wal_writes() != self.writes_seen
            || !is_gathering && server::written_lsn() != self.written_seen
        {
            self.state.set_worker_sleep(WorkerSleep::Awake);
            tokio::task::yield_now().await;
            return Ok(());
        }
        let longest = if is_hot {
            Duration::from_millis(1)
        } else if is_gathering {
            LONGEST_GATHERING / 2
        } else if self.handover.is_some() {
            handover::POLL
        } else if self.state.unindexed_bytes() > crate::settings::max_unindexed_bytes() / 2 {
            INDEX_POLL
        } else if worker::stop_requested() {
            STOP_POLL
        } else {
            TICK
        };
        tokio::select! {
            biased;
            // Each signal is an event of its own (`EPOLLET`), so the counter need not be read.
            ready = self.wakeup.readable() => ready?.clear_ready(),
            _ = self.durability.changed() => self.durability.mark_changed(),
            () = renewal::ended(&mut self.renewal) => {}
            () = tokio::time::sleep(longest) => {}
        }
        self.state.set_worker_sleep(WorkerSleep::Awake);
        Ok(())
    }

    /// Watches the write position for a short time. Returns true if it has moved.
    fn spin(&self) -> bool {
        let until = Instant::now() + SPIN;
        while Instant::now() < until {
            if server::written_lsn() > self.reader.end() {
                return true;
            }
            std::thread::yield_now();
        }
        false
    }
}
