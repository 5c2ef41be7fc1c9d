//! Indexes that are built by sorting. GiST first writes their pages with a placeholder for an LSN, and logs them
//! afterwards (`gist_indexsortbuild`, gistbuild.c 15.18). The pages are not written again, so the cache would forever
//! take them for pages that exist only here. Once their transaction has committed, they are in the log.
//!
//! The storage manager does not learn of that, because Debian's server calls `mdimmedsync` directly, not through the
//! table.

use std::cell::RefCell;
use std::ops::Range;

use types::RelFork;

use crate::local::cache_files;
use crate::local::presence_file::table;

thread_local! {
    /// The blocks that this transaction has written with a placeholder, in the order in which they were created.
    static BUILT: RefCell<Vec<(RelFork, Range<u32>)>> = const { RefCell::new(Vec::new()) };
}

/// Notes that a block with a placeholder has been added to a fork.
pub fn note_extended(fork: RelFork, block: u32) {
    BUILT.with_borrow_mut(|built| match built.last_mut() {
        Some((last, blocks)) if *last == fork && blocks.end == block => blocks.end += 1,
        _ => built.push((fork, block..block + 1)),
    });
}

/// Notes that a block with a placeholder has been overwritten: the root of an index that this transaction has built is
/// written last.
pub fn note_rewritten(fork: RelFork, block: u32) {
    BUILT.with_borrow_mut(|built| {
        if built.iter().any(|(known, _)| *known == fork) {
            built.push((fork, block..block + 1));
        }
    });
}

/// Notes that storage now has all these blocks. If a relation is gone by now, so is what the cache knew of it.
pub fn after_commit() {
    for (fork, blocks) in BUILT.take() {
        if !cache_files::is_unlogged(fork.rel) {
            blocks.for_each(|block| table().note_logged(fork, block));
        }
    }
}

pub fn after_abort() {
    BUILT.take();
}
