//! Zeros after the log's last frame.
//!
//! Syncing bytes inside a file costs less than syncing a longer file, but one commit has to wait for the zeros. So small writes
//! earn zeros, and large ones spend them: a bulk load is written twice only while many commits come in between, and a clone
//! that is hardly written stays small.

use std::io;
use std::ops::Range;

use crate::disk::DiskFile;

/// Size from which a write is large.
const LARGE_WRITE_BYTES: u64 = 32 << 10;
/// What a small write earns at least.
const EARNED_BYTES: u64 = 8 << 10;
/// The most zeros to write at a time.
const MOST_AHEAD_BYTES: u64 = 256 << 10;
/// The most zeros for one system call. The kernel may cache them as one folio, all of which a later small write makes dirty.
static ZEROS: [u8; 16 << 10] = [0; _];

#[derive(Debug, Default)]
pub(super) struct Preallocation {
    ahead_bytes: u64,
}

impl Preallocation {
    /// Notes a write, and returns how many zeros should follow it if it makes the file longer.
    pub fn after_write(&mut self, bytes: u64) -> u64 {
        self.ahead_bytes = if bytes < LARGE_WRITE_BYTES {
            MOST_AHEAD_BYTES.min(self.ahead_bytes + bytes.max(EARNED_BYTES))
        } else {
            self.ahead_bytes.saturating_sub(bytes)
        };
        self.ahead_bytes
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
            preallocation.after_write(64 << 10)
        })
    }

    #[test]
    fn a_load_is_written_twice_only_between_many_commits() {
        assert_eq!(zeros_for_a_load(0), 0);
        assert_eq!(zeros_for_a_load(5), 0);
        assert_eq!(zeros_for_a_load(20), MOST_AHEAD_BYTES - (64 << 10));
    }
}
