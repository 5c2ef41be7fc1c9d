//! The commit window: from the record that ends a transaction to the transaction's end, no cancel or termination ends
//! the wait for the quorum.
//!
//! `SyncRepWaitForLSN` (`syncrep.c` 15.18) gives up, with a warning, when it finds `QueryCancelPending` or
//! `ProcDiePending`. As long as the transaction can abort, both work as usual, whatever the session is waiting for: the
//! lock of NOTIFY, the callbacks of other libraries. Then PostgreSQL holds off interrupts and gets the time for the
//! record that it is about to write. All ends of transactions have that in common, so the window opens there. Signals
//! that are pending or arrive later are noted, and raised again at the window's end.
//!
//! ```text
//!   PRE_COMMIT ── interrupts held off ── time ── record ── local flush ── wait ── COMMIT (visible)
//!                                         '---------------------- window ----------------------'
//! ```
//!
//! Two things still end the wait: an immediate shutdown, and a fast shutdown that has waited long enough for a missing
//! quorum or follower (`ends_waiting_commits`). In the second case the termination goes through, but the session's output is shut off,
//! so that nothing is acknowledged.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::time::Instant;

use pgrx::pg_guard;
use pgrx::pg_sys::{self, SyncCommitLevel, XactEvent};

use super::{backpressure, databases, sorted_builds};
use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch::Patch;
use crate::pg::session::{interrupts, transactions};
use crate::pg::version;
use crate::{reads, shared};

const SIGNALS: [c_int; 2] = [libc::SIGINT, libc::SIGTERM];

/// `SYNC_REP_WAITING` (`syncrep.h` 15.18).
const SYNC_REP_WAITING: c_int = 1;

static IN_WINDOW: AtomicBool = AtomicBool::new(false);
/// The kind of end that the transaction is about to have, one of the constants below. The window opens with its record.
static ENDING: AtomicU8 = AtomicU8::new(NOTHING);
const NOTHING: u8 = 0;
const COMMIT: u8 = 1;
/// PREPARE TRANSACTION, COMMIT PREPARED, ROLLBACK PREPARED.
const TWO_PHASE: u8 = 2;

/// Signals that arrived inside the window, in the order of [`SIGNALS`].
static NOTED: [AtomicBool; 2] = [const { AtomicBool::new(false) }; 2];
/// The addresses of the handlers that ours replaces and calls.
static HANDLERS: [AtomicUsize; 2] = [const { AtomicUsize::new(0) }; 2];

thread_local! {
    /// The session's own `synchronous_commit`, while the transaction's end uses another value.
    static SESSION_LEVEL: Cell<Option<c_int>> = const { Cell::new(None) };
    static SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
    static MUST_WAIT: Cell<bool> = const { Cell::new(false) };
    static IS_IN_JOURNAL: Cell<bool> = const { Cell::new(false) };
}

type GetTimeOfDay = unsafe extern "C-unwind" fn(*mut libc::timeval, *mut c_void) -> c_int;

/// Finds the import slots of `gettimeofday`, by which `GetCurrentTimestamp` (`timestamp.c` 15.18) gets the time. Called
/// in `_PG_init`.
///
/// # Errors
/// The server does not import `gettimeofday`.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    program.replace_import("gettimeofday", gettimeofday as GetTimeOfDay as usize)
}

unsafe extern "C-unwind" fn gettimeofday(time: *mut libc::timeval, zone: *mut c_void) -> c_int {
    if ENDING.load(Ordering::Relaxed) != NOTHING && is_record_next() {
        // SAFETY: an ordinary function of this module; on the main thread, like everything that PostgreSQL calls.
        unsafe { open_window() }
    }
    // SAFETY: the caller's arguments.
    unsafe { libc::gettimeofday(time, zone.cast()) }
}

/// Whether the record that ends the transaction, or its first phase, comes next, so that a signal can no longer abort
/// the transaction. By then `RecordTransactionCommit` (`xact.c` 15.18) has set the flag that delays checkpoints;
/// `PrepareTransaction` and `FinishPreparedTransaction` only hold off interrupts.
fn is_record_next() -> bool {
    // SAFETY: plain variables of this process, and its own entry in shared memory, once it has one.
    unsafe {
        if ENDING.load(Ordering::Relaxed) == TWO_PHASE {
            return pg_sys::InterruptHoldoffCount > 0 && !is_in_alarm_handler();
        }
        pg_sys::CritSectionCount > 0
            && !pg_sys::MyProc.is_null()
            && (*pg_sys::MyProc).delayChkptFlags & pg_sys::DELAY_CHKPT_START as c_int != 0
    }
}

