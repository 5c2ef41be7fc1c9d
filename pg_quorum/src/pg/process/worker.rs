//! PostgreSQL's background workers for the link, for free space maps and for the local page cache.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicUsize, Ordering};
use std::time::Duration;

use pgrx::PgSqlErrorCode;
use pgrx::bgworkers::{BackgroundWorker, BackgroundWorkerBuilder, BgWorkerStartTime};
use pgrx::pg_sys;

use crate::os::elf;
use crate::pg::{config, report, server, version};

/// The number of workers without which the server does not start: the link worker and the worker for free space maps.
const OWN_WORKERS: usize = 2;
/// The longest sleep of workers other than the link worker while the server is stopping.
const STOP_POLL: Duration = Duration::from_millis(100);

/// Notified when this worker has reread the configuration.
pub static RELOADED: tokio::sync::Notify = tokio::sync::Notify::const_new();
/// The most requests with which to count the workers.
const MAX_PROBES: usize = 1000;
static NEEDED_SLOTS: AtomicUsize = AtomicUsize::new(0);
static STOP_REQUESTED: AtomicBool = AtomicBool::new(false);
static WAKE_DESCRIPTOR: AtomicI32 = AtomicI32::new(-1);

/// Registers the workers. Called in `_PG_init` of the postmaster.
///
/// The link worker is started immediately, and again after a crash restart. It never ends by itself, except by aborting
/// (which causes a crash restart) or at shutdown. If PostgreSQL has no room for a worker, it leaves the worker out and
/// only writes a line to the log. Without a link worker no commit would ever return, so such a server does not start.
pub fn register() {
    let before = registered();
    BackgroundWorkerBuilder::new("pg_quorum link")
        .set_type("pg_quorum link")
        .set_library("pg_quorum")
        .set_function("pg_quorum_link_main")
        .enable_shmem_access(None)
        .set_start_time(BgWorkerStartTime::PostmasterStart)
        .set_restart_time(Some(Duration::from_secs(1)))
        .load();
    BackgroundWorkerBuilder::new("pg_quorum free space")
        .set_type("pg_quorum free space")
        .set_library("pg_quorum")
        .set_function("pg_quorum_free_space_main")
        .enable_shmem_access(None)
        .set_start_time(BgWorkerStartTime::RecoveryFinished)
        .set_restart_time(Some(Duration::from_secs(60)))
        .load();
    // PostgreSQL's own launcher takes the first place, if there is any.
    let has_launcher = config::get_number("max_logical_replication_workers") > 0;
    let needed = before.max(usize::from(has_launcher)) + OWN_WORKERS;
    NEEDED_SLOTS.store(needed, Ordering::Relaxed);
    if registered() < before + OWN_WORKERS {
        let (allowed, needed) = (config::get("max_worker_processes"), needed.max(requested()));
        report::fatal(
            PgSqlErrorCode::ERRCODE_INSUFFICIENT_RESOURCES,
            format!(
                "pg_quorum needs {OWN_WORKERS} background workers, but max_worker_processes = {allowed} leaves no room for them"
            ),
            |report| {
                report
                    .set_detail("Background workers of PostgreSQL and of libraries that are loaded earlier also count.")
                    .set_hint(format!("Set max_worker_processes to {needed} or more."))
            },
        );
    }
    // This worker is optional. Without it, processes that write pages make room in the cache themselves.
    BackgroundWorkerBuilder::new("pg_quorum cache")
        .set_type("pg_quorum cache")
        .set_library("pg_quorum")
        .set_function("pg_quorum_cache_main")
        .enable_shmem_access(None)
        .set_start_time(BgWorkerStartTime::PostmasterStart)
        .set_restart_time(Some(Duration::from_secs(1)))
        .load();
}

/// Asks the postmaster to start the workers that are due.
pub fn request_start() {
    unsafe extern "C" {
        fn SendPostmasterSignal(reason: std::ffi::c_int);
    }
    // SAFETY: sets a flag in shared memory, and sends a signal.
    unsafe { SendPostmasterSignal(version::WORKER_CHANGE_SIGNAL) }
}

/// Returns how many workers have been requested, of which some were left out. The server must not start afterwards.
///
/// `RegisterBackgroundWorker` (bgworker.c 15.18) counts all requests in a private variable. Each further request raises that count
/// by one. With a limit that rises by two, the first one that is accepted reveals it.
fn requested() -> usize {
    let accepted = registered();
    let mut attempts = 0;
    while registered() == accepted && attempts < MAX_PROBES {
        attempts += 1;
        // SAFETY: a plain variable, from which no shared memory has been sized yet.
        unsafe { pg_sys::max_worker_processes += 2 };
        BackgroundWorkerBuilder::new("pg_quorum count")
            .set_library("pg_quorum")
            .set_function("pg_quorum_cache_main")
            .enable_shmem_access(None)
            .load();
    }
    accepted + attempts
}

/// The lowest `max_worker_processes` with which this server starts.
pub fn needed_slots() -> usize {
    NEEDED_SLOTS.load(Ordering::Relaxed)
}

