//! A transaction that is in the applier's way loses, because the applier's has committed already.
//!
//! | its session | what happens |
//! | --- | --- |
//! | runs a statement | the statement is canceled, with 40001 |
//! | is idle | the transaction is rolled back, and the next statement gets 40001 |
//! | is in its commit | see [`super::commit`] |
//! | does none of that in time, as before a Sync or in a COPY | the session ends, with 40001 |

use std::cell::{Cell, RefCell};
use std::ffi::c_int;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use pgrx::{pg_guard, pg_sys};

use super::state::{own_session, session_of};
use super::{commit, transaction};
use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch;
use crate::pg::sites::backend::{self, Process};
use crate::pg::sites::statements::{self, End};
use crate::pg::version;

pub const REASON: &str = "a transaction at another site has committed first";
/// How long a blocker has to end, and how often to look for blockers.
const GRACE: Duration = Duration::from_secs(3);
const PERIOD_MS: c_int = 10;

type EpollWait = unsafe extern "C-unwind" fn(c_int, *mut libc::epoll_event, c_int, c_int) -> c_int;

static NEXT_WAIT: OnceLock<EpollWait> = OnceLock::new();

thread_local! {
    /// The client has not yet ended the transaction that was rolled back. Until then every error is 40001, even after the first: a
    /// driver answers that with a rollback to a savepoint, which is gone.
    static IS_ROLLED_BACK: Cell<bool> = const { Cell::new(false) };
    static IS_CLIENT_ENDING: Cell<bool> = const { Cell::new(false) };
    /// In the applier: the blocking transactions, and since when.
    static BLOCKERS: RefCell<Vec<(Process, u32, Instant)>> = const { RefCell::new(Vec::new()) };
}

/// Makes this process, the applier, end the transactions that it waits for. It sleeps in `epoll_wait`, under `ProcSleep` (proc.c 15.18).
pub fn win_all_locks() -> Result<(), ElfError> {
    let patches = MainProgram::load()?.replace_import("epoll_wait", epoll_wait as EpollWait as usize)?;
    // SAFETY: the slot holds a function with this signature.
    NEXT_WAIT.get_or_init(|| unsafe { std::mem::transmute::<usize, EpollWait>(patches[0].expected) });
    Ok(patch::apply(&patches)?)
}

