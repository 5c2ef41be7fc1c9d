//! Appends that go past the kernel's cache (`O_DIRECT`).
//!
//! A sync writes whole pages of the cache, of 4 kB and more, for a commit of a few hundred bytes. A direct write takes only
//! the sectors that the bytes are in, and less processor time.
//!
//! ```text
//!  sectors  |        |        |        |
//!  written  [ earlier| new bytes    |00]      the earlier bytes are written again, unchanged
//! ```
//! These are physical sectors. For a smaller write, the drive would read and rewrite the sector around it.
//!
//! Reads still go through the cache. The kernel drops its pages of the written range before and after a direct write.
//! Read-ahead is off meanwhile, because it would fetch the old content of a recycled file, only for the next appends to drop it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{Advice, AtFlags, StatxFlags};

/// The largest sector for which direct writes save anything, and an alignment in memory that suits all smaller ones.
const MOST_SECTOR_BYTES: usize = 4096;

/// The state of the appends to one file.
#[derive(Default)]
pub(super) enum DirectAppends {
    #[default]
    NotBegun,
    /// The file system or the kernel has no direct writes, or does not tell how to align them (before Linux 6.1).
    Unavailable,
    Open(DirectFile),
}

pub(super) struct DirectFile {
    file: File,
    sector_bytes: usize,
    /// The end of the last append, and the bytes before it in its sector.
    last: Option<(u64, Vec<u8>)>,
}

impl DirectAppends {
    /// Writes `bytes` at `offset` of `cached`, which must be the same file in each call, and at least that long.
    pub fn write(&mut self, cached: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        if matches!(self, DirectAppends::NotBegun) {
            *self = DirectFile::open(cached).map_or(DirectAppends::Unavailable, DirectAppends::Open);
            self.advise(cached, Advice::Random);
        }
        match self {
            DirectAppends::Open(direct) => direct.write(cached, bytes, offset),
            _ => cached.write_all_at(bytes, offset),
        }
    }

    /// Closes the file for direct writes, until the next one.
    pub fn end(&mut self, cached: &File) {
        std::mem::take(self).advise(cached, Advice::Normal);
    }

    fn advise(&self, cached: &File, advice: Advice) {
        if matches!(self, DirectAppends::Open(_)) {
            // Only the speed depends on it.
            let _ = rustix::fs::fadvise(cached, 0, None, advice);
        }
    }

    /// Must be called whenever the file is changed in another way, at `offset` or after it.
    pub fn forget_content_from(&mut self, offset: u64) {
        if let DirectAppends::Open(direct) = self {
            direct.last.take_if(|(end, _)| offset < *end);
        }
    }
}

