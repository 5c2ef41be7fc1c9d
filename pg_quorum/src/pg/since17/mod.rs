//! What PostgreSQL 17 and 18 have in common, and 15 does not.

mod redo_point;
mod signals;
mod storage;
mod structs;

use std::ffi::{CStr, c_char, c_int};

use pgrx::pg_sys;
pub use pgrx::pg_sys::{
    DropRelationBuffers as drop_buffers, ResolveRecoveryConflictWithSnapshot as resolve_conflict,
    smgrdestroyall as close_all_storage,
};
pub use redo_point::begin_checkpoint;
pub use signals::signal_handler;
pub use storage::{prefetch_files, read_files, write_files, zero_extend};
pub use structs::*;

use super::elf::{ElfError, MainProgram};
use super::md::{self, Field};
use super::patch::Patch;
use crate::hooks::upstream;

/// The value of `ParallelMessagePending` when it is set.
pub const PENDING: c_int = 1;
/// Whether a server that was built with `--enable-cassert` works. It would stop at a redo point (see `redo_point`).
pub const ALLOWS_ASSERTIONS: bool = false;
/// The names and sizes of the shared structs to check in addition to those of all versions.
pub const SHARED_STRUCTS: &[(&CStr, usize)] = &[(c"TransamVariables", size_of::<Counters>())];

/// Summaries serve only base backups, which are refused, and could describe WAL that is cut later.
pub const NO_SUMMARIES: (&str, &str) = ("summarize_wal", "off");
/// The volume has the writer's slots, and a replica gets them when it takes over.
pub const NO_SLOT_SYNC: (&str, &str) = ("sync_replication_slots", "off");
/// The link worker reads WAL back from the kernel's cache, and fetched pages are not aligned for direct I/O.
pub const NO_DIRECT_IO: (&str, &str) = ("debug_io_direct", "");

/// Finds the storage manager's row, and everything else that both versions need.
///
/// # Errors
/// The server's program is not as expected.
pub fn find_with_row(program: &MainProgram, row: &[Field]) -> Result<Vec<Patch>, ElfError> {
    signals::find_handlers()?;
    Ok([md::find(program, row)?, storage::find_imports(program)?].concat())
}

/// Replaces `walrcv_connect`. Has no pgrx guard: an ERROR passes through this frame unchanged.
pub unsafe extern "C-unwind" fn connect_upstream(
    conninfo: *const c_char,
    is_replication: bool,
    is_logical: bool,
    needs_password: bool,
    application: *const c_char,
    error: *mut *mut c_char,
) -> *mut pg_sys::WalReceiverConn {
    let original = upstream::original().expect("the table was found");
    // SAFETY: the caller's arguments.
    unsafe {
        original(
            upstream::before_connect(conninfo),
            is_replication,
            is_logical,
            needs_password,
            application,
            error,
        )
    }
}

/// Whether `ProcessInterrupts` (postgres.c 17.12) would end the session because of `transaction_timeout`.
pub fn has_transaction_timed_out() -> bool {
    // SAFETY: a flag of this process that a signal handler sets, and a plain setting.
    unsafe {
        (&raw const pg_sys::TransactionTimeoutPending).read_volatile() != 0 && pg_sys::TransactionTimeout > 0
    }
}

/// Does nothing: the resource owner ends a buffer's I/O after an ERROR (`ResOwnerReleaseBufferIO`, bufmgr.c 17.12).
///
/// # Safety
/// Has no requirements. It is unsafe like its counterpart for PostgreSQL 15.
pub unsafe fn abort_buffer_io() {}

/// Returns false: there is no `promote_trigger_file`.
pub fn is_promote_trigger(_path: &CStr) -> bool {
    false
}
