//! The file with a segment's metadata, which also says whose directory it is.
//!
//! ```text
//! segment.meta    copy, copy                 replaced as a whole; each copy has its own disk blocks
//! copy            metadata (see meta_format), zeros up to a multiple of 4096, its length in the last 4 bytes
//! reserve         4 MB of zeros              removed when a full disk has no room for metadata
//! ```
//! A copy that is damaged or cannot be read is rewritten from the other one. Files from older versions, which contain
//! only the metadata, can still be read.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorum::segment::{MetaError, SegmentMeta, decode_meta, encode_meta, encode_meta_for_downgrade};
use types::NodeName;

use crate::disk::{Disk, is_no_space, is_unreadable, read_around_bad_blocks};

pub const FILE_NAME: &str = "segment.meta";
const RESERVE_NAME: &str = "reserve";
const RESERVE_BYTES: usize = 4 << 20;
/// The reserve of a clone, of which a node may keep hundreds. It has room for metadata with 2,000 epochs.
const CLONE_RESERVE_BYTES: usize = 256 << 10;
const BLOCK_BYTES: usize = 4096;

/// The directory is not this node's, or its metadata cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum MetaFileError {
    #[error("{path}: {source}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{path} is the data directory of node {found}, but this is node {wanted}")]
    OtherNode {
        path: PathBuf,
        found: NodeName,
        wanted: NodeName,
    },
    #[error("{path} needs a newer quorumd: {source}")]
    TooNew {
        path: PathBuf,
        #[source]
        source: MetaError,
    },
    #[error("{path} is damaged: {source}")]
    Damaged {
        path: PathBuf,
        #[source]
        source: MetaError,
    },
}

/// The metadata file, and the sequence number of its newest content.
pub(super) struct MetaFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    persisted: Mutex<u64>,
    reserve: PathBuf,
    reserve_bytes: usize,
    has_reserve: AtomicBool,
}

impl MetaFile {
    /// Writes the metadata of a new segment.
    pub fn format(disk: &dyn Disk, dir: &Path, meta: &SegmentMeta) -> io::Result<()> {
        disk.replace(&dir.join(FILE_NAME), &two_copies(meta))
    }

    /// Returns the metadata, and whether both copies are good. Changes nothing.
    pub fn load(disk: &dyn Disk, dir: &Path, node: &NodeName) -> Result<(SegmentMeta, bool), MetaFileError> {
        let path = dir.join(FILE_NAME);
        let stored = read(disk, &path).and_then(|stored| Ok(stored.ok_or(io::ErrorKind::NotFound)?));
        let stored = stored.map_err(|source| MetaFileError::Io {
            path: path.clone(),
            source,
        })?;
        let (meta, is_whole) = decode(&stored).map_err(|source| {
            if source.is_too_new() {
                MetaFileError::TooNew { path, source }
            } else {
                MetaFileError::Damaged { path, source }
            }
        })?;
        if meta.node != *node {
            return Err(MetaFileError::OtherNode {
                path: dir.to_owned(),
                found: meta.node,
                wanted: node.clone(),
            });
        }
        Ok((meta, is_whole))
    }

    /// Reads the metadata, and repairs a damaged copy. An earlier format is replaced, so that an earlier program refuses the
    /// segment before it has anything else that such a program cannot read.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        node: &NodeName,
    ) -> Result<(MetaFile, SegmentMeta), MetaFileError> {
        let path = dir.join(FILE_NAME);
        let io_error = |source| MetaFileError::Io {
            path: path.clone(),
            source,
        };
        let (meta, is_whole) = MetaFile::load(&*disk, dir, node)?;
        // It may have been renamed into place without its directory having been synced.
        disk.sync_dir(dir).map_err(io_error)?;
        let file = MetaFile {
            disk,
            path: path.clone(),
            persisted: Mutex::new(0),
            reserve: dir.join(RESERVE_NAME),
            reserve_bytes: reserve_bytes(&meta),
            has_reserve: AtomicBool::new(false),
        };
        if !is_whole {
            tracing::warn!(%node, "one of the two copies in {} is damaged and is being rewritten", path.display());
        }
        if read(&*file.disk, &path).map_err(io_error)? != Some(two_copies(&meta)) {
            file.write(&meta).map_err(io_error)?;
        }
        file.keep_reserve();
        Ok((file, meta))
    }

    /// Makes `meta` durable, unless newer content, which includes it, is already durable.
    pub fn persist(&self, meta: &SegmentMeta, sequence: u64) -> io::Result<()> {
        let mut persisted = self.persisted.lock();
        if sequence > *persisted {
            self.write(meta)?;
            *persisted = sequence;
        }
        Ok(())
    }

    fn write(&self, meta: &SegmentMeta) -> io::Result<()> {
        let copies = two_copies(meta);
        match self.disk.replace(&self.path, &copies) {
            Err(error) if is_no_space(&error) && self.has_reserve.swap(false, Ordering::Relaxed) => {
                self.disk.remove(&self.reserve)?;
                self.disk.replace(&self.path, &copies)
            }
            written => written,
        }
    }

    /// Removes the reserve, which a closed segment does not need.
    pub fn free_reserve(&self) {
        if self.has_reserve.swap(false, Ordering::Relaxed) {
            // A reserve that stays is used again when the segment opens.
            drop(self.disk.remove(&self.reserve));
        }
    }

    /// Creates the reserve if it does not exist and the disk has room for it.
    pub fn keep_reserve(&self) {
        let _not_while_writing = self.persisted.lock();
        let room = self.disk.room(&self.path);
        let is_full = room.is_some_and(|room| room.free_bytes < room.reserve_bytes());
        if is_full || self.has_reserve.load(Ordering::Relaxed) {
            return;
        }
        let fill = || {
            let file = self.disk.open(&self.reserve, true)?;
            if file.size()? < self.reserve_bytes as u64 {
                file.reserve(self.reserve_bytes)?;
            }
            Ok::<(), io::Error>(())
        };
        match fill() {
            Ok(()) => self.has_reserve.store(true, Ordering::Relaxed),
            // The space of an incomplete reserve is better left to other files.
            Err(_) => drop(self.disk.remove(&self.reserve)),
        }
    }
}

