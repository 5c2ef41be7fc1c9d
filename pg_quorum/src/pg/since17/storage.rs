//! The storage manager's functions for ranges of blocks (md.c 17.12).

use std::ffi::c_int;
use std::ops::Range;

use pgrx::pg_guard;
use pgrx::pg_sys::{self, ForkNumber, SMgrRelation};
use types::BLOCK_SIZE;

use crate::hooks::{full_disk, smgr};
use crate::pg::elf::{ElfError, MainProgram};
use crate::pg::md_files::guarded;
use crate::pg::patch::Patch;
use crate::pg::wait_event;
use crate::shared::Page;

unsafe extern "C-unwind" {
    fn mdzeroextend(reln: SMgrRelation, number: ForkNumber::Type, first: u32, count: c_int, skip_fsync: bool);
    fn mdprefetch(reln: SMgrRelation, number: ForkNumber::Type, first: u32, count: c_int) -> bool;
    fn mdreadv(reln: SMgrRelation, number: ForkNumber::Type, first: u32, pages: *mut *mut Page, count: u32);
    fn mdwritev(
        reln: SMgrRelation,
        number: ForkNumber::Type,
        first: u32,
        pages: *const *const Page,
        count: u32,
        skip_fsync: bool,
    );
}

/// Replaces `mdzeroextend`.
#[pg_guard]
pub unsafe extern "C-unwind" fn zero_extend(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    first: u32,
    count: c_int,
    _skip_fsync: bool,
) {
    static ZEROS: Page = [0; BLOCK_SIZE];
    // md.c refuses a range that ends with the highest number.
    let blocks = first..first.saturating_add_signed(count);
    smgr::add_blocks(reln, number, blocks, &ZEROS, |part| {
        // SAFETY: a part of what smgr.c passed; an ERROR becomes an unwinding panic here.
        unsafe { guarded(|| mdzeroextend(reln, number, part.start, part.len() as c_int, true)) }
    });
}

/// Reads consecutive blocks from the md files.
///
/// # Safety
/// `reln` must be open. An ERROR passes through this function, as through the next two.
pub unsafe fn read_files(reln: SMgrRelation, number: ForkNumber::Type, first: u32, pages: &mut [&mut Page]) {
    // SAFETY: guaranteed by the caller.
    unsafe { mdreadv(reln, number, first, pages.as_mut_ptr().cast(), pages.len() as u32) }
}

/// Writes consecutive blocks to the md files, without asking for a sync.
///
/// # Safety
/// `reln` must be open, and the pages must be readable.
pub unsafe fn write_files(reln: SMgrRelation, number: ForkNumber::Type, first: u32, pages: &[*const Page]) {
    // SAFETY: guaranteed by the caller.
    unsafe { mdwritev(reln, number, first, pages.as_ptr(), pages.len() as u32, true) }
}

/// Advises the kernel to read these blocks. Returns false if a file is missing during recovery.
///
/// # Safety
/// `reln` must be open.
pub unsafe fn prefetch_files(reln: SMgrRelation, number: ForkNumber::Type, blocks: Range<u32>) -> bool {
    // SAFETY: guaranteed by the caller.
    unsafe { mdprefetch(reln, number, blocks.start, blocks.len() as c_int) }
}

/// Finds the import slots of the functions by which `mdzeroextend` and `mdwritev` take disk space, so that they make room
/// like other writes.
///
/// # Errors
/// One of the functions is not imported.
pub fn find_imports(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    let mut patches = program.replace_import("pwritev", pwritev as *const () as usize)?;
    patches.extend(program.replace_import("posix_fallocate", posix_fallocate as *const () as usize)?);
    Ok(patches)
}

/// All callers continue a partial write by themselves.
#[pg_guard]
unsafe extern "C-unwind" fn pwritev(
    fd: c_int,
    parts: *const libc::iovec,
    count: c_int,
    offset: libc::off_t,
) -> libc::ssize_t {
    // SAFETY: the caller's arguments.
    with_room(fd, || unsafe { libc::pwritev(fd, parts, count, offset) })
}

#[pg_guard]
unsafe extern "C-unwind" fn posix_fallocate(fd: c_int, offset: libc::off_t, bytes: libc::off_t) -> c_int {
    // SAFETY: the caller's arguments.
    let allocate = || unsafe { libc::posix_fallocate(fd, offset, bytes) };
    if wait_event::shown() != pg_sys::WaitEventIO::WAIT_EVENT_DATA_FILE_EXTEND {
        return allocate(); // dynamic shared memory
    }
    let status = with_room(fd, || {
        let error = allocate();
        full_disk::set_errno(error);
        if error == 0 { 0 } else { -1 }
    });
    if status == 0 { 0 } else { full_disk::errno() }
}

/// Repeats a system call while its disk is full and room can be made.
fn with_room(fd: c_int, call: impl Fn() -> libc::ssize_t) -> libc::ssize_t {
    let mut room = full_disk::Room::new(fd);
    loop {
        let status = call();
        if status >= 0 || !room.make_after_failure(BLOCK_SIZE as u64) {
            return status;
        }
    }
}