/// Whether this is called by the handler of timeouts, which also holds off interrupts and gets the time
/// (`handle_sig_alarm`, `timeout.c` 15.18).
fn is_in_alarm_handler() -> bool {
    // SAFETY: system calls on a set of ours. A signal is blocked while its handler runs.
    unsafe {
        let mut blocked: libc::sigset_t = std::mem::zeroed();
        libc::pthread_sigmask(libc::SIG_BLOCK, std::ptr::null(), &raw mut blocked);
        libc::sigismember(&raw const blocked, libc::SIGALRM) == 1
    }
}

/// Registers the callback for transactions, once, in the postmaster. Its children inherit the registration.
pub fn register() {
    // SAFETY: in _PG_init; the callback lives as long as the library, which is never unloaded.
    unsafe { pg_sys::RegisterXactCallback(Some(at_transaction_event), std::ptr::null_mut()) }
}

#[pg_guard]
unsafe extern "C-unwind" fn at_transaction_event(event: XactEvent::Type, _argument: *mut c_void) {
    match event {
        XactEvent::XACT_EVENT_PRE_COMMIT => {
            databases::before_commit();
            super::remote_apply::before_commit();
            if deletes_files() {
                wait_at_commit();
            }
            expect_end(COMMIT);
            // The window may be missed: see `wait_if_window_was_missed`.
            raise_commit_level();
        }
        XactEvent::XACT_EVENT_PRE_PREPARE => expect_end(TWO_PHASE),
        XactEvent::XACT_EVENT_COMMIT | XactEvent::XACT_EVENT_PREPARE => {
            wait_if_window_was_missed();
            if is_ending_synchronously() {
                count_wait();
                backpressure::pass_check();
            }
            close_window();
            reads::end_transaction();
            databases::after_commit();
            sorted_builds::after_commit();
        }
        XactEvent::XACT_EVENT_ABORT => {
            close_window();
            reads::end_transaction();
            databases::after_abort();
            sorted_builds::after_abort();
        }
        XactEvent::XACT_EVENT_PARALLEL_COMMIT | XactEvent::XACT_EVENT_PARALLEL_ABORT => {
            reads::end_transaction()
        }
        _ => {}
    }
}

/// Makes this transaction's commit wait for the quorum even if `synchronous_commit` is `off`. This is for transactions
/// that stock PostgreSQL always flushes, because they run a command that calls `ForceSyncCommit`, or delete files. Here
/// a flush makes nothing durable.
pub fn wait_at_commit() {
    MUST_WAIT.set(true);
}

/// Lets this transaction's commit return without the quorum, because the journal of its site has it. [`wait_at_commit`] overrides
/// this.
pub fn skip_wait_at_commit() {
    IS_IN_JOURNAL.set(true);
    override_commit_level(SyncCommitLevel::SYNCHRONOUS_COMMIT_OFF);
}

/// Whether the transaction drops relations, in which case `RecordTransactionCommit` always flushes (`nrels > 0`).
fn deletes_files() -> bool {
    // SAFETY: in a transaction that is about to commit; the list is ours to free.
    unsafe {
        if pg_sys::synchronous_commit.cast_unsigned() != SyncCommitLevel::SYNCHRONOUS_COMMIT_OFF {
            return false; // it waits without that
        }
        let mut files = std::ptr::null_mut();
        let count = pg_sys::smgrGetPendingDeletes(true, &raw mut files);
        if !files.is_null() {
            pg_sys::pfree(files.cast());
        }
        count > 0
    }
}

/// Called when the session reads the state of a prepared transaction. Inside a transaction only
/// `FinishPreparedTransaction` (`twophase.c` 15.18) does that: as a command, in an apply worker, or called by a
/// library.
pub fn expect_end_of_prepared() {
    // SAFETY: a plain variable of this process.
    let has_database = unsafe { pg_sys::MyDatabaseId != pg_sys::InvalidOid };
    if has_database && transactions::is_in_progress() {
        expect_end(TWO_PHASE);
    }
}

/// Called when the transaction's end begins. Acts on interrupts that are already pending, if the caller may be
/// interrupted.
fn expect_end(ending: u8) {
    stand_before_handlers();
    if !IN_WINDOW.load(Ordering::SeqCst) {
        interrupts::leave();
    }
    ENDING.store(ending, Ordering::SeqCst);
}

/// Opens the window, or notes the signals that have arrived since it was opened. Called in a critical section, or
/// before one.
#[pg_guard]
unsafe extern "C-unwind" fn open_window() {
    let is_open = IN_WINDOW.swap(true, Ordering::SeqCst);
    if shared::try_state().is_some_and(shared::SharedState::ends_waiting_commits) {
        give_up_waiting();
    } else {
        note_pending();
    }
    if !is_open {
        raise_commit_level();
        SINCE.set(Some(Instant::now()));
    }
}