fn reserve_bytes(meta: &SegmentMeta) -> usize {
    let history = super::effective_history(meta);
    match &meta.assignment {
        Some(assignment) if quorum::fork::is_clone(assignment.volume, &history) => CLONE_RESERVE_BYTES,
        _ => RESERVE_BYTES,
    }
}

/// Returns the stored form of the metadata.
fn two_copies(meta: &SegmentMeta) -> Vec<u8> {
    twice(encode_meta(meta))
}

/// Replaces the metadata of a closed segment with the form that earlier releases read.
pub(crate) fn downgrade_meta(disk: &dyn Disk, dir: &Path, meta: &SegmentMeta) -> io::Result<()> {
    disk.replace(&dir.join(FILE_NAME), &twice(encode_meta_for_downgrade(meta)))
}

fn twice(mut copy: Vec<u8>) -> Vec<u8> {
    let length = copy.len() as u32;
    copy.resize((copy.len() + 4).next_multiple_of(BLOCK_BYTES) - 4, 0);
    copy.extend_from_slice(&length.to_le_bytes());
    copy.repeat(2)
}

/// Returns the metadata, and whether both copies are good.
fn decode(stored: &[u8]) -> Result<(SegmentMeta, bool), MetaError> {
    let alone = decode_meta(stored);
    if alone.is_ok() || !stored.len().is_multiple_of(2 * BLOCK_BYTES) || stored.is_empty() {
        return alone.map(|meta| (meta, true));
    }
    let (first, second) = stored.split_at(stored.len() / 2);
    match (decode_copy(first), decode_copy(second)) {
        (Ok(meta), Ok(_)) => Ok((meta, true)),
        (Ok(meta), Err(_)) | (Err(_), Ok(meta)) => Ok((meta, false)),
        (Err(_), Err(error)) if error.is_too_new() => Err(error),
        (Err(error), Err(_)) => Err(error),
    }
}

fn decode_copy(copy: &[u8]) -> Result<SegmentMeta, MetaError> {
    let length = copy
        .last_chunk::<4>()
        .map_or(0, |bytes| u32::from_le_bytes(*bytes));
    decode_meta(copy.get(..length as usize).unwrap_or(copy))
}

fn read(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    match disk.read(path) {
        Err(error) if is_unreadable(&error) => read_around_bad_blocks(&*disk.open(path, false)?).map(Some),
        whole => whole,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    fn open(dir: &Path) -> Result<(MetaFile, SegmentMeta), MetaFileError> {
        MetaFile::open(Arc::new(RealDisk), dir, &NodeName("n1".to_owned()))
    }

    fn format(dir: &Path) -> SegmentMeta {
        let meta = SegmentMeta::formatted(NodeName("n1".to_owned()), types::SegmentId::random());
        MetaFile::format(&RealDisk, dir, &meta).unwrap();
        meta
    }

    #[test]
    fn a_wrong_byte_anywhere_in_the_metadata_is_repaired() {
        let dir = tempfile::tempdir().unwrap();
        let meta = format(dir.path());
        let path = dir.path().join(FILE_NAME);
        let good = std::fs::read(&path).unwrap();
        for at in (0..good.len()).step_by(61).chain([good.len() - 1]) {
            let mut bad = good.clone();
            bad[at] ^= 1;
            std::fs::write(&path, bad).unwrap();
            assert_eq!(open(dir.path()).unwrap().1, meta, "byte {at}");
        }
        assert_eq!(std::fs::read(&path).unwrap(), good);
        std::fs::write(&path, vec![0; good.len()]).unwrap();
        assert!(matches!(open(dir.path()), Err(MetaFileError::Damaged { .. })));
    }

    #[test]
    fn the_metadata_of_an_older_version_is_read_and_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (meta, path) = (format(dir.path()), dir.path().join(FILE_NAME));
        let mut format_4 = twice(encode_meta_for_downgrade(&meta));
        let second_copy = format_4.len() / 2;
        (format_4[8], format_4[second_copy + 8]) = (4, 4);
        for older in [encode_meta(&meta), format_4] {
            std::fs::write(&path, older).unwrap();
            assert_eq!(open(dir.path()).unwrap().1, meta);
            assert_eq!(std::fs::read(&path).unwrap(), two_copies(&meta));
        }
    }
}
