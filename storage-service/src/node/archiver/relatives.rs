//! What lets the archive keep the files of a volume and its clones once.
//!
//! Each node builds files of its own, so one node should upload for all of them, and one after the other.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::{fs, io};

use parking_lot::Mutex;
use types::{Base, SegmentId};
use uuid::Uuid;

use crate::derived::store::blob_identity;

type UploadLock = tokio::sync::Mutex<()>;

static UPLOAD_LOCKS: Mutex<BTreeMap<Uuid, Weak<UploadLock>>> = Mutex::new(BTreeMap::new());

/// Returns what a segment has in common with its clones.
fn lineage(segment: SegmentId) -> u64 {
    segment.0.as_u64_pair().0
}

/// Draws the UUID of a clone of `original`. The clone's members sort as the original's do, and so the same node has the turn.
pub(in crate::node) fn clone_id(original: SegmentId) -> SegmentId {
    SegmentId(Uuid::from_u64_pair(
        lineage(original),
        Uuid::new_v4().as_u64_pair().1,
    ))
}

/// Returns a name for the content of a file of `segment`, which its links in the segment's clones have too. Blocks.
pub(super) fn file_identity(segment: SegmentId, path: &Path) -> io::Result<String> {
    if let Some(identity) = blob_identity(path) {
        return Ok(identity.to_string());
    }
    let stat = fs::metadata(path)?;
    // It was made for this snapshot. The next one's may get the same inode within one tick of the file system's clock.
    if stat.nlink() == 1 {
        return Ok(Uuid::new_v4().to_string());
    }
    let (inode, seconds, nanoseconds) = (stat.ino(), stat.mtime(), stat.mtime_nsec());
    Ok(format!(
        "{:016x}:{inode}:{seconds}.{nanoseconds:09}",
        lineage(segment)
    ))
}

/// Returns the lock behind which a copy's first snapshot waits for the uploads of volumes with the same base.
pub(super) fn upload_lock(base: Base) -> Arc<UploadLock> {
    let mut locks = UPLOAD_LOCKS.lock();
    locks.retain(|_, lock| lock.strong_count() > 0);
    let lock = locks.get(&base.id).and_then(Weak::upgrade).unwrap_or_default();
    locks.insert(base.id, Arc::downgrade(&lock));
    lock
}
