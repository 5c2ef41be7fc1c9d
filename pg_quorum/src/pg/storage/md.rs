//! The functions of `md.c` that all versions have.

use std::ffi::c_void;

use pgrx::pg_sys::{self, BlockNumber, ForkNumber, SMgrRelation};

use crate::pg::version::FileNodeBackend;

/// `RELSEG_SIZE`: blocks in a segment file.
pub const BLOCKS_PER_SEGMENT: BlockNumber = pg_sys::RELSEG_SIZE;

unsafe extern "C-unwind" {
    pub fn mdcreate(reln: SMgrRelation, number: ForkNumber::Type, is_redo: bool);
    pub fn mdexists(reln: SMgrRelation, number: ForkNumber::Type) -> bool;
    pub fn mdunlink(node: FileNodeBackend, number: ForkNumber::Type, is_redo: bool);
    pub fn mdextend(
        reln: SMgrRelation,
        number: ForkNumber::Type,
        block: BlockNumber,
        page: *const c_void,
        skip_fsync: bool,
    );
    pub fn mdwriteback(
        reln: SMgrRelation,
        number: ForkNumber::Type,
        block: BlockNumber,
        nblocks: BlockNumber,
    );
    pub fn mdnblocks(reln: SMgrRelation, number: ForkNumber::Type) -> BlockNumber;
    pub fn mdtruncate(
        reln: SMgrRelation,
        number: ForkNumber::Type,
        old_blocks: BlockNumber,
        nblocks: BlockNumber,
    );
}