/// The number of background workers that the postmaster has registered (`BackgroundWorkerList`, bgworker.c 15.18).
fn registered() -> usize {
    let Ok(list) = elf::exported(c"BackgroundWorkerList") else {
        return 0;
    };
    let next = |node: &usize| {
        // SAFETY: the head or an element of the postmaster's own list. Only this thread changes it.
        let next = unsafe { ((node + version::NEXT_WORKER_AT) as *const usize).read() };
        (next != 0 && next != list).then_some(next)
    };
    std::iter::successors(next(&list), next).count()
}

/// A latch in shared memory by which other processes wake a worker. All zeros if there is no worker.
#[derive(Debug)]
pub struct WorkerLatch(AtomicPtr<pg_sys::Latch>);

impl WorkerLatch {
    /// Makes this process the worker that is woken.
    pub fn enter(&self) {
        // SAFETY: a plain variable: the latch of this process, in shared memory.
        self.0.store(unsafe { pg_sys::MyLatch }, Ordering::Release);
    }

    pub fn leave(&self) {
        self.0.store(std::ptr::null_mut(), Ordering::Release);
    }

    /// Wakes the worker. Returns false if there is none.
    pub fn wake(&self) -> bool {
        let latch = self.0.load(Ordering::Acquire);
        if latch.is_null() {
            return false;
        }
        // SAFETY: the latches of processes are in shared memory, at the same address in all processes, for as long as
        // it exists. If the latch belongs to another process by now, that process is woken for nothing.
        unsafe { pg_sys::SetLatch(latch) }
        true
    }
}

/// Sleeps for `longest`, or until the worker has something else to do. Returns false if the server is stopping. For all
/// workers except the link worker.
pub fn pause(longest: Duration) -> bool {
    let longest = match stop_requested() {
        true => longest.min(STOP_POLL),
        false => longest,
    };
    // The result is ignored, because it reports a signal only once.
    let _ = BackgroundWorker::wait_latch(Some(longest));
    reload_configuration_if_asked();
    !server_stops()
}

/// Whether the server is stopping and has signaled this worker. A signal that was sent by hand is not a shutdown.
pub fn server_stops() -> bool {
    stop_requested() && server::is_stopping()
}

/// Installs the link worker's signal handlers and unblocks signals. SIGTERM and SIGHUP write to `wake`.
pub fn start_signals(wake: &impl AsRawFd) {
    WAKE_DESCRIPTOR.store(wake.as_raw_fd(), Ordering::SeqCst);
    // SAFETY: the handlers are async-signal-safe: they set flags and write to a descriptor.
    unsafe {
        version::set_signal_handler(libc::SIGTERM, Some(on_stop));
        version::set_signal_handler(libc::SIGHUP, Some(on_reload));
        pg_sys::BackgroundWorkerUnblockSignals();
    }
}

/// The address of this process's handler for `signal`.
pub fn handler_of(signal: i32) -> usize {
    // SAFETY: a plain system call on a struct of ours, valid as zeros.
    unsafe {
        let mut action = std::mem::zeroed::<libc::sigaction>();
        libc::sigaction(signal, std::ptr::null(), &raw mut action);
        version::signal_handler(signal, action.sa_sigaction)
    }
}

unsafe extern "C-unwind" fn on_stop(_signal: i32) {
    STOP_REQUESTED.store(true, Ordering::SeqCst);
    wake_main_thread();
}

unsafe extern "C-unwind" fn on_reload(_signal: i32) {
    // SAFETY: a flag made for signal handlers.
    unsafe {
        pg_sys::ConfigReloadPending = 1;
    }
    wake_main_thread();
}

fn wake_main_thread() {
    let one = 1u64;
    let descriptor: RawFd = WAKE_DESCRIPTOR.load(Ordering::SeqCst);
    // SAFETY: write(2) of eight bytes is async-signal-safe; errno is restored because the signal may have
    // interrupted code that is about to read it.
    unsafe {
        let errno = *libc::__errno_location();
        libc::write(descriptor, (&raw const one).cast(), 8);
        *libc::__errno_location() = errno;
    }
}

/// Whether the postmaster has asked this worker to stop.
pub fn stop_requested() -> bool {
    // SAFETY: a flag made for signal handlers; pgrx's sets it.
    let by_pgrx = unsafe { (&raw const pg_sys::ShutdownRequestPending).read_volatile() } != 0;
    by_pgrx || STOP_REQUESTED.load(Ordering::SeqCst)
}

/// Rereads the configuration if the postmaster has requested it. Must be called on the main thread.
pub fn reload_configuration_if_asked() {
    // SAFETY: main thread, outside of any runtime callback that holds Rust state; an error in the file is
    // logged, not raised, in this context.
    unsafe {
        if pg_sys::ConfigReloadPending != 0 {
            pg_sys::ConfigReloadPending = 0;
            pg_sys::ProcessConfigFile(pg_sys::GucContext::PGC_SIGHUP);
            RELOADED.notify_one();
        }
    }
}
