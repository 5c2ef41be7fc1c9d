//! Receives a peer's snapshot, and makes it the page store.
//!
//! ```text
//! derived/incoming/snapshot.json   the donor and the listing
//!                 /part            the file that is being received
//!                 /store/          the files that are whole, checked and synced
//! ```
//! An interrupted copy continues after the last whole file, also after a restart. The store that it replaces stays until
//! the copy has been opened, because a damaged store may be the last one.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use types::{Base, Lsn, SegmentId, Share};

use super::{Siblings, Snapshot, SnapshotListing, remove_directory};
use crate::derived::content::import::{
    COPY_PREFIX, io_error, make_directory, remove_replaced, replace_current, sync_directory,
};
use crate::derived::engine::open_store;
use crate::derived::{Derived, DerivedError};
use crate::disk::{Disk, RealDisk, Room};

pub const INCOMING: &str = "incoming";
const LISTING: &str = "snapshot.json";
const PART: &str = "part";
pub(super) const STORE: &str = "store";

/// The progress of the copy of a peer's snapshot. Both numbers are 0 if there is no copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CopyProgress {
    pub copied_bytes: u64,
    pub total_bytes: u64,
}

/// A copy under way. As long as it exists, the log is not trimmed.
pub struct IncomingSnapshot {
    pub donor: SegmentId,
    listing: SnapshotListing,
    directory: PathBuf,
    siblings: Siblings,
    whole_files: usize,
    part: Option<Part>,
    progress: Arc<Mutex<CopyProgress>>,
}

/// The received part of the next file.
struct Part {
    file: File,
    bytes: u64,
    crc32c: u32,
}

impl IncomingSnapshot {
    pub fn listing(&self) -> &SnapshotListing {
        &self.listing
    }

    /// Returns the index of the first file that is not whole.
    pub fn next_file(&self) -> usize {
        self.whole_files
    }

    /// Returns the total size of the whole files.
    pub fn whole_bytes(&self) -> u64 {
        self.listing.bytes_before(self.whole_files)
    }

    pub fn is_complete(&self) -> bool {
        self.whole_files == self.listing.files.len()
    }

    /// Goes back to the end of the last whole file.
    pub fn rewind(&mut self) {
        self.part = None;
        *self.progress.lock() = CopyProgress {
            copied_bytes: self.whole_bytes(),
            total_bytes: self.listing.bytes_before(usize::MAX),
        };
    }

    /// Adds bytes to the next file. A checksum ends the file. Blocks on disk I/O.
    ///
    /// # Errors
    /// The file is not the announced one, or the disk fails or is short of room. [`Self::rewind`] is due then.
    pub fn receive(&mut self, content: &[u8], crc32c: Option<u32>) -> io::Result<()> {
        let listed = self.listing.files.get(self.whole_files);
        let listed = listed.ok_or_else(|| io::Error::other("received more files than are listed"))?;
        let wrong = |what| io::Error::other(format!("{} has arrived with the wrong {what}", listed.path));
        let path = self.directory.join(PART);
        let mut part = match self.part.take() {
            Some(part) => part,
            None => {
                check_room(&self.directory, listed.bytes)?;
                Part {
                    file: File::create(&path)?,
                    bytes: 0,
                    crc32c: 0,
                }
            }
        };
        part.bytes += content.len() as u64;
        if part.bytes > listed.bytes || (crc32c.is_some() && part.bytes < listed.bytes) {
            return Err(wrong("size"));
        }
        part.crc32c = crc32c::crc32c_append(part.crc32c, content);
        part.file.write_all(content)?;
        // This advice starts the write to the disk, so that neither the copy nor the log waits for a whole file at its sync.
        // It also frees the pages that are written already, so that the copy does not fill the kernel's cache.
        let _ = rustix::fs::fadvise(&part.file, 0, None, rustix::fs::Advice::DontNeed);
        self.progress.lock().copied_bytes += content.len() as u64;
        match crc32c {
            None => self.part = Some(part),
            Some(expected) if expected != part.crc32c => return Err(wrong("checksum")),
            Some(_) => {
                part.file.sync_all()?;
                self.siblings
                    .place(listed, &path, &self.directory.join(STORE).join(&listed.path))?;
                self.whole_files += 1;
            }
        }
        Ok(())
    }

    /// Returns the store's directory and all directories in it.
    fn folders(&self) -> BTreeSet<PathBuf> {
        let relative = self
            .listing
            .files
            .iter()
            .flat_map(|file| Path::new(&file.path).ancestors().skip(1));
        relative
            .map(|folder| self.directory.join(STORE).join(folder))
            .collect()
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        *self.progress.lock() = CopyProgress::default();
    }
}

fn save_listing(directory: &Path, donor: SegmentId, listing: &SnapshotListing) -> io::Result<()> {
    RealDisk.replace(&directory.join(LISTING), &serde_json::to_vec(&(donor, listing))?)
}

/// Checks that `bytes` more leave the last tenth of the disk to the log.
fn check_room(directory: &Path, bytes: u64) -> io::Result<()> {
    let after = |room: Room| Room {
        free_bytes: room.free_bytes.saturating_sub(bytes),
        ..room
    };
    if RealDisk
        .room(directory)
        .is_some_and(|room| after(room).is_short())
    {
        return Err(io::Error::other(
            "the disk has no room for a copy of a peer's pages",
        ));
    }
    Ok(())
}

