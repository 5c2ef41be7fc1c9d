//! A replica's local page cache: pages of main forks that it has fetched, or has written from shared buffers.
//!
//! Redo never changes a page in a file. It only marks the page as *outdated*, and takes no hold for that:
//!
//! ```text
//!   startup process               an install, under the exclusive hold       a reader, under a shared hold
//!     a decision begins             writes the page                            its buffer is in the mapping
//!     marks the record's pages      removes the mark                           uses the file if the page has no mark
//!     looks for their buffers       waits while a decision is undecided
//!     the decision is made          marks the page if it lacks a record
//! ```
//!
//! If an install has removed redo's mark, it sees that decision, and marks the page again before any reader gets a hold. If
//! redo has not found a reader's buffer, the reader sees the mark. Otherwise redo changes the page in that buffer. The model
//! beside [`crate::shared::Replay`] checks all orders of these steps.
//!
//! A truncation or a drop forgets pages as on a writer. No install of these pages runs beside it: redo waits for the locks of
//! readers, and for the writes of the buffers that it discards.
//!
//! Nothing here raises an error. A page that cannot be written or read back comes from storage.

use types::{ForkNumber, Lsn, RelFork};

use crate::cache::{ChunkKey, Stamp};
use crate::local::cache_files;
use crate::local::md_files::Target;
use crate::local::presence_file::table;
use crate::os::clock;
use crate::pg::report;
use crate::pg::storage::page::{Page, is_initialized};
use crate::shared::{self, PageId};

/// Whether a page must pass the admission of a full cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    Always,
    IfWorthKeeping,
}

/// Visibility maps are left out, because truncations change them without a decision.
fn is_cached(fork: RelFork) -> bool {
    fork.fork == ForkNumber::Main
}

/// Notes that a record changes this page. Called by the startup process during its decision, before it looks for buffers.
pub fn mark_outdated(fork: RelFork, block: u32) {
    if is_cached(fork) {
        table().mark_outdated(fork, block);
    }
}

/// Whether the file has the page at the moment.
pub fn has(fork: RelFork, block: u32) -> bool {
    let held = table().hold_existing(ChunkKey::of(fork, block));
    held.is_some_and(|held| held.is_current(block))
}

/// Reads a page from its file. Returns false if it must come from storage.
pub fn read(target: Target, block: u32, page: &mut Page) -> bool {
    let held = table().hold_existing(ChunkKey::of(target.fork, block));
    let Some(held) = held.filter(|held| held.is_current(block)) else {
        return false;
    };
    let is_read = target.try_read(block, page);
    if !(is_read && is_initialized(page) && held.is_as_written(block, Stamp::of_page(target.fork.fork, page)))
    {
        held.mark_outdated(block);
        return false;
    }
    held.touch(clock::tick());
    shared::state().counters.cache_hits.add_one();
    true
}

/// Puts a page that has all changes up to `as_of` into its file, unless the file has it or redo has reached another change.
pub fn install(target: Target, block: u32, page: &Page, as_of: Lsn, admission: Admission) {
    let (shared, fork) = (shared::state(), target.fork);
    let is_latest = || shared.replay.is_unchanged_since(PageId::new(fork, block), as_of);
    // This first look only saves a useless write.
    if !is_cached(fork) || !is_initialized(page) || report::must_not_fail() || !is_latest() {
        return;
    }
    let Ok(held) = table().hold(ChunkKey::of(fork, block)) else {
        return;
    };
    // An outdated page already takes the room.
    let needs_admission = admission == Admission::IfWorthKeeping && !held.is_in_file(block);
    let seen = held.leave();
    let is_admitted = !needs_admission || cache_files::is_worth_keeping(fork.rel.spc);
    let Some(held) = table().hold_for_install(seen) else {
        return;
    };
    held.touch(clock::tick());
    if !is_admitted {
        held.note_passed_by();
        return shared::add(&shared.counters.pages_passed_by, 1);
    }
    if held.is_current(block) || !target.try_overwrite(block, page) {
        return;
    }
    held.set_present(block);
    held.set_stamp(block, Stamp::of_page(fork.fork, page));
    if !is_latest() {
        held.mark_outdated(block);
    }
    drop(held);
    cache_files::after_growth(fork.rel.spc);
}
