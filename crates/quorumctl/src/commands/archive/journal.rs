//! The file in which a restore notes its choices, so that the same command continues it. It is in the user's directory
//! `pg_quorum/restores`, and is removed when the restore has ended.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;

use anyhow::{Context, Result};
use archive::RestorePlan;
use serde::{Deserialize, Serialize};
use types::{Membership, SegmentMember, VolumeId};

use crate::known_nodes::KnownNodes;

/// The choices of one restore.
#[derive(Serialize, Deserialize)]
pub struct Choices {
    pub volume: VolumeId,
    pub system_identifier: u64,
    pub token: Option<PathBuf>,
    pub nodes: Vec<SegmentMember>,
    /// Noted before any segment is completed, so that all of them get the same.
    pub fetched: Option<(RestorePlan, Membership)>,
}

pub struct Journal {
    pub path: PathBuf,
    _lock: File,
}

impl Journal {
    /// Locks the journal of the restore that `command` describes.
    pub fn open(command: &str) -> Result<Journal> {
        let directory = KnownNodes::path()
            .context("set HOME or XDG_CONFIG_HOME, where a restore notes its progress")?
            .with_file_name("restores");
        let mut hasher = DefaultHasher::new();
        command.hash(&mut hasher);
        let path = directory.join(format!("{:016x}.json", hasher.finish()));
        let lock = fs::create_dir_all(&directory).and_then(|()| File::create(path.with_extension("lock")));
        let lock = lock.with_context(|| format!("could not write to {}", directory.display()))?;
        lock.try_lock().context("the same restore is running already")?;
        Ok(Journal { path, _lock: lock })
    }

    pub fn load(&self) -> Option<Choices> {
        serde_json::from_slice(&fs::read(&self.path).ok()?).ok()
    }

    pub fn save(&self, choices: &Choices) -> Result<()> {
        Ok(pgdata::write_durably(
            &self.path,
            &serde_json::to_vec_pretty(choices)?,
        )?)
    }

    pub fn remove(&self) -> Result<()> {
        fs::remove_file(&self.path).with_context(|| format!("could not remove {}", self.path.display()))
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        if !self.path.exists() {
            drop(fs::remove_file(self.path.with_extension("lock")));
        }
    }
}
