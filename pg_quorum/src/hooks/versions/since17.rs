//! The hooks that PostgreSQL 17 and 18 have in common.

use std::ffi::c_char;

use pgrx::pg_sys;

use super::since16::find_imports;
use super::smgr_table::{self, Field};
use crate::hooks::upstream;
use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch::Patch;
use crate::pg::version;

/// Finds the storage manager's row, and everything else that both versions need.
///
/// # Errors
/// The server's program is not as expected.
pub fn find_with_row(program: &MainProgram, row: &[Field]) -> Result<Vec<Patch>, ElfError> {
    version::find_handlers()?;
    Ok([smgr_table::find(program, row)?, find_imports(program)?].concat())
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
    // SAFETY: the caller's argument.
    if let Some(connection) = unsafe { upstream::connect_to_nodes(conninfo) } {
        return connection;
    }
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

/// Replaces `walrcv_create_slot` in a walreceiver that uses the storage nodes.
pub unsafe extern "C-unwind" fn create_no_slot(
    _connection: *mut pg_sys::WalReceiverConn,
    _name: *const c_char,
    _is_temporary: bool,
    _is_two_phase: bool,
    _is_failover: bool,
    _snapshot: pg_sys::CRSSnapshotAction::Type,
    _lsn: *mut pg_sys::XLogRecPtr,
) -> *mut c_char {
    std::ptr::null_mut()
}
