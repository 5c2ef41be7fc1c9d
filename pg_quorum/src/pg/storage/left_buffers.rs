//! Shared buffers as the server's processes have left them, for the postmaster in a crash restart.

use std::ffi::c_int;
use std::sync::OnceLock;

use pgrx::{pg_guard, pg_sys};
use types::{ForkNumber, RelFork};

use super::page::{Page, is_initialized};
use crate::pg::version::{self, LOCKED_EXCLUSIVELY};

/// The highest usage count of a buffer.
pub const MAX_USAGE: usize = pg_sys::BM_MAX_USAGE_COUNT as usize;

static CALLBACK: OnceLock<fn(&LeftBuffers)> = OnceLock::new();

/// Access to shared buffers while the postmaster is the only process that has them.
pub struct LeftBuffers(());

/// A copy of a buffer's page, as PostgreSQL would write it to a file.
#[repr(C, align(8))] // PostgreSQL reads `content` in words
pub struct LeftPage {
    pub content: Page,
    pub fork: RelFork,
    pub block: u32,
    pub usage: usize,
}

/// Calls `callback` in the next crash restart, after all children have ended and before shared memory is released
/// (`shmem_exit` in `PostmasterStateMachine`, postmaster.c 15.18). Called in `shmem_startup_hook`, always with the same function.
pub fn before_next_restart(callback: fn(&LeftBuffers)) {
    CALLBACK.get_or_init(|| callback);
    // SAFETY: callbacks run in reverse order, so this one runs before those that release the memory. Children forget it.
    unsafe { pg_sys::on_shmem_exit(Some(at_shmem_exit), pg_sys::Datum::from(0)) }
}

#[pg_guard]
unsafe extern "C-unwind" fn at_shmem_exit(_code: c_int, _argument: pg_sys::Datum) {
    // SAFETY: a plain variable of this process.
    let is_exiting = unsafe { pg_sys::proc_exit_inprogress };
    if !is_exiting && let Some(callback) = CALLBACK.get() {
        callback(&LeftBuffers(()));
    }
}

impl LeftBuffers {
    fn descriptors(&self) -> &[pg_sys::BufferDescPadded] {
        // SAFETY: NBuffers descriptors exist in shared memory, and no process is left that could change them.
        unsafe {
            std::slice::from_raw_parts(
                pg_sys::BufferDescriptors,
                usize::try_from(pg_sys::NBuffers).unwrap_or(0),
            )
        }
    }

    fn descriptor(&self, index: usize) -> &pg_sys::BufferDesc {
        // SAFETY: the union's other field is padding.
        unsafe { &self.descriptors()[index].bufferdesc }
    }

    pub fn count(&self) -> usize {
        self.descriptors().len()
    }

    /// Returns a buffer's usage count. `None` if it has no page of a main fork, or if a process has ended while it was
    /// changing the page or the tag.
    pub fn usage(&self, index: usize) -> Option<usize> {
        const WANTED: u32 = pg_sys::BM_VALID | pg_sys::BM_TAG_VALID | pg_sys::BM_PERMANENT;
        let descriptor = self.descriptor(index);
        let state = descriptor.state.value;
        let is_wanted = state & (WANTED | pg_sys::BM_LOCKED) == WANTED
            && descriptor.content_lock.state.value & LOCKED_EXCLUSIVELY == 0
            && descriptor.tag.forkNum == pg_sys::ForkNumber::MAIN_FORKNUM;
        let usage = (state & pg_sys::BUF_USAGECOUNT_MASK) >> pg_sys::BUF_USAGECOUNT_SHIFT;
        is_wanted.then_some(MAX_USAGE.min(usage as usize))
    }

    /// Returns the fork and the block of a buffer that has a [`LeftBuffers::usage`].
    pub fn address(&self, index: usize) -> (RelFork, u32) {
        let tag = self.descriptor(index).tag;
        let (rel, fork) = (version::rel_of_buffer(&tag), ForkNumber::Main);
        (RelFork { rel, fork }, tag.blockNum)
    }

    /// Copies a buffer's page. `None` as for [`LeftBuffers::usage`], and for a page that has not been initialized.
    pub fn copy(&self, index: usize) -> Option<LeftPage> {
        let (fork, block) = self.address(index);
        let mut page = LeftPage {
            usage: self.usage(index)?,
            // SAFETY: each descriptor has a block, and no process is left that could change it.
            content: unsafe { pg_sys::BufferBlocks.cast::<Page>().add(index).read() },
            fork,
            block,
        };
        // SAFETY: an aligned page of our own. The control file, which says whether there are checksums, is still mapped.
        unsafe { pg_sys::PageSetChecksumInplace(page.content.as_mut_ptr().cast(), page.block) };
        is_initialized(&page.content).then_some(page)
    }
}
