//! This backend's identity, transaction and interrupts.

use std::cell::LazyCell;
use std::ffi::{CStr, CString, c_char, c_int};
use std::panic::AssertUnwindSafe;

use pgrx::PgTryBuilder;
use pgrx::pg_sys::panic::CaughtError;
use pgrx::pg_sys::{self, Oid};
use types::Lsn;

use crate::pg::{config, version};

/// Whether this process serves an ordinary client.
pub fn has_client() -> bool {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::MyBackendType == pg_sys::BackendType::B_BACKEND }
}

pub fn is_exiting() -> bool {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::proc_exit_inprogress }
}

/// Returns the role that has logged in, and the database.
pub fn login() -> (Oid, Oid) {
    // SAFETY: variables of this process, which has logged in.
    unsafe { (pg_sys::GetAuthenticatedUserId(), pg_sys::MyDatabaseId) }
}

/// Returns the present names of what [`login`] returns.
pub fn login_names() -> (CString, CString) {
    let (role, database) = login();
    // SAFETY: catalog lookups in a transaction. A session's database exists.
    unsafe {
        (
            CStr::from_ptr(pg_sys::GetUserNameFromId(role, false)).to_owned(),
            CStr::from_ptr(pg_sys::get_database_name(database)).to_owned(),
        )
    }
}

pub fn database_encoding() -> &'static CStr {
    // SAFETY: an entry of a constant table.
    unsafe { CStr::from_ptr(pg_sys::GetDatabaseEncodingName()) }
}

/// Counts the characters of a text in the database's encoding.
pub fn character_count(text: &[u8]) -> c_int {
    // SAFETY: the callee reads at most this many bytes.
    unsafe { pg_sys::pg_mbstrlen_with_len(text.as_ptr().cast(), text.len() as c_int) }
}

/// Whether dates and floating-point numbers are printed so that they are read back unchanged.
pub fn has_exact_text() -> bool {
    let digits = config::get_number("extra_float_digits");
    digits > 0 && config::get("DateStyle").starts_with("ISO")
}

pub fn has_standard_strings() -> bool {
    // SAFETY: a plain setting.
    unsafe { pg_sys::standard_conforming_strings }
}

/// Whether the active portal is that of a named prepared statement of the extended protocol.
pub fn runs_named_statement() -> bool {
    // SAFETY: the active portal is null or live.
    unsafe { pg_sys::ActivePortal.as_ref() }.is_some_and(|portal| !portal.prepStmtName.is_null())
}

/// Whether the client's message has no statement, as with a fast-path function call.
pub fn is_outside_statement() -> bool {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::debug_query_string.is_null() }
}

pub fn max_connections() -> u32 {
    // SAFETY: a plain setting.
    unsafe { pg_sys::MaxConnections }.cast_unsigned()
}

/// Calls `callback` when this process ends, while it still has shared memory.
pub fn at_exit(callback: fn()) {
    unsafe extern "C-unwind" fn call(_code: c_int, callback: pg_sys::Datum) {
        // SAFETY: the argument is the function below.
        unsafe { std::mem::transmute::<usize, fn()>(callback.value())() }
    }
    // SAFETY: the library is never unloaded.
    unsafe { pg_sys::on_shmem_exit(Some(call), pg_sys::Datum::from(callback as usize)) }
}

/// Queues a `ParameterStatus` message for the client.
pub fn send_status(name: &CStr, value: &str) {
    let body = [name.to_bytes_with_nul(), value.as_bytes(), &[0]].concat();
    let mut message = pg_sys::StringInfoData::default();
    // SAFETY: a buffer of ours, which the last call frees.
    unsafe {
        if pg_sys::whereToSendOutput == pg_sys::CommandDest::DestRemote && !is_exiting() {
            pg_sys::pq_beginmessage(&raw mut message, b'S' as c_char);
            pg_sys::pq_sendbytes(&raw mut message, body.as_ptr().cast(), body.len() as c_int);
            pg_sys::pq_endmessage(&raw mut message);
        }
    }
}

/// Returns the value of `now()`, in microseconds since 2000.
pub fn transaction_start() -> i64 {
    // SAFETY: reads this process's transaction state.
    unsafe { pg_sys::GetCurrentTransactionStartTimestamp() }
}

/// Returns the start of the session, in the same unit.
pub fn session_start() -> i64 {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::MyStartTimestamp }
}

/// Replaces the value of `now()`, as a parallel worker does with its leader's (`SetParallelStartTimestamps`, xact.c 15.18).
pub fn set_transaction_start(start: i64) {
    // SAFETY: the callee only asserts that this is a worker, and sets two variables of this process.
    unsafe {
        let statement_start = pg_sys::GetCurrentStatementStartTimestamp();
        let own = (&raw mut pg_sys::ParallelWorkerNumber).replace(0);
        pg_sys::SetParallelStartTimestamps(start, statement_start);
        pg_sys::ParallelWorkerNumber = own;
    }
}

