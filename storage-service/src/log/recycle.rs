//! Makes the log's next file out of a trimmed one.
//!
//! Such a file has its blocks already, so it needs no zeros ahead of the frames, and no sync has to wait for the file system's
//! journal. Its earlier frames do not count, because they have another seed: to recovery, they are a torn tail.
//!
//! ```text
//!  0005.log ──trim──▶ recycled ──new header, synced──▶ 000a.log
//! ```
//! Invariant: a file that is full has none of its earlier content. The recycled file is cut to the size at which a file is closed.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use types::Lsn;

use super::frame::{FILE_HEADER_BYTES, FRAME_HEADER_BYTES, FileHeader};
use super::hot_log::{HotLog, create_file};
use super::recover::{LogFile, file_path};
use super::trim::DiskPressure;
use crate::disk::Disk;

/// The name of a trimmed file until it is used again.
const RECYCLED: &str = "recycled";

impl HotLog {
    /// Durably takes trimmed files out of the directory, oldest first. After an error, `files` has those that are still there.
    pub(super) fn retire(&self, files: &mut BTreeMap<u64, LogFile>) -> io::Result<()> {
        while let Some(oldest) = files.first_entry() {
            let file = oldest.get();
            let is_recycled =
                self.may_recycle(file)? && self.disk.rename(&file.path, &self.dir.join(RECYCLED)).is_ok();
            if !is_recycled {
                self.disk.remove(&file.path)?;
            }
            oldest.remove();
            self.disk.sync_dir(&self.dir)?;
            // Not before the sync: the file must not come back under its old name with a new header.
            *self.has_recycled.lock() |= is_recycled;
        }
        Ok(())
    }

    /// A file is kept for recycling if no other is and the disk has room, unless a reader or a clone still uses it.
    fn may_recycle(&self, file: &LogFile) -> io::Result<bool> {
        let is_unused = Arc::strong_count(&file.file) == 1 && !self.disk.is_linked(&file.path)?;
        Ok(is_unused && self.disk_pressure() == DiskPressure::Low && !*self.has_recycled.lock())
    }

    /// Frees the space of the recycled file, if there is one. The caller has locked the holds.
    pub(super) fn drop_recycled(&self) -> io::Result<()> {
        let mut has_recycled = self.has_recycled.lock();
        *has_recycled = false;
        // A trim that has failed may have left one, too.
        remove_recycled(&*self.disk, &self.dir)
    }

    /// Durably creates a file without frames, from the recycled one if there is one.
    pub(super) fn next_file(&self, number: u64, begun_at: Lsn) -> io::Result<LogFile> {
        let mut has_recycled = self.has_recycled.lock();
        if !*has_recycled {
            return create_file(&*self.disk, &self.dir, self.segment, number, begun_at);
        }
        let (recycled, path) = (self.dir.join(RECYCLED), file_path(&self.dir, number));
        let header = FileHeader::new(self.segment, number, begun_at);
        let file = self.disk.open(&recycled, false)?;
        let allocated = file.size()?.min(self.settings.file_bytes);
        file.set_len(allocated)?;
        // A damaged header is made again from the first frame, so that must not be an earlier one.
        file.write_at(&[&header.to_bytes()[..], &[0; FRAME_HEADER_BYTES]].concat(), 0)?;
        file.sync()?;
        self.disk.rename(&recycled, &path)?;
        *has_recycled = false;
        self.disk.sync_dir(&self.dir)?;
        Ok(LogFile {
            file: self.disk.open(&path, false)?,
            path: path.into(),
            seed: header.seed,
            begun_at,
            bytes: FILE_HEADER_BYTES as u64,
            allocated,
        })
    }
}

/// Removes the recycled file of the log in `dir`, if there is one.
pub(super) fn remove_recycled(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    match disk.remove(&dir.join(RECYCLED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
