//! The file in which a restore notes its choices, so that the same command continues it. It is in the caller's directory
//! `restores`, and is removed when the restore has ended. That of a drill stays until all that it has created is gone.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow};
use archive::RestorePlan;
use serde::{Deserialize, Serialize};
use types::{Membership, SegmentMember, VolumeId};

use crate::Context;

/// The choices of one restore.
#[derive(Serialize, Deserialize)]
pub struct Choices {
    pub volume: VolumeId,
    pub system_identifier: u64,
    pub token: Option<PathBuf>,
    pub nodes: Vec<SegmentMember>,
    /// With shares: the part that each of the nodes has. The segments are placeholders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placed: Option<Membership>,
    /// With shares: the plan of each one, which is noted with `fetched`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub share_plans: Vec<RestorePlan>,
    /// Noted before any segment is completed, so that all of them get the same.
    pub fetched: Option<(RestorePlan, Membership)>,
    #[serde(default)]
    pub drill: Option<(DrillNote, RestorePlan)>,
}

impl Choices {
    pub fn placed(&self) -> Membership {
        let without_shares = || Membership::first(self.nodes.clone());
        self.placed.clone().unwrap_or_else(without_shares)
    }

    /// Returns the plan of each share, once the nodes have fetched them.
    pub fn fetched_plans(&self) -> Option<Vec<RestorePlan>> {
        let (plan, _) = self.fetched.as_ref()?;
        Some(match self.share_plans.is_empty() {
            true => vec![*plan],
            false => self.share_plans.clone(),
        })
    }
}

/// The facts with which another process can clean up after a drill.
#[derive(Clone, Serialize, Deserialize)]
pub struct DrillNote {
    pub original: VolumeId,
    pub addresses: Vec<String>,
    pub bindir: PathBuf,
    pub scratch: PathBuf,
    pub is_token_issued: bool,
}

const DRILL_PREFIX: &str = "drill-";

fn directory(context: Context<'_>) -> Result<PathBuf> {
    let directory = context.caller.notes()?.join("restores");
    fs::create_dir_all(&directory).with_context(|| format!("could not create {}", directory.display()))?;
    Ok(directory)
}

pub struct Journal {
    pub path: PathBuf,
    _lock: File,
}

impl Journal {
    /// Locks the journal of the restore that `command` describes.
    pub fn open(context: Context<'_>, command: &str) -> Result<Journal> {
        let mut hasher = DefaultHasher::new();
        command.hash(&mut hasher);
        Journal::lock(directory(context)?.join(format!("{:016x}.json", hasher.finish())))
    }

    /// Locks a new journal. A drill is never continued, because it measures a whole restore.
    pub fn for_drill(context: Context<'_>) -> Result<Journal> {
        Journal::lock(directory(context)?.join(format!("{DRILL_PREFIX}{}.json", uuid::Uuid::new_v4())))
    }

    /// Locks the journals of the drills that no longer run.
    pub fn of_ended_drills(context: Context<'_>) -> Result<Vec<Journal>> {
        let entries = fs::read_dir(directory(context)?)?.flatten();
        let drills = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DRILL_PREFIX));
        Ok(drills
            .filter_map(|entry| Journal::lock(entry.path().with_extension("json")).ok())
            .collect())
    }

    fn lock(path: PathBuf) -> Result<Journal> {
        let lock = File::create(path.with_extension("lock"))
            .with_context(|| format!("could not lock {}", path.display()))?;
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

    /// Adds to the error of a restore that has begun how to go on.
    pub fn with_next_steps(&self, error: anyhow::Error) -> anyhow::Error {
        let Some(choices) = self.load() else {
            return error;
        };
        let volume = choices.fetched.map(|_| format!("volume {} and ", choices.volume));
        anyhow!(
            "{error:#}\nRepeat the command to continue. To begin again, delete {}the file {}",
            volume.unwrap_or_default(),
            self.path.display()
        )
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
