//! The list of a snapshot's files.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use proto::convert::{uuid_from_wire, uuid_to_wire};
use proto::{WireError, v1};
use serde::{Deserialize, Serialize};
use types::Lsn;
use uuid::Uuid;

use super::Snapshot;

/// The engine whose files a snapshot consists of, and the form of the pages in them.
const FORMAT: &str = "lsm-tree 3, blobs, lz4";
/// The formats of releases up to 0.2.0, which can be read too.
pub const FORMATS: [&str; 3] = ["fjall 3, lz4", "fjall 3", "fjall 3, lz4, share"];
const MAX_PATH_BYTES: usize = 128;

pub(crate) fn is_known_format(format: &str) -> bool {
    format == FORMAT || FORMATS.contains(&format)
}

/// The description of a snapshot for a peer that copies it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotListing {
    /// Names these very files. The engine reuses their paths for other content.
    pub id: Uuid,
    pub format: String,
    /// As in [`super::Snapshot`].
    pub applied: Lsn,
    pub files: Vec<ListedFile>,
}

/// One file of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListedFile {
    /// Relative to the store's directory.
    pub path: String,
    pub bytes: u64,
}

impl SnapshotListing {
    pub(super) fn of(directory: &Path, id: Uuid, snapshot: &Snapshot) -> io::Result<SnapshotListing> {
        let mut files = Vec::new();
        let mut folders = vec![String::new()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(directory.join(&folder))? {
                let entry = entry?;
                let path = format!("{folder}{}", entry.file_name().to_string_lossy());
                let metadata = entry.metadata()?;
                if metadata.is_dir() {
                    folders.push(path + "/");
                } else {
                    files.push(ListedFile {
                        path,
                        bytes: metadata.len(),
                    });
                }
            }
        }
        Ok(SnapshotListing {
            id,
            format: FORMAT.to_owned(),
            applied: snapshot.applied,
            files,
        })
    }

    /// Returns the total size of the first `files` files.
    pub(super) fn bytes_before(&self, files: usize) -> u64 {
        self.files
            .iter()
            .take(files)
            .map(|file| file.bytes)
            .fold(0, u64::saturating_add)
    }

    /// Checks a listing from a peer: the format is known, and each path occurs once and stays inside the store.
    pub(super) fn check(&self) -> io::Result<()> {
        if !is_known_format(&self.format) {
            return Err(io::Error::other(format!(
                "unknown format {:?}: expected {FORMAT:?}",
                self.format
            )));
        }
        let is_name = |name: &str| {
            name.starts_with(|first: char| first != '.')
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'.')
        };
        let mut seen = BTreeSet::new();
        for ListedFile { path, .. } in &self.files {
            if path.len() > MAX_PATH_BYTES || !path.split('/').all(is_name) || !seen.insert(path) {
                return Err(io::Error::other(format!("invalid path {path:?} in a snapshot")));
            }
        }
        Ok(())
    }
}

impl TryFrom<v1::SnapshotListing> for SnapshotListing {
    type Error = WireError;
    fn try_from(wire: v1::SnapshotListing) -> Result<SnapshotListing, WireError> {
        let file = |v1::snapshot_listing::File { path, bytes }| ListedFile { path, bytes };
        Ok(SnapshotListing {
            id: uuid_from_wire(&wire.snapshot, "the snapshot")?,
            format: wire.format,
            applied: Lsn(wire.applied_lsn),
            files: wire.files.into_iter().map(file).collect(),
        })
    }
}

impl From<SnapshotListing> for v1::SnapshotListing {
    fn from(listing: SnapshotListing) -> v1::SnapshotListing {
        let file = |ListedFile { path, bytes }| v1::snapshot_listing::File { path, bytes };
        v1::SnapshotListing {
            snapshot: uuid_to_wire(listing.id),
            format: listing.format,
            applied_lsn: listing.applied.0,
            files: listing.files.into_iter().map(file).collect(),
        }
    }
}
