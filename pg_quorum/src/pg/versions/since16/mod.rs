//! What PostgreSQL 16, 17 and 18 have in common.

mod config_files;
mod structs;

use std::ffi::{CStr, c_int};

pub use config_files::{TokenizedAuthLine, parameters, with_auth_lines};
use pgrx::pg_sys::{self, ForkNumber, SMgrRelation};
pub use pgrx::pg_sys::{
    DropRelationBuffers as drop_buffers, ResolveRecoveryConflictWithSnapshot as resolve_conflict,
};
pub use structs::*;

unsafe extern "C-unwind" {
    pub fn mdzeroextend(
        reln: SMgrRelation,
        number: ForkNumber::Type,
        first: u32,
        count: c_int,
        skip_fsync: bool,
    );
}

/// The value of `ParallelMessagePending` when it is set.
pub const PENDING: c_int = 1;
/// The link worker reads WAL back from the kernel's cache, and fetched pages are not aligned for direct I/O.
pub const NO_DIRECT_IO: (&str, &str) = ("debug_io_direct", "");

/// Does nothing: the resource owner ends a buffer's I/O after an ERROR (`ResOwnerReleaseBufferIO`, bufmgr.c 17.12).
///
/// # Safety
/// Has no requirements. It is unsafe like its counterpart for PostgreSQL 15.
pub unsafe fn abort_buffer_io() {}

/// Returns false: there is no `promote_trigger_file`.
pub fn is_promote_trigger(_path: &CStr) -> bool {
    false
}

/// Returns a setting, or null.
pub fn find_setting(name: &CStr) -> *mut pgrx::pg_sys::config_generic {
    // SAFETY: a C string. With these flags, nothing is created or reported.
    unsafe { pgrx::pg_sys::find_option(name.as_ptr(), false, true, 0) }
}

/// Which indexes need an entry for a row's new version (`table_tuple_update`, tableam.h).
pub type IndexUpdate = pg_sys::TU_UpdateIndexes::Type;
pub const ALL_INDEXES: IndexUpdate = pg_sys::TU_UpdateIndexes::TU_All;
pub const NO_INDEXES: IndexUpdate = pg_sys::TU_UpdateIndexes::TU_None;

/// Inserts a new version of a row into these indexes of its table.
///
/// # Safety
/// The indexes of `target` must be open, and `row` a stored row of its table.
pub unsafe fn insert_index_entries(
    target: *mut pg_sys::ResultRelInfo,
    row: *mut pg_sys::TupleTableSlot,
    executor: *mut pg_sys::EState,
    which: IndexUpdate,
) {
    let (conflict, arbiters) = (std::ptr::null_mut(), std::ptr::null_mut());
    // SAFETY: guaranteed by the caller.
    unsafe {
        pg_sys::ExecInsertIndexTuples(
            target,
            row,
            executor,
            false,
            false,
            conflict,
            arbiters,
            which != ALL_INDEXES,
        )
    };
}
