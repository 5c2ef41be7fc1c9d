//! Adapters for PostgreSQL 15 and 16, whose storage manager takes one block at a time.

use std::ffi::c_char;

use pgrx::pg_sys::{self, ForkNumber, SMgrRelation};

use crate::hooks::smgr;
use crate::pg::storage::page::Page;

pub unsafe extern "C-unwind" fn prefetch(reln: SMgrRelation, number: ForkNumber::Type, block: u32) -> bool {
    // SAFETY: the arguments that smgr.c passed, as a range of one block.
    unsafe { smgr::prefetch(reln, number, block, 1) }
}

pub unsafe extern "C-unwind" fn read(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    block: u32,
    mut page: *mut Page,
) {
    // SAFETY: as above.
    unsafe { smgr::read(reln, number, block, &raw mut page, 1) }
}

pub unsafe extern "C-unwind" fn write(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    block: u32,
    page: *const Page,
    skip_fsync: bool,
) {
    // SAFETY: as above.
    unsafe { smgr::write(reln, number, block, &raw const page, 1, skip_fsync) }
}

/// Replaces `walrcv_create_slot` in a walreceiver that uses the storage nodes.
pub unsafe extern "C-unwind" fn create_no_slot(
    _connection: *mut pg_sys::WalReceiverConn,
    _name: *const c_char,
    _is_temporary: bool,
    _is_two_phase: bool,
    _snapshot: pg_sys::CRSSnapshotAction::Type,
    _lsn: *mut pg_sys::XLogRecPtr,
) -> *mut c_char {
    std::ptr::null_mut()
}
