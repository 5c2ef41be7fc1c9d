//! The state that the server's processes share: the link's state, watermarks, page slots, counters.
//!
//! Everything here consists of atomics in PostgreSQL's shared memory. There are no locks, so that a
//! process that dies at any point leaves nothing that another one would wait for. Backends wake the link worker through
//! two eventfds and sleep on futex words.

mod clients;
mod commit_arrivals;
mod counters;
mod durable;
mod followers;
mod free_space;
mod log_source;
mod page_slots;
mod quota;
mod replay;
mod segments;
#[allow(unsafe_code)] // turns PostgreSQL's shared memory into a `SharedState`
pub mod shmem;
mod slot_saves;
mod succession;
mod text;
mod wake;
mod warming;

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence};
use std::time::{Duration, Instant};

use types::Lsn;

use crate::os::clock::Tick;
use crate::os::futex;
use crate::pg::process::postmaster_death;
use crate::pg::process::worker::WorkerLatch;
use crate::pg::session::wait_event::WaitEvent;

pub use clients::{Admission, ClientCounts, ClientSlot, Clients, RoleHash};
pub use commit_arrivals::CommitArrivals;
pub use counters::{Counters, Histogram, add};
pub use durable::{wait_until_acknowledged, wait_until_durable};
pub use followers::SharedFollowers;
pub use free_space::FreeSpaceWorker;
pub use log_source::{LogSource, Trust};
pub use page_slots::{
    Asked, FetchError, MAX_BLOCKS_PER_REQUEST, Offer, PageSlots, SlotRequest, Ticket, Wanted,
};
pub use quota::SharedQuota;
pub use replay::{PageId, Replay};
pub use segments::{SegmentStatus, ShareReport, SharedSegments};
pub use slot_saves::SlotSaves;
pub use succession::SharedSuccession;
pub use text::SharedText;
pub use wake::{
    create_wakeups, is_takeover_ordered, order_takeover, page_wakeup, take_takeover_order, wal_wakeup,
};
pub use warming::{ChunkQueue, FileChanges, FilesVersion};

/// How long a waiter sleeps at most before it checks its interrupts again. A signal ends the sleep early, but not if it
/// arrives just before the sleep.
pub const INTERRUPT_POLL: Duration = Duration::from_millis(50);

/// The state of the link worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum LinkState {
    /// It is not up yet. Requests wait.
    Starting = 0,
    Running = 1,
    /// It has shipped everything and left, at shutdown. Processes that need the storage now talk to it directly.
    Gone = 2,
    /// Another compute has taken the volume. Nothing is acknowledged any longer, and the server stops or becomes a replica.
    Fenced = 3,
}

/// What the link worker's main thread has to be woken for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum WorkerSleep {
    Awake = 0,
    /// It waits for an acknowledgement, and ships the next commits then. Only other writes wake it.
    Gathering = 1,
    Idle = 2,
}

/// The block in shared memory. All zeros is its initial state.
#[derive(Debug)]
#[repr(C, align(64))]
pub struct SharedState {
    vdl: AtomicU64,
    acknowledged: AtomicU64,
    indexed: AtomicU64,
    /// Counts changes of these three, and looks of the link worker that found nothing. Processes that wait for one of these
    /// sleep on it.
    log_generation: AtomicU32,
    log_waiters: AtomicU32,
    epoch: AtomicU64,
    link: AtomicU32,
    give_up_commits: AtomicBool,
    give_up_follower: AtomicBool,
    quorum_lost: AtomicBool,
    storage_full: AtomicBool,
    quorum_silent: AtomicBool,
    quorum_silent_since: AtomicU32,
    worker_sleep: AtomicU32,
    stopping: AtomicBool,
    last_records_promised: AtomicBool,
    wal_writes: AtomicU64,
    pub commit_arrivals: CommitArrivals,
    read_floor: AtomicU64,
    backends_rounds: AtomicU64,
    disk_limit_pages: AtomicU64,
    /// The tick at which the local page cache last dropped pages, or zero.
    pub last_drop_tick: AtomicU32,
    /// The process that makes room in the local page cache.
    pub cache_worker: WorkerLatch,
    /// The chunks in which misses have clustered, for that process to fetch.
    pub missed_chunks: ChunkQueue,
    pub file_changes: FileChanges,
    pub free_space_worker: FreeSpaceWorker,
    pub slot_saves: SlotSaves,
    final_shipping: AtomicU32,
    wal_allowance: AtomicU64,
    looks: AtomicU64,
    default_worker_handler: AtomicUsize,
    shipped_to: AtomicU64,
    is_replica: AtomicBool,
    /// For replicas.
    pub replay: Replay,
    pub log_source: LogSource,
    /// Why commits wait, or which compute has taken the volume: for SQL and messages.
    pub link_message: SharedText<512>,
    pub volume: SharedText<40>,
    pub quota: SharedQuota,
    pub followers: SharedFollowers,
    pub counters: Counters,
    pub segments: SharedSegments,
    pub clients: Clients,
    /// The number of sessions that run the writes of replicas.
    pub companions: AtomicU32,
    /// The link worker's process ID, or zero before it has started.
    pub link_pid: AtomicU32,
    pub succession: SharedSuccession,
}

