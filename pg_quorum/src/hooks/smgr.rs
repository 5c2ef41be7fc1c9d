//! The storage manager's functions, with `md.c` as the local page cache in front of storage.
//!
//! Each function here replaces an `md*` function in `smgrsw` and keeps its contract. The md files are never synced,
//! because their content can be fetched again. A write that finds the disk full makes room by itself
//! ([`super::full_disk`]).
//!
//! The functions take ranges of blocks. [`super::versions`] puts them into the table, with adapters where its signatures differ.
//!
//! A replica has its own rules for reading and writing the files ([`replica_files`]).
//!
//! Nothing here raises an error in a critical section: truncation and unlinking only change the table, without
//! allocating. A wait for storage responds only to cancel and termination, and never processes a barrier.

use std::ffi::c_int;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use pgrx::pg_guard;
use pgrx::pg_sys::{self, BlockNumber, ForkNumber, SMgrRelation};
use types::{ForkNumber as Fork, RelFork};

use super::{backpressure, databases, quota, sorted_builds};
use crate::cache::{ChunkKey, Stamp, Written, has_placeholder_lsn, release_at_exit, split_by_chunk};
use crate::local::md_files::{Target, guarded, lengthen, shared_fork};
use crate::local::presence_file::table;
use crate::local::{cache_files, sequences};
use crate::os::clock;
use crate::pg::server;
use crate::pg::session::interrupts::InRead;
use crate::pg::session::transactions;
use crate::pg::storage::md::{self, BLOCKS_PER_SEGMENT};
use crate::pg::storage::page::Page;
use crate::pg::version::{self, FileNodeBackend};
use crate::reads::{fetch, read_ahead, replica, replica_files};
use crate::shared;

#[pg_guard]
pub unsafe extern "C-unwind" fn read(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    first: BlockNumber,
    buffers: *mut *mut Page,
    count: BlockNumber,
) {
    // SAFETY: smgr.c passes this many buffers, which nobody else reads or writes before the pages are in them.
    let pages = unsafe { std::slice::from_raw_parts_mut(buffers.cast::<&mut Page>(), count as usize) };
    let Some(target) = shared_target(reln, number) else {
        // SAFETY: the arguments that smgr.c passed.
        return unsafe { version::read_files(reln, number, first, pages) };
    };
    let _in_read = InRead::enter();
    if is_replica() {
        replica::read(target, first, pages);
    } else {
        fetch::read(target, first, pages);
    }
}

/// The stamp of a fork's page in a buffer. Other processes may be changing the page's LSN.
fn stamp(fork: RelFork, buffer: *const Page) -> Stamp {
    // SAFETY: smgr.c passes a buffer of a block's size.
    let page = unsafe { &*buffer };
    Stamp::of_content(fork.fork, page).unwrap_or_else(|| {
        // SAFETY: as above; a page begins with its LSN.
        Stamp::of_lsn(unsafe { buffer.cast::<[u8; 8]>().read_volatile() })
    })
}

#[pg_guard]
pub unsafe extern "C-unwind" fn write(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    first: BlockNumber,
    buffers: *const *const Page,
    count: BlockNumber,
    _skip_fsync: bool,
) {
    // SAFETY: smgr.c passes this many buffers.
    let buffers = unsafe { std::slice::from_raw_parts(buffers, count as usize) };
    let Some(target) = shared_target(reln, number) else {
        // SAFETY: the arguments that smgr.c passed; an ERROR becomes an unwinding panic here.
        return unsafe { guarded(|| version::write_files(reln, number, first, buffers)) };
    };
    for (block, buffer) in (first..).zip(buffers) {
        // SAFETY: a buffer that smgr.c passed.
        unsafe { write_page(target, block, *buffer) }
    }
}

/// # Safety
/// `buffer` must hold a page of which only hint bits and the LSN change during the call.
unsafe fn write_page(target: Target, block: BlockNumber, buffer: *const Page) {
    // SAFETY: guaranteed by the caller.
    let page = unsafe { &*buffer };
    if is_replica() {
        replica::note_written(target.fork, block, page);
        // Files that are about to be copied stay empty.
        if !databases::is_moving() {
            replica_files::install_written(target, block, page);
        }
        return;
    }
    let written = Written::judge(target.fork.fork, page, transactions::recent_oldest_running_xid);
    target.write_held(block, |held| {
        let before = stamp(target.fork, buffer);
        // SAFETY: guaranteed by the caller.
        unsafe { target.write(block, &[buffer]) };
        held.put_written(block, written, false, cache_files::running());
        // With `wal_log_hints`, a process that sets a hint bit may change the LSN while the page is written.
        if stamp(target.fork, buffer) == before {
            held.set_stamp(block, before);
        }
        held.touch(clock::tick());
        if block == 0 && target.fork.fork == Fork::Main {
            held.set_ahead_of_log(sequences::is_ahead_of_log(page));
        }
    });
    if has_placeholder_lsn(page) {
        sorted_builds::note_rewritten(target.fork, block);
    }
    cache_files::after_growth(target.fork.rel.spc);
}

