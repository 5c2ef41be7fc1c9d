//! Logging of free space maps.
//!
//! PostgreSQL logs no changes to a free space map (freespace.c, 15.18). The map is a hint that corrects itself, and
//! vacuum fills it again, except for pages that are visible to all, which vacuum skips. Here, a page that was written
//! since it was last logged is logged as an image, by a worker while the server runs and at a clean stop. The presence
//! table knows which pages these are.
//!
//! A page is never logged where it is written, because that may be inside another record or in a critical section. And
//! it is never logged by the link worker, because a process that inserts a record may wait for a lock whose holder
//! waits for the link.
//!
//! Nothing locks the relation, so it may be dropped before its page is logged. Nodes ignore a page whose relation is
//! gone; a stock standby that replays it would be left with an unused file.
//!
//! For the same reason, the page is read from its file, not through shared buffers, as long as there are sessions. A drop
//! or a truncation removes the buffers first and the blocks afterwards (`smgrdounlinkall`, `smgrtruncate2`, smgr.c 15.20),
//! so a buffer that was filled in between would outlive its block.

use std::time::{Duration, Instant};

use pgrx::pg_sys::{self, BufferGetPage, ForkNumber};
use types::{BLOCK_SIZE, ForkNumber as Fork, RelFork};

use super::md_files::Target;
use super::presence_file::table;
use crate::cache::{ChunkKey, Stamp};
use crate::pg::session::interrupts;
use crate::pg::storage::buffers::{dirty_pages, without_transaction};
use crate::pg::storage::page::is_initialized;
use crate::pg::version::{self, file_node};
use crate::shared::{self, SharedState};

/// How long CHECKPOINT waits for the maps. They are hints, so it succeeds without them.
const PATIENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(1);

/// Aligned, because PostgreSQL reads words of it.
#[repr(align(8))]
struct PageCopy([u8; BLOCK_SIZE]);

/// Copies a block of a map to the page, and notes that it is logged. Returns false if it is not to be logged.
type ReadPage = unsafe fn(RelFork, u32, &mut PageCopy) -> bool;

/// Called after a checkpoint: waits until the maps that it has written are in the log and durable. A stock server that
/// is killed at that point finds them on its disk.
pub fn wait_until_logged() {
    let shared = shared::state();
    let deadline = Instant::now() + PATIENCE;
    let Some(request) = shared.free_space_worker.request_round() else {
        return;
    };
    while !shared.free_space_worker.is_served(request) {
        if shared.quorum_lost() || Instant::now() >= deadline {
            return;
        }
        interrupts::process();
        std::thread::sleep(POLL);
    }
    shared::wait_until_durable(shared.free_space_worker.logged_end(), Some(deadline));
}

/// The pages that are in files but not yet in the log.
pub fn written() -> impl Iterator<Item = (RelFork, u32)> {
    table().unlogged_free_space()
}

/// The same pages, and those that are only in shared buffers. Call this when no other process changes pages any longer.
pub fn written_and_dirty() -> impl Iterator<Item = (RelFork, u32)> {
    // Read the buffers first: a page that is written in the meantime is in the table before its buffer is clean.
    let dirty: Vec<_> = dirty_pages()
        .filter(|(fork, _)| fork.fork == Fork::FreeSpaceMap)
        .collect();
    dirty.into_iter().chain(written())
}

/// Logs a page of a free space map as its file has it. Does nothing if the page is gone, was never filled, is damaged, or
/// belongs to an unlogged relation. Takes a hold, so the process must release its holds at exit.
///
/// # Errors
/// PostgreSQL's message, if the page cannot be read. The page is not tried again until it has been written again.
pub fn log_as_written(fork: RelFork, block: u32) -> Result<(), String> {
    log(fork, block, read_from_file)
}

/// Like [`log_as_written`], but with the changes that are only in shared buffers. Call this when no other process changes,
/// truncates or drops relations any longer.
///
/// # Errors
/// As for [`log_as_written`].
pub fn log_as_it_is(fork: RelFork, block: u32) -> Result<(), String> {
    log(fork, block, read_through_buffers)
}

fn log(fork: RelFork, block: u32, read: ReadPage) -> Result<(), String> {
    // SAFETY: on the main thread of a process with a PGPROC.
    let outcome = without_transaction(|| unsafe { log_page(fork, block, read) });
    if outcome.is_err() {
        table().note_logged(fork, block);
    }
    // SAFETY: closes what this process has opened. No invalidation reaches this process, so a file that it held open
    // could belong to another relation by the next call.
    unsafe { version::close_all_storage() }
    if outcome? {
        shared::add(&shared::state().counters.free_space_pages_logged, 1);
    }
    Ok(())
}

