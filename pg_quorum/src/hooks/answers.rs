//! Built-in functions that report something as committed.
//!
//! - `pg_replication_origin_progress` and `pg_replication_origin_session_progress` can be asked to flush the last
//!   transaction of the origin before they answer (`replorigin_get_progress`, origin.c 15.18): upstream forgets what
//!   they report.
//! - `pg_xact_commit_timestamp`, `pg_xact_commit_timestamp_origin` and `pg_last_committed_xact` report a commit as soon
//!   as its record is inserted (`RecordTransactionCommit`, xact.c 15.18).
//! - Since 17, `pg_logical_emit_message` can be asked to flush a non-transactional message (`LogLogicalMessage`, message.c).
//!
//! Here a flush makes nothing durable, and a commit waits for the quorum only after all that. So the entries of these
//! functions in the table of built-in functions point to this module, and such an answer also waits for the quorum.

use std::ffi::{c_char, c_int};
use std::sync::OnceLock;

use pgrx::pg_guard;
use pgrx::pg_sys::{self, Datum, FunctionCallInfo, TransactionId};

use crate::os::elf::{ElfError, exported};
use crate::os::patch::Patch;
use crate::pg::xlog::wal;
use crate::shared;

type Function = unsafe extern "C-unwind" fn(FunctionCallInfo) -> Datum;

/// `FmgrBuiltin` (fmgrtab.h 15.18).
#[repr(C)]
struct Builtin {
    oid: u32,
    arguments: i16,
    is_strict: bool,
    returns_set: bool,
    name: *const c_char,
    function: Option<Function>,
}

static PROGRESS: OnceLock<Function> = OnceLock::new();
static SESSION_PROGRESS: OnceLock<Function> = OnceLock::new();
static COMMIT_TIMESTAMP: OnceLock<Function> = OnceLock::new();
static COMMIT_TIMESTAMP_ORIGIN: OnceLock<Function> = OnceLock::new();
static LAST_COMMITTED: OnceLock<Function> = OnceLock::new();
static EMIT_TEXT: OnceLock<Function> = OnceLock::new();
static EMIT_BYTEA: OnceLock<Function> = OnceLock::new();

/// The OIDs of `pg_logical_emit_message`, whose names in fmgroids.h differ between versions.
const EMIT_TEXT_OID: u32 = 3577;
const EMIT_BYTEA_OID: u32 = 3578;

/// Finds the pointers of these functions in the table. Called in `_PG_init`.
///
/// # Errors
/// The table is not exported, or does not contain them.
pub fn find() -> Result<Vec<Patch>, ElfError> {
    let functions: [(u32, &OnceLock<Function>, Function); 7] = [
        (pg_sys::F_PG_REPLICATION_ORIGIN_PROGRESS, &PROGRESS, progress),
        (
            pg_sys::F_PG_REPLICATION_ORIGIN_SESSION_PROGRESS,
            &SESSION_PROGRESS,
            session_progress,
        ),
        (
            pg_sys::F_PG_XACT_COMMIT_TIMESTAMP,
            &COMMIT_TIMESTAMP,
            commit_timestamp,
        ),
        (
            pg_sys::F_PG_XACT_COMMIT_TIMESTAMP_ORIGIN,
            &COMMIT_TIMESTAMP_ORIGIN,
            commit_timestamp_origin,
        ),
        (pg_sys::F_PG_LAST_COMMITTED_XACT, &LAST_COMMITTED, last_committed),
        (EMIT_TEXT_OID, &EMIT_TEXT, emit_text),
        (EMIT_BYTEA_OID, &EMIT_BYTEA, emit_bytea),
    ];
    functions
        .into_iter()
        .map(|(oid, original, replacement)| patch(oid, original, replacement))
        .collect()
}

fn patch(oid: u32, original: &OnceLock<Function>, replacement: Function) -> Result<Patch, ElfError> {
    let table = exported(c"fmgr_builtins")? as *const Builtin;
    let count = exported(c"fmgr_nbuiltins")? as *const c_int;
    // SAFETY: the server's constant table and the number of its entries.
    let table = unsafe { std::slice::from_raw_parts(table, usize::try_from(*count).unwrap_or(0)) };
    let entry = table.iter().find(|entry| entry.oid == oid);
    let (entry, function) = entry
        .and_then(|entry| Some((entry, entry.function?)))
        .ok_or(ElfError::Builtin(oid))?;
    Ok(Patch {
        slot: &raw const entry.function as usize,
        expected: *original.get_or_init(|| function) as usize,
        replacement: replacement as usize,
    })
}