/// These functions block on disk I/O. There is one copy at a time.
impl Derived {
    /// Begins to copy a snapshot, in place of an unfinished copy.
    ///
    /// # Errors
    /// The listing is invalid, or the disk fails or has no room for the files.
    pub fn begin_copy(&self, donor: SegmentId, listing: SnapshotListing) -> io::Result<IncomingSnapshot> {
        let directory = self.root.join(INCOMING);
        self.abandon_copy();
        listing.check()?;
        check_room(&self.root, self.settings.siblings.unshared_bytes(&listing.files))?;
        fs::create_dir_all(&self.root)?;
        // This fails if files of another snapshot are left, which would pass for this one's.
        fs::create_dir(&directory)?;
        save_listing(&directory, donor, &listing)?;
        self.open_copy(donor, listing)
    }

    /// Fills the new directory `root`, on the same file system, with a copy of these pages whose files have all arrived. They are
    /// hard links. `donor` is this segment.
    ///
    /// # Errors
    /// There are no pages, they are known to be damaged, or the disk fails. The caller then removes `root`.
    pub fn link_copy(&self, donor: SegmentId, root: &Path) -> Result<(), DerivedError> {
        let directory = root.join(INCOMING);
        make_directory(&directory)?;
        let (_, listing) = self.listed_snapshot(&directory.join(STORE), uuid::Uuid::new_v4())?;
        save_listing(&directory, donor, &listing)
            .map_err(|error| io_error("writing to", &directory, &error))?;
        sync_directory(root)
    }

    /// Returns the copy that an earlier run or [`Derived::link_copy`] has left, if there is a usable one.
    pub fn resume_copy(&self) -> Option<IncomingSnapshot> {
        let stored = fs::read(self.root.join(INCOMING).join(LISTING)).ok()?;
        let (donor, listing) = serde_json::from_slice(&stored).ok()?;
        self.open_copy(donor, listing).ok()
    }

    fn open_copy(&self, donor: SegmentId, listing: SnapshotListing) -> io::Result<IncomingSnapshot> {
        listing.check()?;
        let directory = self.root.join(INCOMING);
        let store = directory.join(STORE);
        let mut incoming = IncomingSnapshot {
            donor,
            whole_files: listing
                .files
                .iter()
                .take_while(|file| store.join(&file.path).is_file())
                .count(),
            listing,
            directory,
            siblings: self.settings.siblings.clone(),
            part: None,
            progress: Arc::clone(&self.copy),
        };
        incoming.folders().iter().try_for_each(fs::create_dir_all)?;
        incoming.rewind();
        Ok(incoming)
    }

    /// Removes the files of an unfinished copy.
    pub fn abandon_copy(&self) {
        remove_directory(&self.root.join(INCOMING));
    }

    /// Makes a complete copy the page store of a log that grew from `base` and begins at `log_begin`.
    ///
    /// # Errors
    /// The copy cannot be opened or does not fit the log, or the disk fails.
    pub fn finish_copy(
        &self,
        incoming: IncomingSnapshot,
        base: Base,
        log_begin: Lsn,
    ) -> Result<(), DerivedError> {
        self.finish_copy_of_share(incoming, base, log_begin, Share::WHOLE)
    }

    /// Like [`Derived::finish_copy`], for a member that needs only the pages of `share`.
    ///
    /// # Errors
    /// The same, or the copy lacks some of these pages.
    pub fn finish_copy_of_share(
        &self,
        incoming: IncomingSnapshot,
        base: Base,
        log_begin: Lsn,
        share: Share,
    ) -> Result<(), DerivedError> {
        assert!(incoming.is_complete(), "files of the snapshot are missing");
        let mut import = self.import.lock();
        if *self.is_shut_down.borrow() {
            return Err(DerivedError::Stopping);
        }
        *import = None;
        incoming
            .folders()
            .iter()
            .try_for_each(|folder| sync_directory(folder))?;
        // Opening a store changes its files, so it must no longer look like a copy that can be resumed.
        let name = format!("{COPY_PREFIX}{}", uuid::Uuid::new_v4().simple());
        let directory = self.root.join(&name);
        fs::rename(incoming.directory.join(STORE), &directory)
            .map_err(|error| io_error("making", &directory, &error))?;
        self.abandon_copy();
        sync_directory(&self.root)?;
        self.check_copy(&directory, base, log_begin, share)
            .inspect_err(|_| remove_directory(&directory))?;
        replace_current(&self.root, &name)?;
        self.open_current()?;
        if let Err(error) = remove_replaced(&self.root) {
            tracing::warn!(%error, "could not remove the page store that was replaced");
        }
        Ok(())
    }

    fn check_copy(
        &self,
        directory: &Path,
        base: Base,
        log_begin: Lsn,
        share: Share,
    ) -> Result<(), DerivedError> {
        let store = open_store(directory, &self.settings)?;
        let snapshot = Snapshot::of(store.view().as_ref())?;
        let view = *self.view.borrow();
        if snapshot.base.base != base {
            return Err(DerivedError::NoSnapshot("it is from another import".to_owned()));
        }
        // Otherwise the log here might have other records than those in the pages, or be cut below them.
        if snapshot.applied > view.vdl.min(view.scl) {
            return Err(DerivedError::NoSnapshot(
                "it is ahead of the durable log here".to_owned(),
            ));
        }
        snapshot.check_share(share)?;
        snapshot.check_log(log_begin)
    }
}