unsafe extern "C-unwind" fn epoll_wait(
    set: c_int,
    events: *mut libc::epoll_event,
    count: c_int,
    timeout: c_int,
) -> c_int {
    let next = NEXT_WAIT.get().expect("it is set before the patch");
    // SAFETY: the caller's arguments, and this process's own entry. The wait for a lock has no timeout, and holds no lightweight lock.
    unsafe {
        while timeout < 0
            && !pg_sys::MyProc.is_null()
            && !(&raw const (*pg_sys::MyProc).waitLock).read_volatile().is_null()
        {
            signal_blockers();
            match next(set, events, count, PERIOD_MS) {
                0 => {}
                result => return result,
            }
        }
        next(set, events, count, timeout)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn signal_blockers() {
    // These are read first, so that a blocker's next transaction is never taken for it.
    let transactions = Vec::from_iter(Process::all().map(Process::transaction));
    let known = BLOCKERS.take();
    let signal = |process: Process| {
        let (transaction, session) = (transactions[process.index()], session_of(process));
        if transaction == 0 || process.transaction() != transaction {
            return None;
        }
        let earlier = known
            .iter()
            .find(|(other, its, _)| (*other, *its) == (process, transaction));
        let since = earlier.map_or_else(Instant::now, |(_, _, since)| *since);
        session.loser.store(transaction, SeqCst);
        // A commit has its own timeout, and may still learn that it is refused.
        if since.elapsed() > GRACE && session.token.load(SeqCst) == 0 {
            process.signal(libc::SIGTERM);
        } else if session.has_handler.load(SeqCst) {
            process.signal(libc::SIGUSR2);
        } else {
            process.signal(libc::SIGINT);
        }
        Some((process, transaction, since))
    };
    BLOCKERS.set(backend::blockers().into_iter().filter_map(signal).collect());
}

/// Prepares a client's session. Unlike SIGINT, the signal then has no effect on a later transaction.
pub fn install_handler() {
    // SAFETY: sessions ignore this signal (`PostgresMain`, postgres.c 15.18). The callback runs while the process has its entry.
    unsafe {
        version::set_signal_handler(libc::SIGUSR2, Some(on_signal));
        pg_sys::before_shmem_exit(Some(remove_handler), pg_sys::Datum::null());
    }
    own_session().has_handler.store(true, SeqCst);
}

#[pg_guard]
unsafe extern "C-unwind" fn remove_handler(_code: c_int, _argument: pg_sys::Datum) {
    own_session().has_handler.store(false, SeqCst);
}

unsafe extern "C-unwind" fn on_signal(_signal: c_int) {
    unsafe extern "C-unwind" {
        fn SetLatch(latch: *mut pg_sys::Latch);
    }
    // SAFETY: what `StatementCancelHandler` (postgres.c 15.18) does, without pgrx's guard.
    unsafe {
        let errno = *libc::__errno_location();
        if is_loser() && !commit::is_submitted() {
            (&raw mut pg_sys::QueryCancelPending).write_volatile(1);
            (&raw mut pg_sys::InterruptPending).write_volatile(1);
        }
        SetLatch(pg_sys::MyLatch);
        *libc::__errno_location() = errno;
    }
}

/// Whether this process's transaction is in the applier's way. Safe in a signal handler.
pub fn is_loser() -> bool {
    Process::current().is_some_and(|process| {
        process.transaction() != 0 && session_of(process).loser.load(SeqCst) == process.transaction()
    })
}

pub fn is_rolled_back() -> bool {
    IS_ROLLED_BACK.get()
}

/// Replaces the transaction of an idle session by an empty one, in which every statement fails. In an aborted one, a COMMIT would
/// succeed.
///
/// # Safety
/// The session must be reading its next command.
#[pg_guard]
pub unsafe extern "C-unwind" fn roll_back_if_idle() {
    use pg_sys::BackendState::{STATE_IDLEINTRANSACTION, STATE_IDLEINTRANSACTION_ABORTED};
    // SAFETY: guaranteed by the caller. In these states the main loop has no statement or message under way.
    unsafe {
        let state = pg_sys::MyBEEntry.as_ref().map(|entry| entry.st_state);
        if !matches!(
            state,
            Some(STATE_IDLEINTRANSACTION | STATE_IDLEINTRANSACTION_ABORTED)
        ) {
            return;
        }
        let context = pg_sys::CurrentMemoryContext;
        pg_sys::InterruptHoldoffCount += 1;
        pg_sys::AbortOutOfAnyTransaction();
        pg_sys::StartTransactionCommand();
        pg_sys::BeginTransactionBlock();
        pg_sys::CommitTransactionCommand();
        pg_sys::InterruptHoldoffCount -= 1;
        pg_sys::CurrentMemoryContext = context;
    }
    IS_ROLLED_BACK.set(true);
}

/// Decides about a utility statement in a transaction that was rolled back. Returns false if it is to succeed without running.
///
/// Drivers hide an error at the end of a savepoint, so that is left to the next statement. A COMMIT fails only in the transaction's
/// callback, so that it still ends the transaction.
///
/// # Safety
/// `node` must be a utility statement.
#[pg_guard]
pub unsafe extern "C-unwind" fn should_run(node: *mut pg_sys::Node) -> bool {
    // SAFETY: guaranteed by the caller, and this process's transaction state.
    match unsafe { (statements::end_of(node), pg_sys::IsAbortedTransactionBlockState()) } {
        (Some(End::Savepoint), false) => return false,
        (Some(End::Transaction), false) => IS_CLIENT_ENDING.set(true),
        // The end of a failed transaction calls no callback.
        (Some(End::Transaction), true) => IS_ROLLED_BACK.set(false),
        _ => transaction::lose(REASON),
    }
    true
}

pub fn raise_if_rolled_back() {
    if is_rolled_back() {
        transaction::lose(REASON);
    }
}

pub fn raise_if_lost() {
    if is_rolled_back() || is_loser() {
        transaction::lose(REASON);
    }
}

/// Called at the end of each transaction, which has given up its number by then.
pub fn end_transaction() {
    if IS_CLIENT_ENDING.take() {
        IS_ROLLED_BACK.set(false);
    }
    if Process::current().is_some_and(|process| session_of(process).loser.swap(0, SeqCst) != 0) {
        commit::count_loss();
        // SAFETY: a flag of this process. The cancel was meant for the transaction that has ended.
        unsafe { (&raw mut pg_sys::QueryCancelPending).write_volatile(0) };
    }
}
