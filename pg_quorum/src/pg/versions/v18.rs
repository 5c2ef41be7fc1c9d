//! What is particular to PostgreSQL 18.

use std::ffi::CStr;
use std::mem::offset_of;

use pgrx::pg_sys::{self, Oid, SharedInvalidationMessage};
pub use pgrx::pg_sys::{
    ProcessParallelMessages as process_parallel_messages, pqsignal_be as set_signal_handler,
};
use types::PgMajor;
use wal::{Record, Rmgr};

pub use super::since17::*;
use crate::pg::config;

pub const MAJOR: PgMajor = PgMajor::V18;
/// The oldest minor release that works.
pub const OLDEST_MINOR: u64 = 0;
/// The settings that are forced in addition to those of all versions.
pub const HELD_SETTINGS: &[(&str, &str)] = &[
    NO_SUMMARIES,
    NO_SLOT_SYNC,
    NO_DIRECT_IO,
    // `copy_file_range` may fill the holes of a database that is moved.
    ("file_copy_method", "copy"),
];
/// The bytes of `Port` between `remote_port` and `database_name` (libpq-be.h): `local_host`.
pub const OWN_PORT_BYTES: usize = 64;
/// `LW_VAL_EXCLUSIVE` (lwlock.c).
pub const LOCKED_EXCLUSIVELY: u32 = 1 << 18;
/// How many times smgr.c holds off interrupts when it calls a function that reads.
pub const HOLDOFFS_IN_READS: u32 = 1;
/// The name of the memory context of [`process_parallel_messages`].
pub const PARALLEL_MESSAGES_CONTEXT: &CStr = c"ProcessParallelMessages";

/// The offset of the pointer to the next element in `BackgroundWorkerList`, which is a `dlist_head` (bgworker.c).
pub const NEXT_WORKER_AT: usize = offset_of!(pg_sys::dlist_node, next);
/// `PMSIGNAL_BACKGROUND_WORKER_CHANGE` (pmsignal.h), which has no binding.
pub const WORKER_CHANGE_SIGNAL: std::ffi::c_int = 6;

/// Whether a page from a file has a valid header and checksum.
///
/// # Safety
/// `page` must point at a block that is aligned like a buffer's header.
pub unsafe fn is_page_verified(page: pg_sys::Page, block: u32) -> bool {
    // SAFETY: guaranteed by the caller. Without flags, nothing is reported.
    unsafe { pg_sys::PageIsVerified(page, block, 0, std::ptr::null_mut()) }
}

/// Logs how this run reads files.
pub fn explain_io_method() {
    pgrx::log!(
        "pg_quorum: local pages are read with io_method = {}; neither the cache nor the volume depends on this setting",
        config::get("io_method")
    );
}

/// `XLOG_HEAP_INPLACE` (`heapam_xlog.h` 18.6).
const HEAP_INPLACE: u8 = 0x70;

/// `xl_heap_inplace` (`heapam_xlog.h` 18.6). The messages follow it.
#[repr(C)]
struct InplaceUpdate {
    offset: u16,
    database: Oid,
    tablespace: Oid,
    invalidates_init_file: bool,
    count: i32,
}

/// Sends the invalidations of a record that a replica has passed over, as `heap_xlog_inplace` (`heapam_xlog.c` 18.6) does
/// after it has changed the page. Sessions may have a catalog's row in their caches although its page is in no buffer.
pub fn send_invalidations(record: &Record<'_>) {
    if record.rmgr != Rmgr::Heap || record.kind() != HEAP_INPLACE {
        return;
    }
    let (header, messages) = record.main.split_at(size_of::<InplaceUpdate>());
    // SAFETY: in the startup process. PostgreSQL's decoder has aligned the record's data, and the messages are only read.
    unsafe {
        let update = &*header.as_ptr().cast::<InplaceUpdate>();
        assert_eq!(
            messages.len(),
            update.count as usize * size_of::<SharedInvalidationMessage>()
        );
        pg_sys::ProcessCommittedInvalidationMessages(
            messages.as_ptr().cast_mut().cast(),
            update.count,
            update.invalidates_init_file,
            update.database,
            update.tablespace,
        );
    }
}
