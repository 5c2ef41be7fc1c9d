//! What is particular to PostgreSQL 17.

use std::ffi::CStr;

use pgrx::pg_sys;
pub use pgrx::pg_sys::{HandleParallelMessages as process_parallel_messages, pqsignal as set_signal_handler};
use types::PgMajor;
use wal::Record;

pub use super::since17::*;

pub const MAJOR: PgMajor = PgMajor::V17;
/// The oldest minor release that works. It is the first one that makes commits wait from the server's start on.
pub const OLDEST_MINOR: u64 = 5;
/// The settings that are forced in addition to those of all versions.
pub const HELD_SETTINGS: &[(&str, &str)] = &[NO_SUMMARIES, NO_SLOT_SYNC, NO_DIRECT_IO];
/// The bytes of `Port` between `remote_port` and `database_name` (libpq-be.h).
pub const OWN_PORT_BYTES: usize = 0;
/// `LW_VAL_EXCLUSIVE` (lwlock.c).
pub const LOCKED_EXCLUSIVELY: u32 = 1 << 24;
/// How many times smgr.c holds off interrupts when it calls a function that reads.
pub const HOLDOFFS_IN_READS: u32 = 0;
/// The name of the memory context of [`process_parallel_messages`].
pub const PARALLEL_MESSAGES_CONTEXT: &CStr = c"HandleParallelMessages";

/// The offset of the pointer to the next element in `BackgroundWorkerList`, which is an `slist_head` (bgworker.c).
pub const NEXT_WORKER_AT: usize = std::mem::offset_of!(pg_sys::slist_node, next);
/// `PMSIGNAL_BACKGROUND_WORKER_CHANGE` (pmsignal.h), which has no binding.
pub const WORKER_CHANGE_SIGNAL: std::ffi::c_int = 5;

/// Does nothing: no record that changes pages has invalidations.
pub fn send_invalidations(_record: &Record<'_>) {}

/// Whether a page from a file has a valid header and checksum.
///
/// # Safety
/// `page` must point at a block that is aligned like a buffer's header.
pub unsafe fn is_page_verified(page: pg_sys::Page, block: u32) -> bool {
    // SAFETY: guaranteed by the caller. Without flags, nothing is reported.
    unsafe { pg_sys::PageIsVerifiedExtended(page, block, 0) }
}

/// Does nothing: there is only one way to read files.
pub fn explain_io_method() {}
