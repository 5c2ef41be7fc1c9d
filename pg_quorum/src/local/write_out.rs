//! Writes out the file systems of the local page cache, to learn whether they have lost a write.
//!
//! Of the processes that open a file system after a failed write, only the first to sync it gets the error (`errseq_sample`,
//! Linux's lib/errseq.c). If that process is killed, the next sync succeeds. So write-outs take turns, even those of different
//! runs of the server, and each leaves a mark in the presence table until it has recorded its result there.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};

use super::presence_file;
use crate::os::child::{ChildEnd, close_all_but, reap};

/// What the server logs when it finds that a write-out was killed.
pub const KILLED_MESSAGE: &str = "the last check for lost writes was killed; pages from before this start will be read from the storage nodes";

/// The result of a write-out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteOut {
    Passed,
    /// This one has passed, but the one before was killed.
    PassedAfterKill,
    /// This one has failed with `errno`, or an earlier one has. The presence table is marked as unreliable.
    Failed {
        errno: Option<i32>,
    },
}

impl WriteOut {
    /// Exit codes above this one are an `errno` added to it.
    const FAILED: i32 = 2;
    /// The exit code of a process that has no result. Linux has no `errno` that is this high.
    pub const NO_RESULT: i32 = 255;

    pub fn to_exit_code(self) -> i32 {
        match self {
            WriteOut::Passed => 0,
            WriteOut::PassedAfterKill => 1,
            WriteOut::Failed { errno } => Self::NO_RESULT.min(Self::FAILED + errno.unwrap_or(0)),
        }
    }

    pub fn from_exit_code(code: i32) -> Option<WriteOut> {
        match code {
            0 => Some(WriteOut::Passed),
            1 => Some(WriteOut::PassedAfterKill),
            Self::FAILED..Self::NO_RESULT => Some(WriteOut::Failed {
                errno: (code > Self::FAILED).then_some(code - Self::FAILED),
            }),
            _ => None,
        }
    }
}

/// Describes [`WriteOut::Failed`] for the log.
pub fn failure_message(errno: Option<i32>) -> String {
    let reason = errno.map(|errno| format!(": {}", io::Error::from_raw_os_error(errno)));
    format!("a file system has lost writes{}", reason.unwrap_or_default())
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
        let mut errno = None;
        if directories.iter().any(fails) {
            errno = io::Error::last_os_error().raw_os_error();
            table.distrust();
        }
        table.end_write_out();
        match (table.is_usable(), follows_kill) {
            (false, _) => WriteOut::Failed { errno },
            (true, true) => WriteOut::PassedAfterKill,
            (true, false) => WriteOut::Passed,
        }
    })
}

/// Sends a range of a file to the disk, and waits until it has arrived. If a write was lost, marks the presence table as unreliable.
/// After any other error, as where the call is not supported, the range is left to the next [`run`].
///
/// # Errors
/// The `errno` of a lost write: `EIO`, `ENOSPC` or `EDQUOT`.
pub fn write_back(file: &File, offset: u64, bytes: u32) -> Result<(), i32> {
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: an open descriptor.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), offset.cast_signed(), bytes.into(), flags) } == 0 {
        return Ok(());
    }
    match io::Error::last_os_error().raw_os_error() {
        Some(errno @ (libc::EIO | libc::ENOSPC | libc::EDQUOT)) => {
            presence_file::table().distrust();
            Err(errno)
        }
        _ => Ok(()),
    }
}

unsafe extern "C" {
    /// `pg_shmem.h` 15.18.
    fn PGSharedMemoryDetach();
}

/// Runs a write-out for a running server, and waits until it is done. Without a result, returns how it ended. If it
/// follows one that was killed, the kept pages become void.
///
/// A process that waits for a disk cannot be killed. So the sync runs in a process of its own, which does not keep this
/// one from ending. It detaches from the server's shared memory, because a server refuses to start while the old shared
/// memory is in use.
///
/// # Errors
/// The process could not be created.
pub fn write_out_in_child(directories: &[File]) -> std::io::Result<Result<WriteOut, ChildEnd>> {
    let mut keep: Vec<Option<RawFd>> = directories.iter().map(|file| Some(file.as_raw_fd())).collect();
    keep.push(presence_file::descriptor());
    // SAFETY: other threads of this process may hold any lock, so the child takes none in memory, and allocates nothing. It has
    // the signal mask of a quiet thread.
    let pid = unsafe { libc::fork() };
    if pid < 0 {
        return Err(std::io::Error::last_os_error());
    }
    if pid == 0 {
        // SAFETY: `shmdt` and `munmap` (sysv_shmem.c); this process uses only the presence table, which is mapped separately.
        unsafe { PGSharedMemoryDetach() };
        close_all_but(0, &keep);
        let result = run(directories, || presence_file::table().void_kept());
        // SAFETY: ends the process without running any exit callbacks.
        unsafe { libc::_exit(result.map_or(WriteOut::NO_RESULT, WriteOut::to_exit_code)) }
    }
    Ok(match reap(pid) {
        end @ ChildEnd::Exited(code) => WriteOut::from_exit_code(code).ok_or(end),
        end => Err(end),
    })
}
