//! What PostgreSQL 15 and 16 have in common.

mod storage;
mod structs;

use std::ffi::{CStr, c_int};

use pgrx::pg_sys;
pub use pgrx::pg_sys::{
    HandleParallelMessages as process_parallel_messages, pqsignal as set_signal_handler,
    smgrcloseall as close_all_storage,
};
pub use storage::{prefetch_files, read_files, write_files};
pub use structs::*;
use types::Lsn;
use wal::{Checkpoint, Record};

/// The bytes of `Port` between `remote_port` and `database_name` (libpq-be.h): `canAcceptConnections` with its padding.
pub const OWN_PORT_BYTES: usize = 8;
/// `LW_VAL_EXCLUSIVE` (lwlock.c).
pub const LOCKED_EXCLUSIVELY: u32 = 1 << 24;
/// How many times smgr.c holds off interrupts when it calls a function that reads.
pub const HOLDOFFS_IN_READS: u32 = 0;
/// The name of the memory context of [`process_parallel_messages`].
pub const PARALLEL_MESSAGES_CONTEXT: &CStr = c"HandleParallelMessages";
/// The names and sizes of the shared structs to check in addition to those of all versions.
pub const SHARED_STRUCTS: &[(&CStr, usize)] = &[];
/// The offset of the pointer to the next element in `BackgroundWorkerList`, which is an `slist_head` (bgworker.c).
pub const NEXT_WORKER_AT: usize = std::mem::offset_of!(pg_sys::slist_node, next);
/// `PMSIGNAL_BACKGROUND_WORKER_CHANGE` (pmsignal.h), which has no binding.
pub const WORKER_CHANGE_SIGNAL: std::ffi::c_int = 5;
/// The offset of `currPos.firstItem` in `BTScanOpaqueData` (nbtree.h).
pub const BTREE_MATCHES_AT: usize = 120;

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

/// Returns the function that handles a signal, given the one that the kernel calls: they are the same.
pub fn signal_handler(_signal: c_int, installed: usize) -> usize {
    installed
}

/// Returns false: there is no `transaction_timeout`.
pub fn has_transaction_timed_out() -> bool {
    false
}

/// Returns a light checkpoint that has only its redo point. Any record may be there.
pub fn begin_checkpoint() -> Checkpoint {
    Checkpoint {
        // SAFETY: reads shared memory under a spinlock.
        redo: Lsn(unsafe { pg_sys::GetXLogInsertRecPtr() }),
        ..Checkpoint::default()
    }
}

/// Saves the replication slots that are marked as changed.
pub fn save_changed_slots() {
    // SAFETY: on the main thread of a process with shared memory. A failure is only logged.
    unsafe { pg_sys::CheckPointReplicationSlots() }
}
