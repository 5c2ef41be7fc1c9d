//! The name and the description of an archived snapshot.

use std::collections::HashMap;
use std::fmt;
use std::path::{Component, Path};

use serde::{Deserialize, Serialize};
use types::{Lsn, Share};
use uuid::Uuid;

use crate::shares::{folder, split_folder};
use crate::{Archive, ArchiveError, Identity, Inventory, Result, Timestamp, VolumeArchive, envelope};

/// The size of a file's pieces. Each is one request, so a broken upload leaves nothing that a listing does not show.
const PIECE_BYTES: u64 = 8 << 20;
/// Takes the place of the manifest of an upload that must not be completed. No manifest has this size.
pub(crate) const CANCELED: &str = "canceled\n";

/// The name of a snapshot. Names are ordered by their place in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SnapshotName {
    /// End of the last record whose effects are all in the snapshot.
    pub applied: Lsn,
    /// The end of a record, at or below `applied`. A restore needs the WAL after it.
    pub log_from: Lsn,
    /// The pages that it has.
    #[serde(default, skip_serializing_if = "Share::is_whole")]
    pub share: Share,
    pub id: Uuid,
}

impl SnapshotName {
    /// An upload that never ends, and needs all WAL. It is begun before the first snapshot of a share. Releases that do not know
    /// shares see only this one, and so their retention deletes no WAL.
    pub(crate) const FENCE: SnapshotName = SnapshotName {
        applied: Lsn::MAX,
        log_from: Lsn::INVALID,
        share: Share::WHOLE,
        id: Uuid::nil(),
    };

    pub fn parse(text: &str) -> Option<SnapshotName> {
        let (share, rest) = split_folder(text)?;
        let mut fields = rest.split('.');
        let mut lsn = || u64::from_str_radix(fields.next()?, 16).ok().map(Lsn);
        let name = SnapshotName {
            applied: lsn()?,
            log_from: lsn()?,
            share,
            id: fields.next()?.parse().ok()?,
        };
        (name.to_string() == text && name.log_from <= name.applied).then_some(name)
    }

    pub(crate) fn begun(self) -> String {
        format!("snapshots/{self}.open")
    }

    pub(crate) fn complete(self) -> String {
        format!("snapshots/{self}.json")
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&folder(self.share))?;
        write!(f, "{:016X}.{:016X}.{}", self.applied.0, self.log_from.0, self.id)
    }
}

/// The description of a snapshot. It depends on no other one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Manifest {
    pub name: SnapshotName,
    /// The engine whose files these are.
    pub format: String,
    /// No transaction in the snapshot has ended later.
    pub time: Timestamp,
    pub files: Vec<ArchivedFile>,
}

/// The content of a manifest's object. It repeats the identity, so that a restore does not depend on `volume.json`.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredManifest {
    pub identity: Identity,
    #[serde(flatten)]
    manifest: Manifest,
}

/// One file of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ArchivedFile {
    /// Relative to the page store's directory.
    pub path: String,
    pub bytes: u64,
    /// Identifies the content, or else the file on its node. The path does not, because the engine uses a number again after a restart.
    /// `@<volume>` follows if the pieces are in that volume's folder.
    pub origin: String,
    pub object: Uuid,
}

impl ArchivedFile {
    /// Returns the name and the size of each piece, in a snapshot of `share`.
    pub(crate) fn pieces(&self, share: Share) -> impl Iterator<Item = (String, u64)> + use<> {
        let ArchivedFile { object, bytes, .. } = *self;
        (0..bytes.div_ceil(PIECE_BYTES)).map(move |number| {
            (
                format!("files/{}{object}.{number:06}", folder(share)),
                PIECE_BYTES.min(bytes - number * PIECE_BYTES),
            )
        })
    }
}

/// Returns the object of which a name in a volume's folder is a piece.
pub(crate) fn piece_object(name: &str) -> Option<Uuid> {
    let (_, piece) = split_folder(name.strip_prefix("files/")?)?;
    piece.split('.').next()?.parse().ok()
}

