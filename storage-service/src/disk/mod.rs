//! The disk operations that the log and the segment's metadata need.
//!
//! There are three implementations: the real disk; one that keeps unsynced writes in memory, so that killing the
//! process loses them as a power failure would; and one with a limit, to test a full disk.

mod direct;
mod limit;
mod lossy;
mod quota;
mod real;

use std::io;
use std::path::Path;
use std::sync::Arc;

pub use limit::DiskLimit;
pub use lossy::LossyDisk;
pub use quota::QuotaDisk;
pub use real::RealDisk;

/// Files and directories. Unsynced changes may be lost when the machine stops.
pub trait Disk: Send + Sync + 'static {
    /// Durably creates a directory and its parents.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Returns the names in a directory, in no particular order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Opens a file for reading and writing. A new file is durable only after [`Disk::sync_dir`].
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Renames a file within its directory, replacing any file of the new name. This is durable after [`Disk::sync_dir`].
    fn rename(&self, path: &Path, new_path: &Path) -> io::Result<()>;
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Reads a small file as a whole. Returns `None` if there is none.
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>>;
    /// Replaces a small file, durably and atomically.
    ///
    /// # Errors
    /// If the error means that the disk is full, the old content is unchanged.
    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()>;
    /// Gives a synced file a second name, which is durable after [`Disk::sync_dir`]. A disk without hard links copies it.
    fn link(&self, path: &Path, new_path: &Path) -> io::Result<()> {
        self.replace(new_path, &self.read(path)?.ok_or(io::ErrorKind::NotFound)?)
    }

    /// Whether a write to this file would also change a file of another name.
    fn is_linked(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }

    /// Returns the sizes of the file system that `path` is on, or `None` if they are not known.
    fn room(&self, _path: &Path) -> Option<Room> {
        None
    }
}

/// Sizes of a file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Room {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl Room {
    /// Returns how much space the log leaves free for metadata and pages, because the log can be trimmed only after
    /// pages were written.
    pub fn reserve_bytes(&self) -> u64 {
        (self.total_bytes / 50)
            .clamp(16 << 20, 256 << 20)
            .min(self.total_bytes / 4)
    }

    /// Whether ordinary writes must stop, because less than the reserve and the headroom would be free after `pending_bytes`.
    pub fn is_low(&self, pending_bytes: u64) -> bool {
        self.free_bytes.saturating_sub(pending_bytes) < self.reserve_bytes() + self.headroom_bytes()
    }

    /// Returns how much ordinary writes may still take.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.free_bytes
            .saturating_sub(self.reserve_bytes() + self.headroom_bytes())
    }

    /// Returns the space for the log of commands that free space, for starts of servers, and for the page store's upkeep.
    fn headroom_bytes(&self) -> u64 {
        (self.total_bytes / 20)
            .clamp(32 << 20, 1 << 30)
            .max(self.total_bytes / 50)
            .min(self.total_bytes / 8)
    }

    /// Whether the log should be trimmed soon.
    pub fn is_nearly_full(&self) -> bool {
        self.free_bytes < (self.total_bytes / 5).min(2 << 30)
    }

    /// Whether the last tenth of the disk, or the headroom of a small one, is in use. No log may be kept there for a member that is away.
    pub fn is_short(&self) -> bool {
        self.free_bytes < self.total_bytes / 10 || self.is_low(0)
    }
}

/// One open file.
pub trait DiskFile: Send + Sync + 'static {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Like [`DiskFile::write_at`], for a few bytes that are synced next, and after which the file has nothing of value: the
    /// rest of their last sector may become zeros.
    fn append_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(bytes, offset)
    }
    /// Releases what [`DiskFile::append_at`] keeps from one call to the next.
    fn end_appends(&self) {}
    /// Fills `buffer` up to the end of the file. Returns the number of bytes read.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Makes all writes so far durable.
    fn sync(&self) -> io::Result<()>;
    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// Makes a file whose content does not matter take this much space.
    fn reserve(&self, bytes: usize) -> io::Result<()> {
        fill_with_zeros(self, bytes)
    }
    /// Returns the size of the file in bytes.
    fn size(&self) -> io::Result<u64>;
}

fn fill_with_zeros(file: &(impl DiskFile + ?Sized), bytes: usize) -> io::Result<()> {
    file.write_at(&vec![0; bytes], 0)?;
    file.sync()
}

/// Reads a whole file, with zeros in place of unreadable blocks: the callers have checksums, and another copy.
///
/// # Errors
/// Any error other than an unreadable block.
pub fn read_around_bad_blocks(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    const BLOCK_BYTES: usize = 4096;
    let mut content = vec![0; file.size()? as usize];
    match file.read_at(&mut content, 0) {
        Ok(filled) => content.truncate(filled),
        Err(error) if is_unreadable(&error) => {
            for (index, block) in content.chunks_mut(BLOCK_BYTES).enumerate() {
                match file.read_at(block, (index * BLOCK_BYTES) as u64) {
                    Err(error) if is_unreadable(&error) => block.fill(0),
                    other => drop(other?),
                }
            }
        }
        Err(error) => return Err(error),
    }
    Ok(content)
}

/// Whether the error means that the disk cannot read a block.
pub fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EIO)
}

/// Whether the error means that the disk is full, which can pass, unlike other errors.
pub fn is_no_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}