/// Returns the block in shared memory.
///
/// # Panics
/// In a process without the extension's shared memory. No such process runs hooks.
pub fn state() -> &'static SharedState {
    try_state().expect("pg_quorum's shared memory is set up")
}

/// Returns the block in shared memory, if there is one.
pub fn try_state() -> Option<&'static SharedState> {
    shmem::state()
}

/// The outcome of a wait for the VDL or the index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogWait {
    Reached,
    Interrupted,
    TimedOut,
}

impl SharedState {
    /// Whether this server is a read replica.
    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Relaxed)
    }

    /// Called by the postmaster after each attach.
    pub fn set_replica(&self, is_replica: bool) {
        self.is_replica.store(is_replica, Ordering::Relaxed);
    }

    /// Returns the volume durable LSN: what four segments hold. Zero before the attach. On a replica, returns the end of
    /// what has been replayed, which is durable.
    pub fn vdl(&self) -> Lsn {
        Lsn(self.vdl.load(Ordering::Acquire))
    }

    /// Notes that everything below `vdl` is durable. Called by the process that ships WAL. A lower value than before
    /// changes nothing, because a process that has just opened its streams knows less at first.
    pub fn publish_vdl(&self, vdl: Lsn) {
        self.vdl.fetch_max(vdl.0, Ordering::AcqRel);
        self.wake_waiters();
    }

    /// Returns the end of the commits that may be acknowledged: the VDL, unless a bound on loss makes them wait for a follower.
    pub fn acknowledged(&self) -> Lsn {
        match self.is_replica() {
            true => self.vdl(),
            false => Lsn(self.acknowledged.load(Ordering::Acquire)),
        }
    }

    /// Called by the process that ships WAL, after [`SharedState::publish_vdl`]. A lower value than before changes nothing.
    pub fn publish_acknowledged(&self, end: Lsn) {
        self.acknowledged.fetch_max(end.0, Ordering::AcqRel);
        self.wake_waiters();
    }

    /// Notes that a write quorum of segments can serve pages up to `indexed`. Called by the process that ships WAL.
    pub fn publish_indexed(&self, indexed: Lsn) {
        if self.indexed.swap(indexed.0, Ordering::AcqRel) != indexed.0 {
            self.wake_waiters();
        }
    }

    /// Returns how many bytes of WAL may be inserted but not durable before sessions that write a lot wait.
    pub fn wal_allowance(&self) -> u64 {
        self.wal_allowance.load(Ordering::Relaxed)
    }

    /// Publishes how much the quorum makes durable within a few milliseconds. Called by the link worker.
    pub fn publish_wal_allowance(&self, bytes: u64) {
        self.wal_allowance.store(bytes, Ordering::Relaxed);
    }

    fn wake_waiters(&self) {
        self.log_generation.fetch_add(1, Ordering::AcqRel);
        if self.log_waiters.load(Ordering::SeqCst) > 0 {
            futex::wake_all(&self.log_generation);
        }
    }

    /// Returns how many bytes of durable WAL a write quorum of segments cannot serve pages from yet. Zero until the
    /// segments have reported, and without a quorum, because the index is not what the server waits for then.
    pub fn unindexed_bytes(&self) -> u64 {
        let indexed = Lsn(self.indexed.load(Ordering::Acquire));
        if !indexed.is_valid() || self.quorum_lost() {
            return 0;
        }
        self.vdl().0.saturating_sub(indexed.0)
    }

    /// Sleeps until the VDL is at or above `lsn`, `interrupted` returns true, or `timeout` is over.
    pub fn wait_for_vdl(
        &self,
        lsn: Lsn,
        timeout: Option<Duration>,
        interrupted: &dyn Fn() -> bool,
    ) -> LogWait {
        self.wait_until(|| self.vdl() >= lsn, timeout, interrupted)
    }

    /// The same for the index: sleeps until no more than `most_unindexed` bytes are missing in it.
    pub fn wait_for_index(
        &self,
        most_unindexed: u64,
        timeout: Option<Duration>,
        interrupted: &dyn Fn() -> bool,
    ) -> LogWait {
        self.wait_until(|| self.unindexed_bytes() <= most_unindexed, timeout, interrupted)
    }

    /// The same until a write quorum can serve pages as of `lsn`.
    pub fn wait_for_indexed_lsn(
        &self,
        lsn: Lsn,
        timeout: Option<Duration>,
        interrupted: &dyn Fn() -> bool,
    ) -> LogWait {
        self.wait_until(
            || self.indexed.load(Ordering::Acquire) >= lsn.0,
            timeout,
            interrupted,
        )
    }

    fn wait_until(
        &self,
        is_reached: impl Fn() -> bool,
        timeout: Option<Duration>,
        interrupted: &dyn Fn() -> bool,
    ) -> LogWait {
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        let _waiting = WaitEvent::SyncRep.begin();
        self.log_waiters.fetch_add(1, Ordering::SeqCst);
        let outcome = loop {
            let generation = self.log_generation.load(Ordering::SeqCst);
            if is_reached() {
                break LogWait::Reached;
            }
            if interrupted() {
                break LogWait::Interrupted;
            }
            let left = deadline.map_or(INTERRUPT_POLL, |deadline| {
                deadline
                    .saturating_duration_since(Instant::now())
                    .min(INTERRUPT_POLL)
            });
            if left.is_zero() {
                break LogWait::TimedOut;
            }
            postmaster_death::die_with_postmaster();
            futex::wait(&self.log_generation, generation, left);
        };
        self.log_waiters.fetch_sub(1, Ordering::SeqCst);
        outcome
    }

    /// Returns the number of the epoch that this server holds.
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub fn set_epoch(&self, number: u64) {
        self.epoch.store(number, Ordering::Release);
    }

    pub fn link(&self) -> LinkState {
        match self.link.load(Ordering::Acquire) {
            0 => LinkState::Starting,
            1 => LinkState::Running,
            2 => LinkState::Gone,
            _ => LinkState::Fenced,
        }
    }

    pub fn set_link(&self, link: LinkState) {
        self.link.store(link as u32, Ordering::Release);
    }

    /// Whether the link worker has left at shutdown. The caller then ships and reads by itself.
    pub fn link_gone(&self) -> bool {
        self.link() == LinkState::Gone
    }

    /// Returns the host and port of the server whose commits this replica shows. On a follower, that is in another region.
    pub fn writer_address(&self) -> Option<(Option<String>, u16)> {
        if let Some(remote) = self.succession.remote_writer() {
            return Some((Some(remote.host), remote.port));
        }
        let mut servers = self.succession.servers().into_iter();
        let writer = servers.find(|server| !server.is_replica())?;
        Some((writer.host, writer.port))
    }

    /// Whether this replica gets the log that a server of the volume with this UUID writes.
    pub fn is_writers_volume(&self, volume: &str) -> bool {
        let remote = self.succession.remote_writer();
        volume == self.volume.get() || remote.is_some_and(|remote| remote.volume.to_string() == volume)
    }

    pub fn fenced(&self) -> bool {
        self.link() == LinkState::Fenced
    }

    /// Whether the server is about to stop or restart, because it has lost the volume, hands it over, or takes it.
    pub fn is_changing_role(&self) -> bool {
        self.fenced() || self.succession.is_changing_role()
    }

    /// Whether waiting commits must end without an acknowledgement, because a fast shutdown without a quorum has waited
    /// long enough.
    pub fn give_up_commits(&self) -> bool {
        self.give_up_commits.load(Ordering::Acquire)
    }

    pub fn set_give_up_commits(&self) {
        self.give_up_commits.store(true, Ordering::Release);
    }

    /// Whether waiting commits must end without an acknowledgement, for that reason or because a shutdown no longer waits for the
    /// follower. In the second case, WAL still becomes durable.
    pub fn ends_waiting_commits(&self) -> bool {
        self.give_up_commits() || self.give_up_follower.load(Ordering::Acquire)
    }

    pub fn set_give_up_follower(&self) {
        self.give_up_follower.store(true, Ordering::Release);
    }

    /// Whether the server is stopping and the link worker ships what is left.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Whether there is a process that writes the last records of a stop.
    pub fn last_records_promised(&self) -> bool {
        self.last_records_promised.load(Ordering::Acquire)
    }

    pub fn set_last_records_promised(&self, promised: bool) {
        self.last_records_promised.store(promised, Ordering::Release);
    }

    /// Returns the address of the SIGTERM handler with which background workers begin. It is the same in all processes.
    /// Zero: not known yet.
    pub fn default_worker_handler(&self) -> usize {
        self.default_worker_handler.load(Ordering::Relaxed)
    }

    pub fn set_default_worker_handler(&self, address: usize) {
        self.default_worker_handler.store(address, Ordering::Relaxed);
    }

    /// Whether fewer than four segments answer, or fewer than four make WAL durable.
    pub fn quorum_lost(&self) -> bool {
        self.quorum_lost.load(Ordering::Acquire)
    }

    /// Whether the nodes have space only for commands that free some.
    pub fn is_storage_full(&self) -> bool {
        self.storage_full.load(Ordering::Relaxed)
    }

    pub fn set_storage_full(&self, is_full: bool) {
        self.storage_full.store(is_full, Ordering::Relaxed);
    }

    pub fn set_quorum_lost(&self, is_lost: bool) {
        self.quorum_lost.store(is_lost, Ordering::Release);
    }

    /// Returns when a write quorum was last heard from, if that is too long ago.
    pub fn quorum_silent_since(&self) -> Option<Tick> {
        let is_silent = self.quorum_silent.load(Ordering::Acquire);
        is_silent.then(|| Tick(self.quorum_silent_since.load(Ordering::Relaxed)))
    }

    /// Notes since when no quorum has been heard from. `None`: one answers. Called by the link worker.
    pub fn set_quorum_silent_since(&self, since: Option<Tick>) {
        if let Some(since) = since {
            self.quorum_silent_since.store(since.0, Ordering::Relaxed);
        }
        self.quorum_silent.store(since.is_some(), Ordering::Release);
    }

    /// Called after a write to a WAL segment. Costs one atomic add, and a system call only if the link worker sleeps.
    /// It must not do more, because the caller has PostgreSQL's WAL write lock.
    pub fn wake_for_write(&self) {
        self.wal_writes.fetch_add(1, Ordering::SeqCst);
        self.wake_worker_from(WorkerSleep::Gathering);
    }

    /// Called when a commit's WAL has been written, and the write position says so.
    pub fn wake_for_commit(&self) {
        self.commit_arrivals.add_commit();
        self.wake_worker_from(WorkerSleep::Idle);
    }

    fn wake_worker_from(&self, lightest: WorkerSleep) {
        let wake = |sleep| (sleep >= lightest as u32).then_some(WorkerSleep::Awake as u32);
        if self
            .worker_sleep
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, wake)
            .is_ok()
            && let Some(event) = wal_wakeup()
        {
            event.signal();
        }
    }

    /// Returns how often [`Self::wake_for_write`] has been called.
    pub fn wal_writes(&self) -> u64 {
        self.wal_writes.load(Ordering::SeqCst)
    }

    /// Notes that the link worker is about to sleep, so that the next write wakes it through the eventfd. The worker
    /// looks at `wal_writes` and the write position again after this call.
    pub fn set_worker_sleep(&self, sleep: WorkerSleep) {
        self.worker_sleep.store(sleep as u32, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    /// Notes that the link worker has looked for whole records after `shipped_to` and found none. That concerns only a process
    /// that has written a part of a record.
    pub fn note_look(&self, shipped_to: Lsn, written: Lsn) {
        self.shipped_to.store(shipped_to.0, Ordering::SeqCst);
        self.looks.fetch_add(1, Ordering::SeqCst);
        if written > shipped_to {
            self.wake_waiters();
        }
    }

    /// Returns how often the link worker has found nothing to ship.
    pub fn looks(&self) -> u64 {
        self.looks.load(Ordering::SeqCst)
    }

    /// Returns the end of the last record that was shipped when the link worker last found nothing to ship.
    pub fn shipped_to(&self) -> Lsn {
        Lsn(self.shipped_to.load(Ordering::SeqCst))
    }

    /// Returns the lowest LSN at which pages may be fetched: no page that is absent locally was changed after it.
    pub fn read_floor(&self) -> Lsn {
        Lsn(self.read_floor.load(Ordering::Acquire))
    }

    /// Raises the floor after local pages have been dropped or have become invalid at `lsn`. WAL up to there must have
    /// been written.
    pub fn raise_read_floor(&self, lsn: Lsn) {
        self.read_floor.fetch_max(lsn.0, Ordering::AcqRel);
    }

    /// Returns how many rounds over all backends are complete, see [`crate::cache::Ended`].
    pub fn backends_rounds(&self) -> u64 {
        self.backends_rounds.load(Ordering::Acquire)
    }

    /// Notes that everything that ran when the round began has ended. Called by the link worker.
    pub fn complete_backends_round(&self) {
        self.backends_rounds.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns how many pages of cache the disks have room for.
    pub fn disk_limit_pages(&self) -> u64 {
        match self.disk_limit_pages.load(Ordering::Relaxed) {
            0 => u64::MAX, // not measured yet
            pages => pages,
        }
    }

    pub fn set_disk_limit_pages(&self, pages: u64) {
        self.disk_limit_pages.store(pages.max(1), Ordering::Relaxed);
    }

    /// Tries to take the lock of the processes that ship the last records after the link worker has left. Returns true
    /// if the caller has got it. If a process dies with the lock, a crash restart follows, which clears it.
    pub fn try_lock_final_shipping(&self) -> bool {
        self.final_shipping
            .compare_exchange(0, 1, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }

    pub fn unlock_final_shipping(&self) {
        self.final_shipping.store(0, Ordering::Release);
    }
}