// The replacements have no pgrx guard: an ERROR passes through their frames unchanged, and they hold nothing that needs
// dropping.

/// `pg_replication_origin_progress(node_name text, flush boolean)`.
unsafe extern "C-unwind" fn progress(call: FunctionCallInfo) -> Datum {
    // SAFETY: the arguments that this function was called with.
    unsafe {
        let position = original(&PROGRESS, call);
        wait_if(argument(call, 1) != 0);
        position
    }
}

/// `pg_replication_origin_session_progress(flush boolean)`.
unsafe extern "C-unwind" fn session_progress(call: FunctionCallInfo) -> Datum {
    // SAFETY: the arguments that this function was called with.
    unsafe {
        let position = original(&SESSION_PROGRESS, call);
        wait_if(argument(call, 0) != 0);
        position
    }
}

/// `pg_xact_commit_timestamp(xid)`: null for a transaction that has not reached its commit.
unsafe extern "C-unwind" fn commit_timestamp(call: FunctionCallInfo) -> Datum {
    // SAFETY: the arguments that this function was called with.
    unsafe {
        let timestamp = original(&COMMIT_TIMESTAMP, call);
        wait_if(!(*call).isnull && is_in_progress(argument(call, 0)));
        timestamp
    }
}

/// `pg_xact_commit_timestamp_origin(xid)`.
unsafe extern "C-unwind" fn commit_timestamp_origin(call: FunctionCallInfo) -> Datum {
    // SAFETY: the arguments that this function was called with.
    unsafe {
        let row = original(&COMMIT_TIMESTAMP_ORIGIN, call);
        wait_if(is_in_progress(argument(call, 0)));
        row
    }
}

/// `pg_last_committed_xact()`.
unsafe extern "C-unwind" fn last_committed(call: FunctionCallInfo) -> Datum {
    // SAFETY: the arguments that this function was called with.
    unsafe {
        let row = original(&LAST_COMMITTED, call);
        wait_if(true);
        row
    }
}

/// `pg_logical_emit_message(transactional boolean, prefix text, message text, flush boolean)`.
unsafe extern "C-unwind" fn emit_text(call: FunctionCallInfo) -> Datum {
    // SAFETY: the arguments that this function was called with.
    unsafe { emit(&EMIT_TEXT, call) }
}

/// `pg_logical_emit_message(transactional boolean, prefix text, message bytea, flush boolean)`.
unsafe extern "C-unwind" fn emit_bytea(call: FunctionCallInfo) -> Datum {
    // SAFETY: the arguments that this function was called with.
    unsafe { emit(&EMIT_BYTEA, call) }
}

/// # Safety
/// `call` must be a call of this function.
unsafe fn emit(function: &OnceLock<Function>, call: FunctionCallInfo) -> Datum {
    // SAFETY: guaranteed by the caller. `flush` is read only in versions that have it.
    unsafe {
        let position = original(function, call);
        wait_if((*call).nargs > 3 && argument(call, 0) == 0 && argument(call, 3) != 0);
        position
    }
}

/// # Safety
/// `call` must be a call of this function.
unsafe fn original(function: &OnceLock<Function>, call: FunctionCallInfo) -> Datum {
    match function.get() {
        // SAFETY: guaranteed by the caller.
        Some(function) => unsafe { function(call) },
        None => Datum::from(0), // nobody is called before its pointer was found
    }
}

/// # Safety
/// `call` must be a call of a strict function that has an argument `number`, passed by value.
unsafe fn argument(call: FunctionCallInfo, number: usize) -> usize {
    // SAFETY: guaranteed by the caller.
    unsafe { (*(*call).args.as_ptr().add(number)).value.value() }
}

#[pg_guard]
unsafe extern "C-unwind" fn is_in_progress(xid: usize) -> bool {
    // SAFETY: in a transaction of a running server.
    unsafe { pg_sys::TransactionIdIsInProgress(TransactionId::from_inner(xid as u32)) }
}

/// If the answer is about a commit, waits until all WAL inserted so far, which includes that commit, may be acknowledged.
#[pg_guard]
unsafe extern "C-unwind" fn wait_if(is_about_commit: bool) {
    if is_about_commit {
        let end = wal::inserted_end();
        wal::flush_inserted();
        shared::wait_until_acknowledged(end);
    }
}
