//! Uploads a snapshot: only the files that no earlier one has.
//!
//! ```text
//! uploader   create .open ──► list ──► WAL and files ──► create .json
//! deleter    delete .json ──► list ──► delete what no manifest names
//! ```
//! One of the two sees the other's first step, whatever the clocks say. Either the deleter keeps the files that the upload
//! takes over, or the uploader finds their snapshot gone, and gives up.

use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use futures::{StreamExt, stream};
use types::{SegmentId, VolumeId};
use uuid::Uuid;
use wal::WalSplitter;

use crate::envelope::MAX_OVERHEAD_BYTES;
use crate::inventory::wal_name;
use crate::shares::are_covering;
use crate::{
    ArchivedFile, DurableWal, Inventory, Manifest, Result, SnapshotName, Timestamp, VolumeArchive, blocking,
};

/// The content of [`SnapshotName::FENCE`].
const FENCE_TEXT: &str =
    "This volume has shares. Keep this object: it stops earlier releases from deleting WAL.";

/// How many pieces of one snapshot to upload at a time.
const PIECES_AT_ONCE: usize = 8;

/// A snapshot on a node's disk. After a failure, its upload continues with the pieces that are missing.
#[derive(Clone, Debug)]
pub struct LocalSnapshot {
    directory: PathBuf,
    manifest: Manifest,
    stage: Stage,
    sent_pieces: u64,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    New,
    /// The objects are chosen. Some are those of the snapshot `shares_with`, which may be another volume's.
    Planned {
        shares_with: Option<(VolumeId, SnapshotName)>,
        last_commit: Option<Timestamp>,
    },
}

/// The outcome of an upload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Uploaded {
    Complete,
    /// The archive has newer snapshots of all its pages, or no longer has what this one builds on.
    Obsolete,
}

impl LocalSnapshot {
    /// Describes files of `segment` that no longer change. Blocks.
    ///
    /// # Errors
    /// The disk fails.
    pub fn new(
        directory: &Path,
        paths: Vec<String>,
        segment: SegmentId,
        name: SnapshotName,
        format: String,
    ) -> io::Result<LocalSnapshot> {
        let file = |path: String| {
            let stat = fs::metadata(directory.join(&path))?;
            let origin = format!(
                "{segment}:{}:{}.{:09}",
                stat.ino(),
                stat.mtime(),
                stat.mtime_nsec()
            );
            Ok(ArchivedFile {
                path,
                bytes: stat.len(),
                origin,
                object: Uuid::new_v4(),
            })
        };
        let files = paths.into_iter().map(file).collect::<io::Result<_>>()?;
        let manifest = Manifest {
            name,
            format,
            time: Timestamp::default(),
            files,
        };
        Ok(LocalSnapshot {
            directory: directory.to_owned(),
            manifest,
            stage: Stage::New,
            sent_pieces: 0,
        })
    }

    /// Names the files by their content, so that the copies of other members and volumes are not uploaded again. Files with the same
    /// path, size and identity must be equal. Blocks.
    ///
    /// # Errors
    /// `identity` fails.
    #[doc(hidden)]
    pub fn identify(&mut self, identity: impl Fn(&Path) -> io::Result<String>) -> io::Result<()> {
        for file in &mut self.manifest.files {
            file.origin = identity(&self.directory.join(&file.path))?;
        }
        Ok(())
    }

    pub fn sent_pieces(&self) -> u64 {
        self.sent_pieces
    }
}

impl VolumeArchive {
    /// Uploads a snapshot, and the WAL that connects it with the end of the archive. `made` is the node's clock
    /// after the snapshot was made.
    ///
    /// # Errors
    /// The store or the disk fails. The call may be repeated.
    pub async fn upload_snapshot(
        &self,
        snapshot: &mut LocalSnapshot,
        wal: &dyn DurableWal,
        made: Timestamp,
    ) -> Result<Uploaded> {
        let LocalSnapshot {
            directory,
            manifest,
            stage,
            sent_pieces,
        } = snapshot;
        let name = manifest.name;
        let (shares_with, last_commit) = match *stage {
            Stage::Planned {
                shares_with,
                last_commit,
            } => (shares_with, last_commit),
            Stage::New if name.log_from < wal.range().start => return Ok(Uploaded::Obsolete),
            Stage::New => {
                let last_commit = blocking(|| self.last_commit(name, wal))?;
                (self.share_files(manifest).await?, last_commit)
            }
        };
        *stage = Stage::Planned {
            shares_with,
            last_commit,
        };
        if !name.share.is_whole() {
            self.create(&SnapshotName::FENCE.begun(), FENCE_TEXT.into())
                .await?;
        }
        self.create(&name.begun(), self.stored_manifest(manifest)?)
            .await?;
        self.create_loans(manifest).await?;
        let mut inventory = self.inventory().await?;
        let snapshots = inventory.snapshots();
        if snapshots.contains(&name) {
            return Ok(Uploaded::Complete);
        }
        let has_source = match shares_with {
            None => true,
            Some((volume, earlier)) if volume == self.identity.volume => snapshots.contains(&earlier),
            Some((volume, source)) => self.archive.is_complete(volume, source).await?,
        };
        // A deleter may be removing the WAL before the newer snapshots. It keeps all WAL for pages that have none.
        let newer = snapshots
            .iter()
            .copied()
            .filter(|other| other.applied > name.applied);
        if are_covering(newer, name.share)
            || !has_source
            || !self.connect_wal(&mut inventory, name, wal).await?
        {
            return Ok(Uploaded::Obsolete);
        }
        self.upload_files(&inventory, directory, manifest, sent_pieces)
            .await?;
        // Without a time from the server, the later of two clocks is safe if one of them is right.
        let begun = inventory
            .objects
            .get(&name.begun())
            .map_or(made, |object| object.written);
        manifest.time = last_commit.unwrap_or(begun.max(made));
        let is_new = self
            .create(&name.complete(), self.stored_manifest(manifest)?)
            .await?;
        Ok(if is_new {
            Uploaded::Complete
        } else {
            Uploaded::Obsolete
        })
    }

