//! Writes that find their disk full: the local page cache makes room, and they are tried again.
//!
//! Every write of the server's main program passes through here ([`super::files`]): temporary files, WAL, spill files
//! of logical decoding, transaction state, relations. Nothing here raises an error or allocates memory from PostgreSQL,
//! so it may be called in a critical section. There, an error is a PANIC of the whole server. So a write in a critical
//! section also gets the space that was reserved for it ([`ballast`]), and then waits for a while: the session that has
//! filled the disk gets an error, and removes its files.
//!
//! A page's write happens under a hold on its chunk, which must not last while the process waits. Such a write fails at
//! once if it may, and [`Target::write_held`](crate::local::md_files::Target::write_held) tries it again. A replica does
//! without the page.

use std::ffi::{CStr, OsStr, c_int};
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use libc::ssize_t;
use pgrx::pg_sys;

use crate::local::cache_files;
use crate::local::disks::ballast;
use crate::os::disk::Disk;
use crate::pg::report::must_not_fail;
use crate::pg::server;
use crate::{cache, shared};

/// How long a write that must not fail waits for room.
const PATIENCE: Duration = Duration::from_secs(20);
/// How long other writes wait. A file system may release freed space only once its journal has been written, and pages
/// that a transaction has changed may become droppable when it ends.
const SHORT_PATIENCE: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Room to make for a file that is about to be written through the C library's own buffers, because those writes do not
/// pass through here.
const ROOM_FOR_STREAMS: u64 = 8 << 20;

pub fn errno() -> c_int {
    std::io::Error::last_os_error().raw_os_error().unwrap_or(0)
}

pub fn set_errno(value: c_int) {
    // SAFETY: the C library's errno of this thread.
    unsafe { *libc::__errno_location() = value }
}

/// Whether `errno` reports a full disk. An exhausted quota counts as one.
fn says_full(errno: c_int) -> bool {
    [libc::ENOSPC, libc::EDQUOT].contains(&errno)
}

/// Writes `bytes` bytes to `fd` by calling `write` with the number of bytes already written. Returns and sets `errno`
/// as `write(2)` does. A full disk may take only a part of the bytes; the rest is tried again, like a write that has
/// failed.
pub fn write_all(fd: c_int, bytes: usize, write: impl Fn(usize) -> ssize_t) -> ssize_t {
    let first = write(0);
    let is_partial = first > 0 && first.cast_unsigned() < bytes;
    let is_full = first < 0 && says_full(errno());
    if !(is_full || is_partial && is_regular(fd)) {
        return first;
    }
    let mut room = Room::new(fd);
    let mut done = first.max(0).cast_unsigned();
    while done < bytes {
        let written = write(done);
        if written > 0 {
            done += written.cast_unsigned();
            continue;
        }
        if written == 0 || !room.make_after_failure((bytes - done) as u64) {
            return if done > 0 { done.cast_signed() } else { written };
        }
    }
    done.cast_signed()
}

/// Makes a system call that creates `path`, and repeats it as long as the disk is full and there is something to drop. The
/// call returns a negative number if it fails.
pub fn create(path: &CStr, call: impl Fn() -> c_int) -> c_int {
    let path = Path::new(OsStr::from_bytes(path.to_bytes()));
    loop {
        let result = call();
        let error = errno();
        if result >= 0 || !says_full(error) || !make_room_at(path, ROOM_FOR_STREAMS) {
            set_errno(error);
            return result;
        }
    }
}

/// Called when a stream is about to be written to `path`: makes some room if there is hardly any, because the stream's
/// writes do not pass through here.
pub fn before_stream(path: &Path) {
    let directory = parent(path);
    if Disk::of(directory).is_ok_and(|disk| disk.free_bytes < ROOM_FOR_STREAMS) {
        make_room_at(path, ROOM_FOR_STREAMS);
    }
}

fn make_room_at(path: &Path, bytes: u64) -> bool {
    let disk = Disk::of(parent(path));
    may_make_room() && disk.is_ok_and(|disk| cache_files::make_room_on_full_disk(disk.device, bytes))
}

fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Whether this is a child of a running server. The postmaster itself must not touch shared memory that other processes
/// lock.
fn may_make_room() -> bool {
    // SAFETY: a plain flag of this process.
    shared::try_state().is_some() && unsafe { pg_sys::IsUnderPostmaster }
}

fn metadata(fd: c_int) -> std::io::Result<std::fs::Metadata> {
    // SAFETY: the caller of a write has opened the descriptor, and nothing closes it during the write.
    let fd = unsafe { BorrowedFd::borrow_raw(fd) };
    std::fs::File::from(fd.try_clone_to_owned()?).metadata()
}

fn is_regular(fd: c_int) -> bool {
    metadata(fd).is_ok_and(|file| file.is_file())
}

/// The room that one write asks for.
pub struct Room {
    fd: c_int,
    since: Instant,
}

impl Room {
    pub fn new(fd: c_int) -> Room {
        Room {
            fd,
            since: Instant::now(),
        }
    }

    /// Called after a write has failed and set `errno`. Returns whether it is worth another try. If not, `errno` is the error
    /// to report.
    pub fn make_after_failure(&mut self, bytes: u64) -> bool {
        let error = errno();
        if !says_full(error) {
            return false;
        }
        let has_room = self.make(bytes);
        // PostgreSQL reports only ENOSPC as a full disk (`errcode_for_file_access`, elog.c 15.18).
        set_errno(if cache::has_hold() { libc::ENOSPC } else { error });
        has_room
    }

    /// Makes room, or waits a little. Returns whether the write is worth another try.
    fn make(&mut self, bytes: u64) -> bool {
        let must_not_fail = must_not_fail();
        if !may_make_room() || !must_not_fail && cache::has_hold() {
            return false;
        }
        let Ok(file) = metadata(self.fd) else { return false };
        if cache_files::make_room_on_full_disk(file.dev(), bytes) {
            return true;
        }
        if must_not_fail
            && Disk::of(&server::data_directory()).is_ok_and(|disk| disk.device == file.dev())
            && ballast::give(bytes)
        {
            return true;
        }
        std::thread::sleep(LOOK_EVERY);
        let patience = if must_not_fail { PATIENCE } else { SHORT_PATIENCE };
        self.since.elapsed() < patience
    }
}
