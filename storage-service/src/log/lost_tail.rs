//! The note that the log may have been longer than it is: an empty file beside the log's files.
//!
//! Cutting off an unreadable block removes the evidence, and so does a repair that gets only halfway. The note comes before both.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use super::hot_log::HotLog;
use crate::disk::Disk;

const FILE_NAME: &str = "lost_tail";

pub(super) fn is_noted(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    Ok(disk.list(dir)?.iter().any(|name| name == FILE_NAME))
}

pub(super) fn note(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.open(&dir.join(FILE_NAME), true)?.sync()?;
    disk.sync_dir(dir)
}

impl HotLog {
    /// Whether records after the SCL may have been acknowledged.
    pub fn is_tail_lost(&self) -> bool {
        self.is_tail_lost.load(Ordering::Acquire)
    }

    /// Creates the note durably, or removes it. A note that comes back after a crash only repeats the repair.
    ///
    /// # Errors
    /// The disk fails.
    pub fn set_tail_lost(&self, is_lost: bool) -> io::Result<()> {
        match (self.is_tail_lost(), is_lost) {
            (false, true) => note(&*self.disk, &self.dir)?,
            (true, false) => self.disk.remove(&self.dir.join(FILE_NAME))?,
            _ => {}
        }
        self.is_tail_lost.store(is_lost, Ordering::Release);
        Ok(())
    }
}
