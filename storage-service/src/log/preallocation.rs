//! Zeros after the log's last frame.
//!
//! Syncing bytes inside a file costs less than syncing a longer file, but a commit that arrives meanwhile has to wait for the
//! zeros. So small writes earn zeros, and large ones spend them: a bulk load is written twice only while many commits come in
//! between, and a clone that is hardly written stays small.

use std::io;
use std::ops::Range;

use crate::disk::DiskFile;

/// Size from which a write is large.
const LARGE_WRITE_BYTES: u64 = 32 << 10;
/// What a small write earns at least.
const EARNED_BYTES: u64 = 8 << 10;
/// The most zeros to write at a time.
const MOST_AHEAD_BYTES: u64 = 256 << 10;
/// Zeros end at a page of the kernel's cache, so that it need not read that page back to add the next ones.
const PAGE_BYTES: u64 = 4096;
/// The most zeros for one system call. The kernel may cache them as one folio, all of which a later small write makes dirty.
static ZEROS: [u8; 16 << 10] = [0; _];

#[derive(Debug, Default)]
pub(super) struct Preallocation {
    ahead_bytes: u64,
}

impl Preallocation {
    pub fn after_write(&mut self, bytes: u64) {
        self.ahead_bytes = if bytes < LARGE_WRITE_BYTES {
            MOST_AHEAD_BYTES.min(self.ahead_bytes + bytes.max(EARNED_BYTES))
        } else {
            self.ahead_bytes.saturating_sub(bytes)
        };
    }

    /// Returns where to write zeros, if the `room` between the last frame and the end of its file is running out. They never
    /// reach beyond `file_bytes`.
    pub fn due(&self, room: Range<u64>, file_bytes: u64) -> Option<Range<u64>> {
        let is_running_out = room.end - room.start < LARGE_WRITE_BYTES.min(self.ahead_bytes / 2);
        let until = (room.start + self.ahead_bytes).next_multiple_of(PAGE_BYTES);
        Some(room.end..until.min(file_bytes)).filter(|zeros| is_running_out && !zeros.is_empty())
    }
}

pub(super) fn write_zeros(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    let end = range.end;
    range.step_by(ZEROS.len()).try_for_each(|offset| {
        let bytes = ZEROS.len().min((end - offset) as usize);
        file.write_at(&ZEROS[..bytes], offset)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the zeros for the last of a hundred large writes, each of which follows this many commits.
    fn zeros_for_a_load(commits: usize) -> u64 {
        let mut preallocation = Preallocation::default();
        (0..100).fold(0, |_, _| {
            for _ in 0..commits {
                preallocation.after_write(300);
            }
            preallocation.after_write(64 << 10);
            preallocation.due(0..0, u64::MAX).map_or(0, |zeros| zeros.end)
        })
    }

    #[test]
    fn zeros_follow_the_room_before_a_small_write_could_lack_it() {
        let preallocation = Preallocation {
            ahead_bytes: MOST_AHEAD_BYTES,
        };
        let due = |room, file_bytes| preallocation.due(100..100 + room, file_bytes);
        assert_eq!(due(LARGE_WRITE_BYTES, u64::MAX), None);
        assert_eq!(due(900, u64::MAX), Some(1000..MOST_AHEAD_BYTES + PAGE_BYTES));
        assert_eq!(due(900, 5000), Some(1000..5000));
        assert_eq!(due(900, 1000), None);
    }

    #[test]
    fn a_load_is_written_twice_only_between_many_commits() {
        assert_eq!(zeros_for_a_load(0), 0);
        assert_eq!(zeros_for_a_load(5), 0);
        assert_eq!(zeros_for_a_load(20), MOST_AHEAD_BYTES - (64 << 10));
    }
}