/// Waits for the quorum after a commit that has not asked for the time, because a library had done so earlier
/// (`GetCurrentTransactionStopTimestamp`, xact.c 17.12). A signal that came before its own wait may have canceled that, and it
/// must not be acknowledged then. Other sessions may see such a commit already, as with a stock synchronous standby.
fn wait_if_window_was_missed() {
    if IN_WINDOW.load(Ordering::SeqCst) || ENDING.load(Ordering::SeqCst) != COMMIT {
        return;
    }
    // SAFETY: in `CommitTransaction`, which holds off interrupts, and still has the transaction's ID.
    unsafe {
        if pg_sys::GetTopTransactionIdIfAny() == pg_sys::InvalidTransactionId {
            return;
        }
        open_window();
        if pg_sys::synchronous_commit.cast_unsigned() != SyncCommitLevel::SYNCHRONOUS_COMMIT_OFF {
            pg_sys::XLogFlush(pg_sys::XactLastCommitEnd);
            pg_sys::SyncRepWaitForLSN(pg_sys::XactLastCommitEnd, true);
        }
    }
}

/// Closes the window if it is open, restores the session's level, and raises the noted signals again.
fn close_window() {
    ENDING.store(NOTHING, Ordering::SeqCst);
    MUST_WAIT.set(false);
    IS_IN_JOURNAL.set(false);
    IN_WINDOW.store(false, Ordering::SeqCst);
    if let Some(level) = SESSION_LEVEL.take() {
        set_commit_level(level);
    }
    // Signals are also noted while a process waits for the quorum without a window.
    for (index, noted) in NOTED.iter().enumerate() {
        if noted.swap(false, Ordering::SeqCst) {
            call_handler(index);
        }
    }
}

fn count_wait() {
    if let Some(since) = SINCE.take()
        && let Some(shared) = shared::try_state()
    {
        shared::add(&shared.counters.commit_waits, 1);
        shared.counters.commit_wait.record(since.elapsed());
    }
}

/// Treats `local` as `on`, because the local log is not durable. Also treats `off` as `on` where stock PostgreSQL
/// always flushes, and where the commit may be reported upstream as durable: in sessions that replay a replication
/// origin, and in background workers, which check what has been flushed (`GetFlushRecPtr`).
fn raise_commit_level() {
    // SAFETY: plain variables of this process.
    let (level, may_report) = unsafe {
        let has_origin =
            pg_sys::replorigin_session_origin != pg_sys::InvalidRepOriginId as pg_sys::RepOriginId;
        (
            pg_sys::synchronous_commit,
            has_origin || pg_sys::MyBackendType == pg_sys::BackendType::B_BG_WORKER,
        )
    };
    let is_two_phase = ENDING.load(Ordering::SeqCst) == TWO_PHASE;
    let is_too_low = match level.cast_unsigned() {
        SyncCommitLevel::SYNCHRONOUS_COMMIT_LOCAL_FLUSH => true,
        SyncCommitLevel::SYNCHRONOUS_COMMIT_OFF => {
            may_report && !IS_IN_JOURNAL.get() || is_two_phase || MUST_WAIT.get()
        }
        _ => false,
    };
    if is_too_low {
        override_commit_level(SyncCommitLevel::SYNCHRONOUS_COMMIT_REMOTE_FLUSH);
    }
}

/// Sets the level until the transaction has ended.
fn override_commit_level(level: SyncCommitLevel::Type) {
    // SAFETY: a plain variable of this process.
    SESSION_LEVEL.set(
        SESSION_LEVEL
            .get()
            .or(Some(unsafe { pg_sys::synchronous_commit })),
    );
    set_commit_level(level.cast_signed());
}

/// Sets the variable, and what its assign hook derives from it (`SyncRepWaitMode`).
fn set_commit_level(level: c_int) {
    // SAFETY: a plain variable of this process and the hook that belongs to it; a valid level.
    unsafe {
        pg_sys::synchronous_commit = level;
        unguarded::assign_synchronous_commit(level, std::ptr::null_mut());
    }
}

/// Clears the pending flags of SIGINT and SIGTERM, and notes the signals so that they can be raised again.
fn note_pending() {
    // SAFETY: flags of this process that its signal handlers set; our handler notes signals from here on.
    let pending = unsafe {
        let pending = [
            (&raw const pg_sys::QueryCancelPending).read_volatile() != 0,
            (&raw const pg_sys::ProcDiePending).read_volatile() != 0,
        ];
        (&raw mut pg_sys::QueryCancelPending).write_volatile(0);
        (&raw mut pg_sys::ProcDiePending).write_volatile(0);
        pending
    };
    for (noted, pending) in NOTED.iter().zip(pending) {
        if pending {
            noted.store(true, Ordering::SeqCst);
        }
    }
}

