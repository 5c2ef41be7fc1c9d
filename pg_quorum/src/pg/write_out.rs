//! Writes out the file systems of the local page cache, to learn whether they have lost a write.
//!
//! Of the processes that open a file system after a failed write, only the first to sync it gets the error (`errseq_sample`,
//! Linux's lib/errseq.c). If that process is killed, the next sync succeeds. So write-outs take turns, even those of different
//! runs of the server, and each leaves a mark in the presence table until it has recorded its result there.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use super::presence_file;

/// What the server logs when it finds that a write-out was killed.
pub const KILLED_MESSAGE: &str = "the last check for lost writes was killed; pages from before this start will be read from the storage nodes";

/// The result of a write-out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteOut {
    Passed,
    /// This one has passed, but the one before was killed.
    PassedAfterKill,
    /// This one or an earlier one has failed. The presence table is marked as unreliable.
    Failed,
}

/// Syncs the file systems that `directories` are on, after any other write-out has ended. If that one was killed, first calls
/// `void_pages`, which must give up the pages that it should have checked. Does not allocate, and takes no lock in memory.
///
/// # Errors
/// The presence table's file could not be locked.
pub fn run(directories: &[File], void_pages: impl FnOnce()) -> io::Result<WriteOut> {
    let table = presence_file::table();
    presence_file::while_locked(|| {
        let follows_kill = table.begin_write_out();
        if follows_kill {
            void_pages();
        }
        // SAFETY: an open descriptor.
        let fails = |directory: &File| unsafe { libc::syncfs(directory.as_raw_fd()) } != 0;
        if directories.iter().any(fails) {
            table.distrust();
        }
        table.end_write_out();
        match (table.is_usable(), follows_kill) {
            (false, _) => WriteOut::Failed,
            (true, true) => WriteOut::PassedAfterKill,
            (true, false) => WriteOut::Passed,
        }
    })
}