#[pg_guard]
pub unsafe extern "C-unwind" fn extend(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    block: BlockNumber,
    buffer: *const Page,
    _skip_fsync: bool,
) {
    // SAFETY: smgr.c passes a buffer of a block's size that stays as it is during the call.
    let page = unsafe { &*buffer };
    add_blocks(reln, number, block..block.saturating_add(1), page, |_| {
        // SAFETY: the arguments that smgr.c passed; an ERROR becomes an unwinding panic here.
        unsafe { guarded(|| md::mdextend(reln, number, block, buffer.cast(), true)) }
    });
}

/// Adds blocks to a fork, each with the content `page`. `extend_files` adds some of them to the md files. Storage is not
/// involved: it learns of the blocks from the records that change them.
pub fn add_blocks(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    blocks: Range<u32>,
    page: &Page,
    extend_files: impl Fn(Range<u32>),
) {
    // The range is empty if the fork cannot grow any further, which md.c reports.
    let Some(target) = shared_target(reln, number).filter(|_| !blocks.is_empty()) else {
        if !is_replica() {
            quota::admit_temporary_growth();
        }
        return extend_files(blocks);
    };
    if is_replica() {
        return lengthen(target.fork, target.nblocks()..blocks.end);
    }
    quota::admit_growth(target);
    mark_jumped_over(target, blocks.start);
    let written = Written::judge(target.fork.fork, page, transactions::recent_oldest_running_xid);
    let stamp = Stamp::of_page(target.fork.fork, page);
    for part in split_by_chunk(blocks.clone()) {
        target.write_held(part.start, |held| {
            let running = cache_files::running();
            if part.len() > 1 {
                // A failure may leave some of the blocks in the file, and storage must never be asked for them.
                part.clone().for_each(|block| held.put_hole(block, running));
            }
            extend_files(part.clone());
            for block in part.clone() {
                held.put_written(block, written, true, running);
                held.set_stamp(block, stamp);
            }
            held.touch(clock::tick());
        });
    }
    if has_placeholder_lsn(page) {
        blocks.for_each(|block| sorted_builds::note_extended(target.fork, block));
    }
    cache_files::after_growth(target.fork.rel.spc);
    backpressure::check_soon();
}

