//! What is particular to PostgreSQL 17.

use std::ffi::CStr;

use pgrx::pg_sys;
pub use pgrx::pg_sys::{HandleParallelMessages as process_parallel_messages, pqsignal as set_signal_handler};
use types::PgMajor;
use wal::Record;

use super::elf::{ElfError, MainProgram};
use super::md::Field;
use super::patch::Patch;
pub use super::since17::*;
use crate::hooks::smgr;

pub const MAJOR: PgMajor = PgMajor::V17;
/// The oldest minor release that works. It is the first one that makes commits wait from the server's start on.
pub const OLDEST_MINOR: u64 = 5;
/// The settings that are forced in addition to those of all versions.
pub const HELD_SETTINGS: &[(&str, &str)] = &[NO_SUMMARIES, NO_SLOT_SYNC, NO_DIRECT_IO];
/// `LW_VAL_EXCLUSIVE` (lwlock.c).
pub const LOCKED_EXCLUSIVELY: u32 = 1 << 24;
/// How many times smgr.c holds off interrupts when it calls a function that reads.
pub const HOLDOFFS_IN_READS: u32 = 0;
/// The name of the memory context of [`process_parallel_messages`].
pub const PARALLEL_MESSAGES_CONTEXT: &CStr = c"HandleParallelMessages";

/// `f_smgr` (smgr.c 17.12).
const ROW: [Field; 17] = [
    Field::Stock(c"mdinit"),
    Field::Null,
    Field::Stock(c"mdopen"),
    Field::Stock(c"mdclose"),
    Field::Hooked(c"mdcreate", smgr::create as _),
    Field::Stock(c"mdexists"),
    Field::Hooked(c"mdunlink", smgr::unlink as _),
    Field::Hooked(c"mdextend", smgr::extend as _),
    Field::Hooked(c"mdzeroextend", zero_extend as _),
    Field::Hooked(c"mdprefetch", smgr::prefetch as _),
    Field::Hooked(c"mdreadv", smgr::read as _),
    Field::Hooked(c"mdwritev", smgr::write as _),
    Field::Hooked(c"mdwriteback", smgr::writeback as _),
    Field::Stock(c"mdnblocks"),
    Field::Hooked(c"mdtruncate", smgr::truncate as _),
    Field::Hooked(c"mdimmedsync", smgr::skip_sync as _),
    Field::Hooked(c"mdregistersync", smgr::skip_sync as _),
];

/// The offset of the pointer to the next element in `BackgroundWorkerList`, which is an `slist_head` (bgworker.c).
pub const NEXT_WORKER_AT: usize = std::mem::offset_of!(pg_sys::slist_node, next);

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

/// Finds the pointers to replace that depend on the version. Called in `_PG_init`.
///
/// # Errors
/// The server's program is not as expected.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    find_with_row(program, &ROW)
}