pub fn has_logged_in_as_superuser() -> bool {
    // SAFETY: a catalog lookup in a transaction.
    unsafe { pg_sys::superuser_arg(login().0) }
}

/// Returns the number of open subtransactions.
pub fn savepoint_depth() -> usize {
    // SAFETY: reads this process's transaction state.
    usize::try_from(unsafe { pg_sys::GetCurrentTransactionNestLevel() } - 1).unwrap_or(0)
}

/// The transaction, or one of its subtransactions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Subtransaction(pg_sys::SubTransactionId);

impl Subtransaction {
    /// `TopSubTransactionId` (c.h 15.18).
    pub const TOP: Subtransaction = Subtransaction(1);

    pub fn current() -> Subtransaction {
        // SAFETY: reads this process's transaction state.
        Subtransaction(unsafe { pg_sys::GetCurrentSubTransactionId() })
    }

    pub fn is_open(self) -> bool {
        // SAFETY: reads this process's transaction state.
        self == Subtransaction::TOP || unsafe { pg_sys::SubTransactionIsActive(self.0) }
    }
}

/// Whether the transaction has failed, and waits for a rollback.
pub fn has_failed() -> bool {
    // SAFETY: reads this process's transaction state.
    unsafe { pg_sys::IsAbortedTransactionBlockState() }
}

/// Whether the isolation level is REPEATABLE READ or higher.
pub fn has_one_snapshot() -> bool {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::XactIsoLevel.cast_unsigned() >= pg_sys::XACT_REPEATABLE_READ }
}

pub fn has_taken_snapshot() -> bool {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::FirstSnapshotSet }
}

pub fn is_deferrable() -> bool {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::XactDeferrable }
}

pub fn is_read_only_by_default() -> bool {
    // SAFETY: a plain setting.
    unsafe { pg_sys::DefaultXactReadOnly }
}

/// Whether this transaction has set `transaction_read_only`, which on a standby can only be set to `on`.
pub fn has_set_read_only() -> bool {
    thread_local! {
        static SETTING: LazyCell<*mut pg_sys::config_generic> =
            const { LazyCell::new(|| version::find_setting(c"transaction_read_only")) };
    }
    // SAFETY: a built-in setting never moves.
    SETTING.with(|setting| unsafe { !(***setting).stack.is_null() })
}

/// Returns the end of the commit record, if the transaction that has just committed has written one.
pub fn commit_end() -> Option<Lsn> {
    // SAFETY: variables of this process. The transaction keeps its ID until after the callbacks.
    unsafe {
        (pg_sys::GetTopTransactionIdIfAny() != pg_sys::InvalidTransactionId)
            .then_some(Lsn(pg_sys::XactLastCommitEnd))
    }
}

/// `HOLD_INTERRUPTS`. An ERROR ends the hold.
pub fn hold_interrupts() {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::InterruptHoldoffCount += 1 }
}

/// `RESUME_INTERRUPTS`.
pub fn resume_interrupts() {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::InterruptHoldoffCount -= 1 }
}

pub fn is_terminating() -> bool {
    // SAFETY: a flag of this process, which a signal handler sets.
    unsafe { (&raw const pg_sys::ProcDiePending).read_volatile() != 0 }
}

pub fn is_cancel_pending() -> bool {
    // SAFETY: a flag of this process, which a signal handler sets.
    unsafe { (&raw const pg_sys::QueryCancelPending).read_volatile() != 0 }
}

/// Processes a pending cancel even if interrupts are held off, and returns its error instead of raising it.
///
/// Clearing the flag would not do. Before 17, a conflict with recovery also sets a private flag, which would end the session
/// with 40001 when it reads its next message (`ProcessInterrupts`, postgres.c 15.18).
pub fn take_cancel() -> Option<CaughtError> {
    if !is_cancel_pending() || is_terminating() {
        return None;
    }
    // SAFETY: the error comes before any barrier is processed, and `catch` restores the count.
    catch(|| unsafe {
        pg_sys::InterruptHoldoffCount = 0;
        pg_sys::ProcessInterrupts();
    })
}

/// Runs work that takes no locks, and returns its error instead of raising it.
pub fn catch(work: impl FnOnce()) -> Option<CaughtError> {
    let work = AssertUnwindSafe(|| {
        work();
        None
    });
    // SAFETY: a plain variable of this process, which an ERROR sets to zero.
    unsafe {
        let holds = pg_sys::InterruptHoldoffCount;
        let error = PgTryBuilder::new(work).catch_others(Some).execute();
        pg_sys::InterruptHoldoffCount = holds;
        error
    }
}