/// Marks the blocks between the fork's end and `block` as zeros. They come into existence here: storage does not know
/// them, or has an older relation's pages.
fn mark_jumped_over(target: Target, block: BlockNumber) {
    let Some(previous) = block.checked_sub(1) else {
        return;
    };
    let follows = table().hold_existing(ChunkKey::of(target.fork, previous));
    if follows.is_some_and(|held| held.is_present(previous)) {
        return;
    }
    for jumped in target.nblocks()..block {
        let held = target.hold(jumped);
        held.put_hole(jumped, cache_files::running());
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn create(reln: SMgrRelation, number: ForkNumber::Type, is_redo: bool) {
    // SAFETY: the arguments that smgr.c passed; an ERROR (it exists) becomes an unwinding panic here.
    unsafe { guarded(|| md::mdcreate(reln, number, is_redo)) }
    if let Some(target) = shared_target(reln, number)
        && !is_redo
    {
        table().remove_fork(target.fork); // nothing of an earlier relation with this number
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn unlink(rnode: FileNodeBackend, number: ForkNumber::Type, is_redo: bool) {
    let all = 0..=Fork::ALL.len() as ForkNumber::Type - 1;
    let forks = match number {
        ForkNumber::InvalidForkNumber => all,
        one => one..=one,
    };
    let forget = |forks: std::ops::RangeInclusive<ForkNumber::Type>| {
        for fork in forks.filter_map(|number| shared_fork(rnode, number)) {
            table().remove_fork(fork);
        }
    };
    let changes = shared_fork(rnode, ForkNumber::MAIN_FORKNUM).map(|_| &shared::state().file_changes);
    changes.inspect(|changes| changes.begin());
    forget(forks.clone());
    // SAFETY: the arguments that smgr.c passed.
    unsafe { md::mdunlink(rnode, number, is_redo) };
    forget(forks); // what a late answer has put there in between
    changes.inspect(|changes| changes.end());
}

#[pg_guard]
pub unsafe extern "C-unwind" fn truncate(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    old_blocks: BlockNumber,
    nblocks: BlockNumber,
) {
    let target = shared_target(reln, number);
    let forget = || {
        if let Some(target) = target {
            table().truncate(target.fork, nblocks);
        }
    };
    let changes = target.map(|_| &shared::state().file_changes);
    changes.inspect(|changes| changes.begin());
    forget();
    // mdtruncate (15.18) shortens the segments that mdnblocks has opened. Nothing closes them in between:
    // the waits above are for local I/O and process no barrier. Should it have happened all the same, a
    // second mdnblocks opens them again.
    // SAFETY: smgr.c passes a live SMgrRelation; `number` is one of its forks.
    unsafe {
        let open = (*reln).md_num_open_segs[number as usize];
        if u32::try_from(open).unwrap_or(0) * BLOCKS_PER_SEGMENT < old_blocks {
            md::mdnblocks(reln, number);
        }
        md::mdtruncate(reln, number, old_blocks, nblocks);
    }
    forget(); // what a late answer has put there in between
    changes.inspect(|changes| changes.end());
}

#[pg_guard]
pub unsafe extern "C-unwind" fn prefetch(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    first: BlockNumber,
    count: c_int,
) -> bool {
    // Redo calls this in the middle of a decision, only to look for a buffer.
    if server::is_startup_process() {
        return false;
    }
    let blocks = first..first.saturating_add_signed(count);
    if let Some(target) = shared_target(reln, number)
        && advise_absent(target, blocks.clone()) == blocks.len()
    {
        return true;
    }
    // SAFETY: the arguments that smgr.c passed.
    unsafe { version::prefetch_files(reln, number, blocks) }
}

/// Notes that these blocks will be needed soon, so that the absent ones are requested. Returns how many are absent.
pub fn advise_absent(target: Target, blocks: Range<u32>) -> usize {
    read_ahead::note_advice(target.fork, blocks.clone());
    let mut absent = 0;
    for block in blocks {
        let held = table().hold_existing(ChunkKey::of(target.fork, block));
        let is_in_file = held
            .as_ref()
            .is_some_and(|held| held.is_current(block) || held.is_kept(block));
        let is_logged = held.is_some_and(|held| held.is_logged());
        if is_in_file {
            continue;
        }
        absent += 1;
        if is_logged || read_ahead::is_under_way(target.fork) || !target.is_local() {
            read_ahead::advise(target.fork, block, || target.nblocks());
        }
    }
    absent
}

/// Has the kernel begin to write the blocks, as far as [`crate::cache::WritebackPace`] admits them.
#[pg_guard]
pub unsafe extern "C-unwind" fn writeback(
    reln: SMgrRelation,
    number: ForkNumber::Type,
    block: BlockNumber,
    nblocks: BlockNumber,
) {
    let admitted = cache_files::admit_writeback(nblocks);
    // SAFETY: the arguments that smgr.c passed, or fewer blocks; an ERROR becomes an unwinding panic here.
    unsafe { guarded(|| md::mdwriteback(reln, number, block, admitted)) }
}

/// Does nothing: the callers (index builds, `RelationCopyStorage`) have logged the pages, so the log makes them
/// durable.
#[pg_guard]
pub unsafe extern "C-unwind" fn skip_sync(_reln: SMgrRelation, _number: ForkNumber::Type) {}

/// `None` for what is local only: temporary relations, and a replica's init forks.
pub fn shared_target(reln: SMgrRelation, number: ForkNumber::Type) -> Option<Target> {
    release_holds_at_exit();
    if number == ForkNumber::INIT_FORKNUM && is_replica() {
        return None;
    }
    Target::of(reln, number)
}

fn is_replica() -> bool {
    shared::state().is_replica()
}

/// Ensures, once in a process, that no hold and no request outlives it, because a FATAL error runs no destructors.
pub fn release_holds_at_exit() {
    static REGISTERED: AtomicBool = AtomicBool::new(false);
    if !REGISTERED.load(Ordering::Relaxed) {
        REGISTERED.store(true, Ordering::Relaxed);
        // SAFETY: in a process with shared memory; the callback may run at any later time.
        unsafe { pg_sys::on_shmem_exit(Some(release_holds), pg_sys::Datum::from(0)) }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn release_holds(_code: c_int, _argument: pg_sys::Datum) {
    read_ahead::give_up();
    shared::PageSlots::give_back_all(std::process::id());
    release_at_exit(table());
}
