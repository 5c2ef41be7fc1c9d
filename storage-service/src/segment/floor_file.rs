//! The floor of the log when the segment was last closed. Opening the segment does not read the log below it.
//!
//! ```text
//! log_floor    the LSN as LE u64, twice
//! ```
//! Only speed depends on this file, because readers verify every frame.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use types::Lsn;

use crate::disk::Disk;

pub(super) struct FloorFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl FloorFile {
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> FloorFile {
        FloorFile {
            disk,
            path: dir.join("log_floor"),
        }
    }

    /// Returns [`Lsn::INVALID`] if the file is missing or damaged.
    pub fn load(&self) -> Lsn {
        let stored = self.disk.read(&self.path).ok().flatten().unwrap_or_default();
        match stored.split_first_chunk() {
            Some((first, second)) if first == second => Lsn(u64::from_le_bytes(*first)),
            _ => Lsn::INVALID,
        }
    }

    pub fn save(&self, floor: Lsn) {
        if floor != self.load()
            && let Err(error) = self.disk.replace(&self.path, &floor.0.to_le_bytes().repeat(2))
        {
            tracing::debug!("{} could not be written: {error}", self.path.display());
        }
    }
}