/// # Safety
/// Must be called in [`without_transaction`], which catches errors.
unsafe fn log_page(fork: RelFork, block: u32, read: ReadPage) -> bool {
    let mut page = PageCopy([0; BLOCK_SIZE]);
    let mut rnode = file_node(fork.rel);
    // SAFETY: guaranteed by the caller. A copy of the page is logged, so that nothing is held where the log may have to
    // wait for the quorum.
    unsafe {
        if !read(fork, block, &mut page) || !is_initialized(&page.0) {
            return false;
        }
        // The page compresses well: it is mostly zeros, or the same value everywhere.
        pg_sys::wal_compression = pg_sys::WalCompression::WAL_COMPRESSION_PGLZ as i32;
        // Not a standard page: the map is where such a page has its hole.
        let copy = page.0.as_mut_ptr().cast();
        pg_sys::log_newpage(&raw mut rnode, ForkNumber::FSM_FORKNUM, block, copy, false);
    }
    true
}

/// A [`ReadPage`]. Dropping or truncating the relation, and dropping the page from the cache, wait for the hold. A write
/// does not, so the copy may be torn, which a map tolerates; the page is then logged again.
///
/// # Safety
/// As for [`log_page`].
unsafe fn read_from_file(fork: RelFork, block: u32, page: &mut PageCopy) -> bool {
    // SAFETY: guaranteed by the caller.
    let reln = unsafe { pg_sys::smgropen(file_node(fork.rel), version::NO_PROCESS) };
    let target = Target::of(reln, ForkNumber::FSM_FORKNUM).expect("the relation is not temporary");
    let held = table().hold_existing(ChunkKey::of(fork, block));
    let Some(held) = held.filter(|held| held.is_present(block)) else {
        return false;
    };
    // Must come before the copy: a process that writes a later state of the page marks it as not logged after this.
    held.note_logged(block);
    // The files of a dropped database are removed before the presence table forgets them.
    // SAFETY: guaranteed by the caller.
    if target.is_local() || !unsafe { pg_sys::smgrexists(reln, ForkNumber::FSM_FORKNUM) } {
        return false;
    }
    target.read(block, &mut [&mut page.0]);
    held.is_as_written(block, Stamp::of_page(fork.fork, &page.0))
        // SAFETY: the copy is aligned.
        && unsafe { version::is_page_verified(page.0.as_mut_ptr().cast(), block) }
}

/// A [`ReadPage`] for a server without sessions.
///
/// # Safety
/// As for [`log_page`].
unsafe fn read_through_buffers(fork: RelFork, block: u32, page: &mut PageCopy) -> bool {
    let (rnode, number) = (file_node(fork.rel), ForkNumber::FSM_FORKNUM);
    // SAFETY: smgr and buffer manager calls in their usual order; the lock and the pin are released below.
    unsafe {
        let reln = pg_sys::smgropen(rnode, version::NO_PROCESS);
        let exists = pg_sys::smgrexists(reln, number) && block < pg_sys::smgrnblocks(reln, number);
        if !exists || pg_sys::smgrexists(reln, ForkNumber::INIT_FORKNUM) {
            table().note_logged(fork, block);
            return false;
        }
        let mode = pg_sys::ReadBufferMode::RBM_NORMAL;
        let strategy = std::ptr::null_mut();
        let buffer = pg_sys::ReadBufferWithoutRelcache(rnode, number, block, mode, strategy, true);
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
        table().note_logged(fork, block);
        std::ptr::copy_nonoverlapping(
            BufferGetPage(buffer).cast::<u8>(),
            page.0.as_mut_ptr(),
            BLOCK_SIZE,
        );
        pg_sys::UnlockReleaseBuffer(buffer);
    }
    true
}

/// Called by the worker for free space maps. From now on other processes can wake it, and a shutdown waits for its last
/// records until this process has ended, in whatever way.
pub fn promise_last_records(state: &SharedState) {
    state.free_space_worker.latch.enter();
    state.set_last_records_promised(true);
    // SAFETY: a callback that lives as long as the library; it is called while shared memory is there.
    unsafe { pg_sys::before_shmem_exit(Some(no_more_records), pg_sys::Datum::from(0)) }
}

unsafe extern "C-unwind" fn no_more_records(_code: i32, _argument: pg_sys::Datum) {
    if let Some(state) = shared::try_state() {
        state.free_space_worker.latch.leave();
        state.set_last_records_promised(false);
    }
}
