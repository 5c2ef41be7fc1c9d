//! The size and free space of a file system, and the disk space of a file.

use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// `st_dev`.
pub type Device = u64;

/// A file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Disk {
    pub device: Device,
    pub bytes: u64,
    /// The free space that unprivileged processes can use.
    pub free_bytes: u64,
}

impl Disk {
    /// The file system that `path` is on.
    ///
    /// # Errors
    /// The path does not exist.
    pub fn of(path: &Path) -> io::Result<Disk> {
        let device = std::fs::metadata(path)?.dev();
        let path = CString::new(path.as_os_str().as_bytes())?;
        let mut found = std::mem::MaybeUninit::<libc::statvfs>::zeroed();
        // SAFETY: a C string and a place for the result, which is valid as zeros.
        let found = unsafe {
            if libc::statvfs(path.as_ptr(), found.as_mut_ptr()) != 0 {
                return Err(io::Error::last_os_error());
            }
            found.assume_init()
        };
        Ok(Disk {
            device,
            bytes: found.f_blocks * found.f_frsize,
            free_bytes: found.f_bavail * found.f_frsize,
        })
    }
}

/// Allocates disk space for the first `bytes` of a file.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    let bytes = libc::off_t::try_from(bytes).map_err(io::Error::other)?;
    // SAFETY: a descriptor that the caller owns; no pointers.
    match unsafe { libc::posix_fallocate(file.as_raw_fd(), 0, bytes) } {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(error)),
    }
}

/// Gives the disk space of a part of a file back to the file system.
///
/// # Errors
/// The file system's error.
pub fn punch_file(path: &Path, from: u64, bytes: u64) -> io::Result<()> {
    let offset = |bytes: u64| libc::off_t::try_from(bytes).map_err(io::Error::other);
    let file = OpenOptions::new().write(true).open(path)?;
    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    // SAFETY: a descriptor that we own; no pointers.
    match unsafe { libc::fallocate(file.as_raw_fd(), mode, offset(from)?, offset(bytes)?) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
