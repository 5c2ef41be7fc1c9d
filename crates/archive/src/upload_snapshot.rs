//! Uploads a snapshot: only the files that no earlier one has.
//!
//! ```text
//! uploader   create .open ──► list ──► WAL and files ──► create .json
//! deleter    delete .json ──► list ──► delete what no manifest names
//! ```
//! One of the two sees the other's first step, whatever the clocks say. Either the deleter keeps the files that the upload
//! takes over, or the uploader finds their snapshot gone, and gives up.

use std::collections::HashMap;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use types::{SegmentId, Share};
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
    /// The objects are chosen. Some are those of the snapshot `shares_with`.
    Planned {
        shares_with: Option<SnapshotName>,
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
        let mut inventory = self.inventory().await?;
        let snapshots = inventory.snapshots();
        if snapshots.contains(&name) {
            return Ok(Uploaded::Complete);
        }
        // A deleter may be removing the WAL before the newer snapshots. It keeps all WAL for pages that have none.
        let newer = snapshots
            .iter()
            .copied()
            .filter(|other| other.applied > name.applied);
        if are_covering(newer, name.share)
            || shares_with.is_some_and(|earlier| !snapshots.contains(&earlier))
            || !self.connect_wal(&mut inventory, name, wal).await?
        {
            return Ok(Uploaded::Obsolete);
        }
        for file in &manifest.files {
            self.upload_file(&inventory, directory, name.share, file, sent_pieces)
                .await?;
        }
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
    /// snapshot. The very last ones may be another member's.
    async fn share_files(&self, manifest: &mut Manifest) -> Result<Option<SnapshotName>> {
        const CANDIDATES: usize = 3;
        let (inventory, share) = (self.inventory().await?, manifest.name.share);
        let newest_first = inventory.snapshots().into_iter().rev();
        for earlier in newest_first
            .filter(|earlier| earlier.share == share)
            .take(CANDIDATES)
        {
            let files = match self.manifest(earlier).await {
                Ok(earlier) => earlier.files,
                Err(error) if error.is_temporary() => return Err(error),
                Err(_) => continue,
            };
            let by_path: HashMap<&str, &ArchivedFile> =
                files.iter().map(|file| (file.path.as_str(), file)).collect();
            let mut is_shared = false;
            for file in &mut manifest.files {
                if let Some(old) = by_path.get(file.path.as_str())
                    && (&old.origin, old.bytes) == (&file.origin, file.bytes)
                    && self.check_file(&inventory, share, old).is_ok()
                {
                    file.object = old.object;
                    is_shared = true;
                }
            }
            if is_shared {
                return Ok(Some(earlier));
            }
        }
        Ok(None)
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

    async fn upload_file(
        &self,
        inventory: &Inventory,
        directory: &Path,
        share: Share,
        file: &ArchivedFile,
        sent: &mut u64,
    ) -> Result<()> {
        let mut offset = 0;
        for (name, bytes) in file.pieces(share) {
            if !inventory.objects.contains_key(&name) {
                let _permit = self.archive.upload_permit(bytes).await;
                let mut content = vec![0; bytes as usize + MAX_OVERHEAD_BYTES];
                content.truncate(bytes as usize);
                blocking(|| fs::File::open(directory.join(&file.path))?.read_exact_at(&mut content, offset))?;
                self.create(&name, content).await?;
                *sent += 1;
            }
            offset += bytes;
        }
        Ok(())
    }
}
