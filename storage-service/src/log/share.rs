//! Log files that a segment shares with its clones, as hard links.
//!
//! ```text
//!  original   [5][6][7][8 ...        file 7 was closed for the clone
//!  clone         [6][7][8'...        `inherited`: the clone's UUID, and 8 as LE u64
//! ```
//! Invariant: a shared file is never written. It is not the last file of any log, so neither appends nor recovery touch it,
//! and a repair first replaces it with a copy. The headers of inherited files name the segments that wrote them.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use types::{Lsn, SegmentId};

use super::hot_log::{HotLog, create_file};
use super::recover::file_path;
use crate::disk::{Disk, DiskFile, read_around_bad_blocks};

pub(super) const INHERITED: &str = "inherited";
/// Bytes of records to read at a time.
const READ_BYTES: usize = 1 << 20;

/// Keeps log from being trimmed until it is dropped.
#[derive(Debug)]
pub struct LogHold {
    _from: Arc<Lsn>,
}

impl HotLog {
    /// Keeps the records that end above `from`, as far as the log still has them.
    pub fn hold(&self, from: Lsn) -> LogHold {
        let from = Arc::new(from);
        self.holds.lock().push(Arc::downgrade(&from));
        LogHold { _from: from }
    }

    /// Returns the end of the last record that ends at or below `lsn`, which must not be below the start of the log.
    ///
    /// # Errors
    /// As for [`HotLog::read_records`].
    pub fn record_end_at_or_below(&self, lsn: Lsn) -> io::Result<Lsn> {
        let mut end = self.record_end_before(lsn);
        while let Some(run) = self.read_run(end, lsn, READ_BYTES)? {
            end = run.end;
        }
        Ok(end)
    }

    /// Durably creates the log of `clone` in `dir`, from the files that have records of `wanted`. Under the clone's history,
    /// these files reach at least up to `scl`.
    ///
    /// # Errors
    /// The disk fails. The caller removes `dir`.
    pub fn link_into(&self, dir: &Path, clone: SegmentId, wanted: Range<Lsn>, scl: Lsn) -> io::Result<()> {
        let _files = self.holds.lock();
        let open = self.close_file()?;
        let numbers = {
            let contents = self.contents.read();
            let oldest = contents.files.keys().next().copied().unwrap_or(open);
            let first = contents
                .places
                .range(..=wanted.start)
                .next_back()
                .map_or(oldest, |(_, place)| place.file);
            let end = contents
                .places
                .range(wanted.end..)
                .next()
                .map_or(open, |(_, place)| place.file + 1);
            first..end.min(open)
        };
        self.disk.create_dir_all(dir)?;
        for number in numbers.clone() {
            self.disk
                .link(&file_path(&self.dir, number), &file_path(dir, number))?;
        }
        let note = [&clone.0.as_bytes()[..], &numbers.end.to_le_bytes()].concat();
        self.disk.replace(&dir.join(INHERITED), &note)?;
        create_file(&*self.disk, dir, clone, numbers.end, scl).map(drop)
    }
}

/// Returns the number of the first file that `segment` has not inherited.
pub(super) fn first_own_file(disk: &dyn Disk, dir: &Path, segment: SegmentId) -> io::Result<u64> {
    let note = disk.read(&dir.join(INHERITED))?.unwrap_or_default();
    let number = note
        .strip_prefix(segment.0.as_bytes())
        .and_then(|number| number.try_into().ok());
    Ok(number.map_or(0, u64::from_le_bytes))
}

/// Replaces a shared file with a copy, so that it may be written.
pub(super) fn unshare(disk: &dyn Disk, path: &Path, file: &mut Arc<dyn DiskFile>) -> io::Result<()> {
    if disk.is_linked(path)? {
        disk.replace(path, &read_around_bad_blocks(&**file)?)?;
    }
    // An earlier attempt may have failed after it had replaced the file.
    *file = disk.open(path, false)?;
    Ok(())
}
