//! A machine's disk. Its files are real, and this remembers what the writes since each file's last sync have replaced.
//!
//! Changes to directories, and truncations, are durable immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::c_int;
use std::fs::{self, File};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use rustix::fs::{FileType, FlockOperation, OFlags};
use testkit::Random;

const SECTOR_BYTES: u64 = 512;
/// Precedes a 32-bit number that disks take note of when they sync it.
pub const TAG: [u8; 4] = *b"\xF7row";

type Sector = [u8; SECTOR_BYTES as usize];

/// The behavior of a sync.
#[derive(Clone, Copy, Default)]
pub struct Fsync {
    pub longest: Duration,
    /// Whether it returns without making anything durable. No volume survives that on all of its disks.
    pub is_lying: bool,
}

#[derive(Default)]
pub struct Disk {
    pub fsync: Fsync,
    pub synced_tags: BTreeSet<u32>,
    /// In the order of their first writes.
    unsynced: Vec<Unsynced>,
    /// The descriptors with a lock of flock(2).
    locks: Vec<c_int>,
}

struct Unsynced {
    file: File,
    inode: u64,
    synced_bytes: u64,
    written_end: u64,
    tags: Vec<u32>,
    /// The durable content of each overwritten sector below `synced_bytes`, by its number.
    replaced: BTreeMap<u64, Sector>,
}

fn sectors_of(bytes: Range<u64>) -> Range<u64> {
    bytes.start / SECTOR_BYTES..bytes.end.div_ceil(SECTOR_BYTES)
}

fn tags_in(bytes: &[u8]) -> impl Iterator<Item = u32> {
    // Most writes are zeros, and this search is fast.
    let searched = if bytes.contains(&TAG[0]) { bytes } else { &[] };
    let windows = searched.array_windows::<8>();
    windows.filter_map(|window| Some(u32::from_le_bytes(*window.strip_prefix(&TAG)?.first_chunk()?)))
}

impl Disk {
    /// Must be called before a write. Without an offset, it goes to the descriptor's position.
    pub fn note_write(
        &mut self,
        descriptor: BorrowedFd<'_>,
        offset: Option<u64>,
        bytes: &[u8],
    ) -> std::io::Result<()> {
        let status = rustix::fs::fstat(descriptor)?;
        if !FileType::from_raw_mode(status.st_mode).is_file() {
            return Ok(());
        }
        let size = status.st_size.cast_unsigned();
        let offset = match offset {
            Some(offset) => offset,
            None if rustix::fs::fcntl_getfl(descriptor)?.contains(OFlags::APPEND) => size,
            None => rustix::fs::tell(descriptor)?,
        };
        let index = self.unsynced.iter().position(|file| file.inode == status.st_ino);
        let unsynced = match index {
            Some(index) => &mut self.unsynced[index],
            None => self
                .unsynced
                .push_mut(Unsynced::of(descriptor, status.st_ino, size)?),
        };
        unsynced.shrink_to(size);
        unsynced.tags.extend(tags_in(bytes));
        let end = offset + bytes.len() as u64;
        unsynced.written_end = unsynced.written_end.max(end);
        for number in sectors_of(offset..end.min(unsynced.synced_bytes)) {
            if !unsynced.replaced.contains_key(&number) {
                let mut sector = [0; _];
                unsynced.file.read_at(&mut sector, number * SECTOR_BYTES)?;
                unsynced.replaced.insert(number, sector);
            }
        }
        Ok(())
    }

    pub fn sync(&mut self, descriptor: BorrowedFd<'_>) -> std::io::Result<()> {
        let inode = rustix::fs::fstat(descriptor)?.st_ino;
        if let Some(file) = self.unsynced.iter_mut().find(|file| file.inode == inode) {
            self.synced_tags.extend(file.tags.drain(..));
        }
        self.unsynced
            .retain(|file| file.inode != inode || self.fsync.is_lying);
        Ok(())
    }

    /// Undoes some of the writes that were not synced. Returns the number of files that have lost something.
    pub fn lose_power(&mut self, random: &mut Random) -> usize {
        let torn = self
            .unsynced
            .drain(..)
            .map(|file| file.tear(random).expect("the file can be written"));
        torn.filter(|&is_torn| is_torn).count()
    }

    pub fn note_lock(&mut self, descriptor: c_int) {
        self.locks.push(descriptor);
    }

    pub fn note_close(&mut self, descriptor: c_int) {
        self.locks.retain(|&locked| locked != descriptor);
    }

    /// Releases the locks of a process that was killed. Its files stay open.
    pub fn unlock_all(&mut self) {
        for descriptor in self.locks.drain(..) {
            // SAFETY: it has not been closed.
            let descriptor = unsafe { BorrowedFd::borrow_raw(descriptor) };
            rustix::fs::flock(descriptor, FlockOperation::Unlock).expect("the file is open");
        }
    }
}

impl Unsynced {
    fn of(descriptor: BorrowedFd<'_>, inode: u64, size: u64) -> std::io::Result<Unsynced> {
        let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&descriptor));
        Ok(Unsynced {
            file: fs::OpenOptions::new().read(true).write(true).open(path)?,
            inode,
            synced_bytes: size,
            written_end: 0,
            tags: Vec::new(),
            replaced: BTreeMap::new(),
        })
    }

    fn shrink_to(&mut self, size: u64) {
        self.synced_bytes = self.synced_bytes.min(size);
        self.written_end = self.written_end.min(size);
        self.replaced.split_off(&self.synced_bytes.div_ceil(SECTOR_BYTES));
    }

    /// Loses all sectors, those from one on, or any of them. A file that has grown may have any length in between.
    fn tear(mut self, random: &mut Random) -> std::io::Result<bool> {
        let size = self.file.metadata()?.len();
        self.shrink_to(size);
        let appended = self.synced_bytes.div_ceil(SECTOR_BYTES)..self.written_end.div_ceil(SECTOR_BYTES);
        let mut sectors = Vec::from_iter(
            self.replaced
                .into_iter()
                .chain(appended.map(|number| (number, [0; _]))),
        );
        match random.below(3) {
            0 => {}
            1 => drop(sectors.drain(..random.below(sectors.len() + 1))),
            _ => sectors.retain(|_| random.chance(50)),
        }
        for (number, sector) in &sectors {
            // A full disk refuses only where nothing was written.
            let _ = self.file.write_at(sector, number * SECTOR_BYTES);
        }
        let grown = (size - self.synced_bytes) as usize;
        let kept = [0, random.below(grown), grown][random.below(3)];
        self.file.set_len(self.synced_bytes + kept as u64)?;
        Ok(!sectors.is_empty() || kept < grown)
    }
}
