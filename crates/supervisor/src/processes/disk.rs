//! The free space of the disk that the supervisor and its computes share.

use std::fs::{self, File};
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// The size of a file that only keeps room for the credentials that a supervisor writes at its start.
const RESERVE_BYTES: u64 = 16 << 20;
const RESERVE: &str = "reserve";

#[derive(Clone, Copy)]
pub struct Space {
    pub free_bytes: u64,
    pub bytes: u64,
}

impl Space {
    pub fn of(directory: &Path) -> Option<Space> {
        let disk = statvfs(directory).ok()?;
        Some(Space {
            free_bytes: disk.f_bavail * disk.f_frsize,
            bytes: disk.f_blocks * disk.f_frsize,
        })
    }

    /// The caches of running computes leave at least a fiftieth free.
    pub fn is_short(&self) -> bool {
        self.free_bytes < (self.bytes / 60).max((self.bytes / 20).min(128 << 20))
    }
}

pub fn release_reserve(data_dir: &Path) {
    // There is none at the first start.
    drop(fs::remove_file(data_dir.join(RESERVE)));
}

/// Takes at most half of the free space. After a failure, the next call tries again. Blocks.
pub fn fill_reserve(data_dir: &Path, space: &Space) {
    let path = data_dir.join(RESERVE);
    let present = fs::metadata(&path).map_or(0, |file| file.len());
    let wanted = RESERVE_BYTES
        .min(space.bytes / 100)
        .min(present + space.free_bytes / 2);
    if wanted > present
        && let Ok(file) = File::options().create(true).append(true).open(path)
    {
        let _ = fallocate(file, FallocateFlags::empty(), 0, wanted);
    }
}
