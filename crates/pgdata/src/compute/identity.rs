//! `compute.json`: the identity by which a volume knows a directory, across restarts of its server.
//!
//! A compute does not wait for its own lease, because the lock file proves that its last server is dead. That holds only for
//! one file system under one running kernel. So a directory gets a new ID in another boot or on another device, where it cannot
//! be told from a disk snapshot.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use types::{ComputeId, VolumeId};

use crate::durable_file::{identity_of, load_json, to_json, write_durably};
use crate::{OWN_DIRECTORY, PgdataError};

pub(super) const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// One compute directory's identity.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ComputeIdentity {
    pub compute: ComputeId,
    /// `None` until the first import has chosen it.
    pub volume: Option<VolumeId>,
    /// The highest epoch number under which this directory's server held the volume, 0 for none. If another compute has
    /// held the volume since, taking it requires force, so a machine that was fenced does not take the volume back when
    /// it reboots.
    pub last_held_epoch: u64,
    /// The identity of the directory for which the file was written. Empty in files of earlier versions.
    #[serde(default)]
    directory: String,
    /// The boot and the device in which the file was written. Empty in files of earlier versions.
    #[serde(default)]
    place: String,
    /// The IDs under which attaches have begun since `last_held_epoch` was recorded. They may have taken later epochs.
    #[serde(default)]
    pub unfinished_attaches: Vec<ComputeId>,
}

impl ComputeIdentity {
    /// Creates the identity of a directory that no volume knows yet.
    pub fn new(volume: Option<VolumeId>) -> ComputeIdentity {
        ComputeIdentity {
            compute: ComputeId::random(),
            volume,
            last_held_epoch: 0,
            directory: String::new(),
            place: String::new(),
            unfinished_attaches: Vec::new(),
        }
    }

    /// Loads the identity. `None` if the directory has none yet. A copy of a directory, even one restored from a
    /// backup, is a new compute: the original may still be alive, and files that were copied while they changed are
    /// worthless.
    ///
    /// # Errors
    /// If the file cannot be read or is damaged.
    pub fn load(pgdata: &Path) -> Result<Option<ComputeIdentity>, PgdataError> {
        let Some(identity) = load_json::<ComputeIdentity>(&path(pgdata))? else {
            return Ok(None);
        };
        let directory = identity_of(pgdata).map_err(PgdataError::io(pgdata))?;
        if identity.directory.is_empty() || identity.directory == directory {
            return Ok(Some(identity));
        }
        Ok(Some(ComputeIdentity {
            directory,
            ..ComputeIdentity::new(identity.volume)
        }))
    }

    /// Returns the identity for a server that starts in the directory, and saves it if it is new. With a new ID, the directory
    /// keeps its last epoch, so an outdated snapshot counts as superseded by its original.
    ///
    /// # Errors
    /// If the file is damaged, or cannot be read or written.
    pub fn establish(pgdata: &Path) -> Result<ComputeIdentity, PgdataError> {
        let mut identity = ComputeIdentity::load(pgdata)?.unwrap_or_else(|| ComputeIdentity::new(None));
        if !identity.is_in_same_place(pgdata) {
            identity.compute = ComputeId::random();
        }
        let place = place_of(pgdata)?;
        if identity.place != place {
            identity.place = place;
            identity.save(pgdata)?;
        }
        Ok(identity)
    }

    /// Whether the ID was drawn in this boot and on this device, as far as the file says.
    pub fn is_in_same_place(&self, pgdata: &Path) -> bool {
        self.place.is_empty() || place_of(pgdata).is_ok_and(|place| place == self.place)
    }

    /// Saves the identity durably. Creates the directory `pg_quorum` if it does not exist.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, pgdata: &Path) -> Result<(), PgdataError> {
        let own = pgdata.join(OWN_DIRECTORY);
        make_own_directory(&own)?;
        let path = path(pgdata);
        let identity = ComputeIdentity {
            directory: identity_of(pgdata).map_err(PgdataError::io(pgdata))?,
            place: place_of(pgdata)?,
            ..self.clone()
        };
        write_durably(&path, &to_json(&path, &identity)?)
    }
}

fn place_of(pgdata: &Path) -> Result<String, PgdataError> {
    let device = fs::metadata(pgdata).map_err(PgdataError::io(pgdata))?.dev();
    // A sandbox may hide /proc/sys.
    let boot = fs::read_to_string(BOOT_ID).unwrap_or_default();
    Ok(format!("boot {}, device {device:x}", boot.trim()))
}

fn path(pgdata: &Path) -> PathBuf {
    pgdata.join(OWN_DIRECTORY).join("compute.json")
}

pub(super) fn make_own_directory(own: &Path) -> Result<(), PgdataError> {
    use std::os::unix::fs::DirBuilderExt;
    match fs::DirBuilder::new().mode(0o700).create(own) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => Err(PgdataError::io(own)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_a_directory_is_another_compute() {
        let (original, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut identity = ComputeIdentity::new(Some(VolumeId::random()));
        identity.last_held_epoch = 7;
        identity.save(original.path()).unwrap();
        make_own_directory(&copy.path().join(OWN_DIRECTORY)).unwrap();
        fs::copy(path(original.path()), path(copy.path())).unwrap();
        let found = ComputeIdentity::load(copy.path()).unwrap().unwrap();
        assert_ne!(found.compute, identity.compute);
        assert_eq!((found.volume, found.last_held_epoch), (identity.volume, 0));
        // The copy keeps its new identity.
        found.save(copy.path()).unwrap();
        let again = ComputeIdentity::load(copy.path()).unwrap().unwrap();
        assert_eq!(again.compute, found.compute);
    }

    #[test]
    fn an_identity_survives_and_a_damaged_one_is_refused() {
        let pgdata = tempfile::tempdir().unwrap();
        assert!(ComputeIdentity::load(pgdata.path()).unwrap().is_none());
        let mut identity = ComputeIdentity::new(Some(VolumeId::random()));
        identity.last_held_epoch = 7;
        identity.save(pgdata.path()).unwrap();
        let loaded = ComputeIdentity::load(pgdata.path()).unwrap().unwrap();
        assert_eq!((loaded.compute, loaded.last_held_epoch), (identity.compute, 7));
        fs::write(path(pgdata.path()), "{").unwrap();
        let error = ComputeIdentity::load(pgdata.path()).unwrap_err().to_string();
        assert!(error.contains("compute.json is damaged"), "{error}");
    }
}
