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
//! gone; a stock standby that replays it would be left with an unused file. So the page is only read here, never
//! changed: a dirty buffer of a dropped relation could no longer be written.

use std::time::{Duration, Instant};

use pgrx::pg_sys::{self, BufferGetPage, ForkNumber};
use types::{BLOCK_SIZE, ForkNumber as Fork, RelFork};

use super::buffers::{dirty_pages, without_transaction};
use super::presence_file::table;
use super::version::{self, file_node};
use super::{interrupts, wal};
use crate::shared;

/// How long CHECKPOINT waits for the maps. They are hints, so it succeeds without them.
const PATIENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(1);

/// Aligned, because `PageIsNew` reads words of it.
#[repr(align(8))]
struct PageCopy([u8; BLOCK_SIZE]);

/// The offset of `pd_upper`, which is zero on a page that was never initialized.
const AT_UPPER: usize = 14;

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
    wal::wait_until_durable(shared.free_space_worker.logged_end(), Some(deadline));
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

/// Logs the current content of a page of a free space map. Does nothing if the page is gone, was never filled, or
/// belongs to an unlogged relation.
///
/// # Errors
/// PostgreSQL's message, if the page cannot be read. The page is not tried again until it has been written again.
pub fn log_as_it_is(fork: RelFork, block: u32) -> Result<(), String> {
    // SAFETY: on the main thread of a process with a PGPROC.
    let outcome = without_transaction(|| unsafe { log_page(fork, block) });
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
unsafe fn log_page(fork: RelFork, block: u32) -> bool {
    let mut page = PageCopy([0; BLOCK_SIZE]);
    let mut rnode = file_node(fork.rel);
    // SAFETY: smgr and buffer manager calls in their usual order. A copy of the page is logged, so that neither lock
    // nor pin is held where the log may have to wait for the quorum.
    unsafe {
        if !read_page(rnode, fork, block, &mut page) || page.0[AT_UPPER..][..2] == [0, 0] {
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

/// Copies the page to `page`. Returns false if it is not to be logged.
///
/// # Safety
/// As for [`log_page`].
unsafe fn read_page(rnode: version::FileNode, fork: RelFork, block: u32, page: &mut PageCopy) -> bool {
    let number = ForkNumber::FSM_FORKNUM;
    // SAFETY: as in `log_page`; the lock and the pin are released below.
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
        // Must come before the copy: a process that writes a later state of the page marks it as not logged after this.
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