impl DirectFile {
    fn open(cached: &File) -> Option<DirectFile> {
        let facts = rustix::fs::statx(cached, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
        let alignments = [facts.stx_dio_offset_align, facts.stx_dio_mem_align].map(|bytes| bytes as usize);
        if !alignments
            .iter()
            .all(|bytes| (1..=MOST_SECTOR_BYTES).contains(bytes))
        {
            return None;
        }
        let device = format!("/sys/dev/block/{}:{}", facts.stx_dev_major, facts.stx_dev_minor);
        // This is the same file, even if it has been renamed.
        let path = format!("/proc/self/fd/{}", cached.as_raw_fd());
        let file = OpenOptions::new()
            .write(true)
            .custom_flags(libc::O_DIRECT)
            .open(path);
        Some(DirectFile {
            file: file.ok()?,
            sector_bytes: physical_sector_bytes(Path::new(&device)).clamp(alignments[0], MOST_SECTOR_BYTES),
            last: None,
        })
    }

    fn write(&mut self, cached: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let earlier_bytes = (offset % self.sector_bytes as u64) as usize;
        let (begin, filled) = (offset - earlier_bytes as u64, earlier_bytes + bytes.len());
        let length = filled.next_multiple_of(self.sector_bytes);
        let mut memory = vec![0; length + MOST_SECTOR_BYTES];
        let aligned = memory.as_ptr().align_offset(MOST_SECTOR_BYTES);
        let sectors = &mut memory[aligned..aligned + length];
        match self.last.take() {
            Some((end, earlier)) if end == offset => sectors[..earlier_bytes].copy_from_slice(&earlier),
            _ => cached.read_exact_at(&mut sectors[..earlier_bytes], begin)?,
        }
        sectors[earlier_bytes..filled].copy_from_slice(bytes);
        self.file.write_all_at(sectors, begin)?;
        let in_last_sector = &sectors[filled - filled % self.sector_bytes..filled];
        self.last = Some((offset + bytes.len() as u64, in_last_sector.to_vec()));
        Ok(())
    }
}

/// Returns the physical sector size of a disk or partition, given its directory in sysfs. Without one, it assumes the largest.
fn physical_sector_bytes(device: &Path) -> usize {
    let read = |queue| std::fs::read_to_string(device.join(queue).join("physical_block_size")).ok();
    let text = read("queue").or_else(|| read("../queue"));
    text.and_then(|text| text.trim().parse().ok())
        .unwrap_or(MOST_SECTOR_BYTES)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use proptest::prelude::*;
    use rustix::fs::{Advice, fadvise};

    use crate::disk::{Disk, RealDisk};

    /// Beside the test's program, because `/tmp` may be a tmpfs, which has no direct writes.
    fn directory() -> tempfile::TempDir {
        tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn appends_keep_what_other_calls_have_written(steps in prop::collection::vec((0..6, 1..1100_usize), 1..40)) {
            let dir = directory();
            let file = RealDisk.open(&dir.path().join("file"), true).unwrap();
            let mut expected = Vec::new();
            for (number, (kind, length)) in (1..).zip(steps) {
                let (end, bytes) = (expected.len(), vec![number; length]);
                let back = end.saturating_sub(length % 64);
                match kind {
                    0 => {
                        file.write_at(&vec![number; end - back], back as u64).unwrap();
                        expected[back..].fill(number);
                    }
                    1 => {
                        file.set_len(back as u64).unwrap();
                        file.set_len(end as u64).unwrap();
                        expected[back..].fill(0);
                    }
                    2 => {
                        file.write_at(&bytes, end as u64).unwrap();
                        expected.extend(bytes);
                    }
                    _ => {
                        file.append_at(&bytes, end as u64).unwrap();
                        expected.extend(bytes);
                    }
                }
                let mut found = vec![0; expected.len()];
                prop_assert_eq!(file.read_at(&mut found, 0).unwrap(), expected.len());
                prop_assert_eq!(&found, &expected);
            }
        }
    }

    #[test]
    fn a_partition_has_the_physical_sectors_of_its_disk() {
        let disk = directory();
        let [queue, partition] = ["queue", "sda1"].map(|name| disk.path().join(name));
        std::fs::create_dir(&queue).unwrap();
        std::fs::create_dir(&partition).unwrap();
        assert_eq!(super::physical_sector_bytes(&partition), 4096);
        std::fs::write(queue.join("physical_block_size"), "512\n").unwrap();
        assert_eq!(
            [disk.path(), &partition].map(super::physical_sector_bytes),
            [512; 2]
        );
    }

    /// Returns how many bytes this thread has read from disks.
    fn fetched_bytes() -> usize {
        let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let count = counts.lines().find_map(|line| line.strip_prefix("read_bytes: "));
        count.unwrap().parse().unwrap()
    }

    #[test]
    fn an_append_reads_nothing_back_after_zeros_were_written_ahead() {
        let dir = directory();
        let file = RealDisk.open(&dir.path().join("file"), true).unwrap();
        let write_zeros = |offset| {
            file.write_at(&[0; 64 << 10], offset).unwrap();
            file.sync().unwrap();
        };
        write_zeros(0);
        file.append_at(&[1; 300], 0).unwrap();
        write_zeros(64 << 10);
        let before = fetched_bytes();
        file.append_at(&[2; 300], 300).unwrap();
        assert_eq!(fetched_bytes(), before);
    }

    #[test]
    fn a_reader_of_the_appends_does_not_fetch_what_lies_beyond_them() {
        const BYTES: usize = 2 << 20;
        let dir = directory();
        let path = dir.path().join("file");
        let file = RealDisk.open(&path, true).unwrap();
        file.write_at(&vec![1; 2 * BYTES], 0).unwrap();
        file.sync().unwrap();
        fadvise(std::fs::File::open(path).unwrap(), 0, None, Advice::DontNeed).unwrap();
        let (mut piece, mut fetched) = (vec![2; 64 << 10], 0);
        for offset in (0..BYTES as u64).step_by(piece.len()) {
            file.append_at(&piece, offset).unwrap();
            let before = fetched_bytes();
            file.read_at(&mut piece, offset).unwrap();
            fetched += fetched_bytes() - before;
        }
        assert!(fetched <= BYTES + BYTES / 4, "{fetched}");
    }

    #[test]
    fn a_reader_beside_the_appends_never_gets_stale_bytes_from_the_cache() {
        const BYTES: usize = 600_000;
        let byte_at = |offset: usize| (offset % 251) as u8 + 1;
        let dir = directory();
        let file = RealDisk.open(&dir.path().join("file"), true).unwrap();
        file.write_at(&vec![0; BYTES], 0).unwrap();
        file.sync().unwrap();
        let written = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for offset in (0..BYTES).step_by(300) {
                    let bytes: Vec<u8> = (offset..offset + 300).map(byte_at).collect();
                    file.append_at(&bytes, offset as u64).unwrap();
                    written.store(offset + 300, Ordering::Release);
                }
            });
            while !writer.is_finished() {
                let end = written.load(Ordering::Acquire);
                let begin = end.saturating_sub(1000);
                let mut found = vec![0; end - begin];
                file.read_at(&mut found, begin as u64).unwrap();
                assert!(found.into_iter().eq((begin..end).map(byte_at)), "before {end}");
            }
        });
    }
}