impl Manifest {
    /// Returns the index of each file that `other` has too, with its entry there.
    pub(crate) fn in_common<'a>(
        &self,
        other: &'a Manifest,
    ) -> impl Iterator<Item = (usize, &'a ArchivedFile)> {
        let by_path: HashMap<_, _> = other.files.iter().map(|file| (&file.path, file)).collect();
        self.files.iter().enumerate().filter_map(move |(index, file)| {
            let same = *by_path.get(&file.path)?;
            let is_same =
                (same.content_and_lender().0, same.bytes) == (file.content_and_lender().0, file.bytes);
            is_same.then_some((index, same))
        })
    }

    pub fn bytes(&self) -> u64 {
        self.files
            .iter()
            .map(|file| file.bytes)
            .fold(0, u64::saturating_add)
    }
}

impl Archive {
    pub(crate) async fn read_manifest(&self, name: &str) -> Result<Manifest> {
        let damaged = |problem: String| ArchiveError::damaged(name, problem);
        let manifest: Manifest =
            serde_json::from_slice(&self.get(name).await?).map_err(|error| damaged(error.to_string()))?;
        for ArchivedFile { path, .. } in &manifest.files {
            if path.is_empty()
                || !Path::new(path)
                    .components()
                    .all(|part| matches!(part, Component::Normal(_)))
            {
                return Err(damaged(format!("invalid path {path:?}")));
            }
        }
        Ok(manifest)
    }
}

impl VolumeArchive {
    /// Reads the manifest of a complete snapshot.
    ///
    /// # Errors
    /// The store fails, or the manifest is missing or damaged.
    pub async fn manifest(&self, snapshot: SnapshotName) -> Result<Manifest> {
        self.archive
            .read_manifest(&self.full_name(&snapshot.complete()))
            .await
    }

    pub(crate) fn stored_manifest(&self, manifest: &Manifest) -> std::io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(&StoredManifest {
            identity: self.identity.clone(),
            manifest: manifest.clone(),
        })?)
    }

    /// Returns the full name and the size of each piece of a file.
    pub(crate) fn pieces_of(
        &self,
        file: &ArchivedFile,
        share: Share,
    ) -> impl Iterator<Item = (String, u64)> + use<> {
        let volume = file.lender().unwrap_or(self.identity.volume);
        file.pieces(share)
            .map(move |(name, bytes)| (format!("{volume}/{name}"), bytes))
    }

    /// Checks that all pieces of a file are listed with their sizes.
    pub(crate) fn check_file(&self, inventory: &Inventory, share: Share, file: &ArchivedFile) -> Result<()> {
        let own = self.full_name("");
        for (name, bytes) in self.pieces_of(file, share) {
            let listed = match name.strip_prefix(&own) {
                Some(name) => inventory.objects.get(name),
                None => inventory.lent.get(&name),
            };
            let object = listed.ok_or_else(|| ArchiveError::Missing(name.clone()))?;
            if object.bytes != bytes + envelope::overhead_bytes(self.archive.key.as_ref()) {
                return Err(ArchiveError::damaged(&name, "its size is wrong"));
            }
        }
        Ok(())
    }

    /// Checks that a snapshot's files and its own WAL are listed.
    pub(crate) fn check_snapshot(&self, inventory: &Inventory, manifest: &Manifest) -> Result<()> {
        inventory.check_wal(manifest.name.log_from..manifest.name.applied)?;
        manifest
            .files
            .iter()
            .try_for_each(|file| self.check_file(inventory, manifest.name.share, file))
    }

    /// Returns the first of these snapshots that lacks nothing.
    pub(crate) async fn first_whole(
        &self,
        inventory: &Inventory,
        snapshots: Vec<SnapshotName>,
    ) -> Result<Option<Manifest>> {
        for snapshot in snapshots {
            match self.manifest(snapshot).await {
                Ok(manifest) if self.check_snapshot(inventory, &manifest).is_ok() => {
                    return Ok(Some(manifest));
                }
                Err(error) if error.is_temporary() => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(None)
    }
}
