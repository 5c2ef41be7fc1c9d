//! What is particular to PostgreSQL 15.

mod config_files;
mod structs;

use std::ffi::CStr;

pub use config_files::{TokenizedAuthLine, parameters, with_auth_lines};
use pgrx::pg_sys;
pub use pgrx::pg_sys::{AbortBufferIO as abort_buffer_io, DropRelFileNodeBuffers as drop_buffers};
pub use structs::*;
use types::PgMajor;

pub use super::until16::*;

pub const MAJOR: PgMajor = PgMajor::V15;
/// The oldest minor release that works. It is the first one that makes commits wait from the server's start on.
pub const OLDEST_MINOR: u64 = 13;
/// The settings that are forced in addition to those of all versions.
pub const HELD_SETTINGS: &[(&str, &str)] = &[];
/// The value of `ParallelMessagePending` when it is set.
pub const PENDING: bool = true;
/// Whether a server that was built with `--enable-cassert` works.
pub const ALLOWS_ASSERTIONS: bool = true;

/// Whether the setting `promote_trigger_file` names this file.
pub fn is_promote_trigger(path: &CStr) -> bool {
    // SAFETY: the setting is a C string or null.
    unsafe { !pg_sys::PromoteTriggerFile.is_null() && path == CStr::from_ptr(pg_sys::PromoteTriggerFile) }
}

/// Cancels the queries whose snapshots are too old. Catalogs are not special, because a standby has no logical slots.
///
/// # Safety
/// Must be called by the startup process of a hot standby.
pub unsafe fn resolve_conflict(horizon: pg_sys::TransactionId, _is_catalog: bool, node: FileNode) {
    // SAFETY: guaranteed by the caller.
    unsafe { pg_sys::ResolveRecoveryConflictWithSnapshot(horizon, node) }
}

/// Returns a setting, or null. `find_option` is private, so this searches the array, which is sorted by `guc_name_compare`.
pub fn find_setting(name: &CStr) -> *mut pg_sys::config_generic {
    fn folded(name: &CStr) -> impl Iterator<Item = u8> {
        name.to_bytes().iter().map(u8::to_ascii_lowercase)
    }
    // SAFETY: PostgreSQL's array of live settings, and its length.
    unsafe {
        let all = std::slice::from_raw_parts(
            pg_sys::get_guc_variables(),
            pg_sys::GetNumConfigOptions() as usize,
        );
        let found =
            all.binary_search_by(|setting| folded(CStr::from_ptr((**setting).name)).cmp(folded(name)));
        found.map_or(std::ptr::null_mut(), |at| all[at])
    }
}

/// Which indexes need an entry for a row's new version (`table_tuple_update`, tableam.h).
pub type IndexUpdate = bool;
pub const ALL_INDEXES: IndexUpdate = true;
pub const NO_INDEXES: IndexUpdate = false;

/// Inserts a new version of a row into its table's indexes.
///
/// # Safety
/// The indexes of `target` must be open, and `row` a stored row of its table.
pub unsafe fn insert_index_entries(
    target: *mut pg_sys::ResultRelInfo,
    row: *mut pg_sys::TupleTableSlot,
    executor: *mut pg_sys::EState,
    _which: IndexUpdate,
) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        pg_sys::ExecInsertIndexTuples(
            target,
            row,
            executor,
            false,
            false,
            std::ptr::null_mut(),
            std::ptr::null_mut(),
        )
    };
}
