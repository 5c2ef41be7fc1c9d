//! PostgreSQL 15's storage manager, whose functions take one block at a time.

use std::ops::Range;

use pgrx::pg_sys::{ForkNumber, SMgrRelation};

use crate::hooks::smgr;
use crate::pg::md::Field;
use crate::shared::Page;

/// `f_smgr` (smgr.c 15.18).
pub const ROW: [Field; 15] = [
    Field::Stock(c"mdinit"),
    Field::Null,
    Field::Stock(c"mdopen"),
    Field::Stock(c"mdclose"),
    Field::Hooked(c"mdcreate", smgr::create as _),
    Field::Stock(c"mdexists"),
    Field::Hooked(c"mdunlink", smgr::unlink as _),
    Field::Hooked(c"mdextend", smgr::extend as _),
    Field::Hooked(c"mdprefetch", prefetch as _),
    Field::Hooked(c"mdread", read as _),
    Field::Hooked(c"mdwrite", write as _),
    Field::Hooked(c"mdwriteback", smgr::writeback as _),
    Field::Stock(c"mdnblocks"),
    Field::Hooked(c"mdtruncate", smgr::truncate as _),
    Field::Hooked(c"mdimmedsync", smgr::skip_sync as _),
];

unsafe extern "C-unwind" {
    fn mdprefetch(reln: SMgrRelation, number: ForkNumber::Type, block: u32) -> bool;
    fn mdread(reln: SMgrRelation, number: ForkNumber::Type, block: u32, page: *mut Page);
    fn mdwrite(reln: SMgrRelation, number: ForkNumber::Type, block: u32, page: *const Page, skip_fsync: bool);
}

unsafe extern "C-unwind" fn prefetch(reln: SMgrRelation, number: ForkNumber::Type, block: u32) -> bool {
    // SAFETY: the arguments that smgr.c passed, as a range of one block.
    unsafe { smgr::prefetch(reln, number, block, 1) }
}

unsafe extern "C-unwind" fn read(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    block: u32,
    mut page: *mut Page,
) {
    // SAFETY: as above.
    unsafe { smgr::read(reln, number, block, &raw mut page, 1) }
}

unsafe extern "C-unwind" fn write(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    block: u32,
    page: *const Page,
    skip_fsync: bool,
) {
    // SAFETY: as above.
    unsafe { smgr::write(reln, number, block, &raw const page, 1, skip_fsync) }
}

/// Reads consecutive blocks from the md files.
///
/// # Safety
/// `reln` must be open. An ERROR passes through this function, as through the next two.
pub unsafe fn read_files(reln: SMgrRelation, number: ForkNumber::Type, first: u32, pages: &mut [&mut Page]) {
    for (block, page) in (first..).zip(pages) {
        // SAFETY: guaranteed by the caller.
        unsafe { mdread(reln, number, block, *page) }
    }
}

/// Writes consecutive blocks to the md files, without asking for a sync.
///
/// # Safety
/// `reln` must be open, and the pages must be readable.
pub unsafe fn write_files(reln: SMgrRelation, number: ForkNumber::Type, first: u32, pages: &[*const Page]) {
    for (block, page) in (first..).zip(pages) {
        // SAFETY: guaranteed by the caller.
        unsafe { mdwrite(reln, number, block, *page, true) }
    }
}

/// Advises the kernel to read these blocks. Returns false if a file is missing during recovery.
///
/// # Safety
/// `reln` must be open.
pub unsafe fn prefetch_files(reln: SMgrRelation, number: ForkNumber::Type, mut blocks: Range<u32>) -> bool {
    // SAFETY: guaranteed by the caller.
    blocks.all(|block| unsafe { mdprefetch(reln, number, block) })
}