    /// Returns the latest time at which a transaction has ended in the snapshot's last WAL segment.
    fn last_commit(&self, name: SnapshotName, wal: &dyn DurableWal) -> io::Result<Option<Timestamp>> {
        let mut splitter = WalSplitter::new(self.identity.facts, name.log_from);
        splitter.feed(wal.read(name.log_from..name.applied)?.into());
        let mut latest = None;
        while let Some(record) = splitter.next_record().map_err(io::Error::other)? {
            latest = latest.max(self.transaction_time((record.start, record.end, &record.bytes)));
        }
        Ok(latest)
    }

    /// Takes over the objects of the files that are in one of the last snapshots of the same share, and returns that
    /// snapshot. The very last ones may be another member's. If there is none, a copy turns to its relatives.
    async fn share_files(&self, manifest: &mut Manifest) -> Result<Option<(VolumeId, SnapshotName)>> {
        const CANDIDATES: usize = 3;
        let (inventory, share) = (self.inventory().await?, manifest.name.share);
        let newest_first = inventory.snapshots().into_iter().rev();
        for earlier in newest_first
            .filter(|earlier| earlier.share == share)
            .take(CANDIDATES)
        {
            match self.manifest(earlier).await {
                Ok(source) if self.take_over(manifest, self, &inventory, &source) => {
                    return Ok(Some((self.identity.volume, earlier)));
                }
                Err(error) if error.is_temporary() => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        match self.may_borrow() {
            true => self.borrow_files(manifest).await,
            false => Ok(None),
        }
    }

    /// Makes `manifest` name the objects of the whole files that it has in common with a snapshot of `owner`, whose inventory
    /// this is. Returns whether there are any.
    pub(crate) fn take_over(
        &self,
        manifest: &mut Manifest,
        owner: &VolumeArchive,
        inventory: &Inventory,
        source: &Manifest,
    ) -> bool {
        let is_whole = |file| owner.check_file(inventory, source.name.share, file).is_ok();
        let common = Vec::from_iter(manifest.in_common(source).filter(|(_, file)| is_whole(file)));
        for &(index, same) in &common {
            let (content, lender) = same.content_and_lender();
            let file = &mut manifest.files[index];
            file.object = same.object;
            file.origin = match lender.unwrap_or(owner.identity.volume) {
                folder if folder == self.identity.volume => content.to_owned(),
                folder => format!("{content}@{folder}"),
            };
        }
        !common.is_empty()
    }

    /// Uploads the snapshot's own WAL, and fills the gaps after it. Returns false if the node no longer has that WAL.
    async fn connect_wal(
        &self,
        inventory: &mut Inventory,
        name: SnapshotName,
        wal: &dyn DurableWal,
    ) -> Result<bool> {
        let end = inventory.end().min(wal.range().end).max(name.applied);
        while let Some(gap) = inventory.missing(name.log_from..end).into_iter().next() {
            if gap.start < wal.range().start {
                return Ok(false);
            }
            let uploaded = self.upload_wal(wal, gap).await?;
            inventory.insert(wal_name(&self.identity.facts, &uploaded.range), uploaded.object);
        }
        Ok(true)
    }

    /// Uploads the pieces that the inventory lacks, several at a time.
    async fn upload_files(
        &self,
        inventory: &Inventory,
        directory: &Path,
        manifest: &Manifest,
        sent: &mut u64,
    ) -> Result<()> {
        let mut missing = Vec::new();
        for file in manifest.files.iter().filter(|file| file.lender().is_none()) {
            let mut offset = 0;
            for (name, bytes) in file.pieces(manifest.name.share) {
                if !inventory.objects.contains_key(&name) {
                    missing.push((name, directory.join(&file.path), offset..offset + bytes));
                }
                offset += bytes;
            }
        }
        let uploads = stream::iter(missing).map(|(name, path, range)| self.upload_piece(name, path, range));
        let (mut uploads, mut outcome) = (uploads.buffer_unordered(PIECES_AT_ONCE), Ok(()));
        while outcome.is_ok()
            && let Some(uploaded) = uploads.next().await
        {
            *sent += u64::from(uploaded.is_ok());
            outcome = uploaded;
        }
        outcome
    }

    async fn upload_piece(&self, name: String, path: PathBuf, range: Range<u64>) -> Result<()> {
        let bytes = range.end - range.start;
        let _permit = self.archive.upload_permit(bytes).await;
        let mut content = vec![0; bytes as usize + MAX_OVERHEAD_BYTES];
        content.truncate(bytes as usize);
        blocking(|| fs::File::open(path)?.read_exact_at(&mut content, range.start))?;
        self.create(&name, content).await.map(drop)
    }
}