/// Puts our handler in front of the process's own, unless it is already there. Processes set their handlers at
/// different times, and some set them again.
fn stand_before_handlers() {
    let ours = note_signal as extern "C" fn(c_int) as usize;
    for (signal, handler) in SIGNALS.into_iter().zip(&HANDLERS) {
        // SAFETY: plain system calls on structs of ours. Our handler calls the one that it replaces, with the
        // mask and the flags that were set with it.
        unsafe {
            let mut action = std::mem::zeroed::<libc::sigaction>();
            libc::sigaction(signal, std::ptr::null(), &raw mut action);
            if [ours, libc::SIG_IGN, libc::SIG_DFL].contains(&action.sa_sigaction) {
                continue;
            }
            handler.store(action.sa_sigaction, Ordering::SeqCst);
            action.sa_sigaction = ours;
            libc::sigaction(signal, &raw const action, std::ptr::null_mut());
        }
    }
}

/// A signal handler. Uses only atomics and the process's own handler.
extern "C" fn note_signal(signal: c_int) {
    let Some(index) = SIGNALS.iter().position(|known| *known == signal) else {
        return;
    };
    // SAFETY: a plain variable of this process.
    let is_held_off = unsafe { (&raw const pg_sys::InterruptHoldoffCount).read_volatile() } > 0;
    if IN_WINDOW.load(Ordering::SeqCst) && is_held_off || is_waiting() {
        let gives_up = shared::try_state().is_some_and(shared::SharedState::ends_waiting_commits);
        if signal != libc::SIGTERM || !gives_up {
            NOTED[index].store(true, Ordering::SeqCst);
            return;
        }
        give_up_waiting();
        return;
    }
    call_handler(index);
}

/// Called when a shutdown has given up the quorum while this process was about to wait for it.
pub fn give_up_commit() {
    if IN_WINDOW.load(Ordering::SeqCst) {
        give_up_waiting();
    }
}

/// Ends the wait as a termination does, however the process handles SIGTERM otherwise: a background worker's own
/// handler may only note the signal, or end the process in the middle of its commit. Safe in a signal handler.
fn give_up_waiting() {
    // SAFETY: a plain variable of this process: from here on nothing reaches the client.
    unsafe { pg_sys::whereToSendOutput = pg_sys::CommandDest::DestNone }
    die_later();
}

/// Does what `die` does (`postgres.c` 15.18): the process ends the next time it checks for interrupts. Safe in a signal
/// handler.
fn die_later() {
    // SAFETY: plain variables of this process that its signal handlers set, and its own latch.
    unsafe {
        (&raw mut pg_sys::ProcDiePending).write_volatile(1);
        (&raw mut pg_sys::InterruptPending).write_volatile(1);
        unguarded::SetLatch(pg_sys::MyLatch);
    }
}

/// PostgreSQL's functions without pgrx's guard, which must not be used in signal handlers.
mod unguarded {
    use super::{c_int, c_void, pg_sys};

    unsafe extern "C-unwind" {
        pub fn SetLatch(latch: *mut pg_sys::Latch);
        pub fn assign_synchronous_commit(level: c_int, extra: *mut c_void);
    }
}

/// Whether this process is ending a transaction with a wait for the quorum, which may be ahead or just behind it.
pub fn is_ending_synchronously() -> bool {
    // SAFETY: a plain variable of this process.
    let level = unsafe { pg_sys::synchronous_commit };
    IN_WINDOW.load(Ordering::Relaxed) && level.cast_unsigned() != SyncCommitLevel::SYNCHRONOUS_COMMIT_OFF
}

/// Whether this process is in the synchronous-replication queue. It may be there outside the window, as apply workers
/// are when they end a prepared transaction.
pub fn is_waiting() -> bool {
    // SAFETY: reads this process's own entry in shared memory, once it has one.
    unsafe { !pg_sys::MyProc.is_null() && (*pg_sys::MyProc).syncRepState == SYNC_REP_WAITING }
}

/// Whether the handler is `bgworker_die` (`bgworker.c` 15.18), which background workers have by default, and the
/// process cannot end now: a FATAL in the middle of a commit is a PANIC of the whole server.
fn must_end_later(handler: usize) -> bool {
    let of_workers = shared::try_state().map_or(0, shared::SharedState::default_worker_handler);
    // SAFETY: plain variables of this process.
    handler == of_workers && unsafe { pg_sys::InterruptHoldoffCount > 0 || pg_sys::CritSectionCount > 0 }
}

fn call_handler(index: usize) {
    let handler = HANDLERS[index].load(Ordering::SeqCst);
    if handler == 0 {
        return;
    }
    if must_end_later(version::signal_handler(SIGNALS[index], handler)) {
        die_later();
        return;
    }
    // SAFETY: the address came from sigaction as this signal's handler. Not SA_SIGINFO: PostgreSQL's pqsignal
    // does not use it.
    unsafe {
        let handler = std::mem::transmute::<usize, extern "C-unwind" fn(c_int)>(handler);
        handler(SIGNALS[index]);
    }
}
