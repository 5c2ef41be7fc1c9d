//! The data directory of a compute that has ended. The supervisor runs these functions under the compute's account, so that root
//! follows none of the directory's links.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Result, ensure};
use pgdata::configuration::ConfigurationState;
use pgdata::{ComputeIdentity, DirectoryContents, Layout};
use serde::{Deserialize, Serialize};
use walkdir::WalkDir;

use crate::directory::{LOCAL_CONF, control_file, pgdata};

/// A data directory in which a writer can start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cache {
    /// The last epoch that it has held.
    pub epoch: u64,
    /// On disk and in shared memory.
    pub bytes: u64,
    /// Whether it has something that the volume lacks: rows of unlogged tables, or a cluster whose import has begun.
    pub is_only_copy: bool,
}

/// Returns `None` for a directory that is not worth keeping.
pub fn inspect() -> Option<Cache> {
    let epoch = last_epoch()?;
    let files = WalkDir::new(".")
        .into_iter()
        .flatten()
        .flat_map(|entry| entry.metadata());
    let shared = pgdata::presence_table_path(pgdata()).and_then(fs::metadata);
    Some(Cache {
        epoch,
        bytes: files.chain(shared).map(|file| file.blocks() * 512).sum(),
        is_only_copy: epoch == 0 || !databases_with_unlogged_rows().is_empty(),
    })
}

/// Returns the last epoch of a writer's directory, or 0 for an import that can be continued.
pub(crate) fn last_epoch() -> Option<u64> {
    let identity = ComputeIdentity::load(pgdata()).ok()??;
    ConfigurationState::load(pgdata()).ok()?.of_volume?;
    let is_usable = match DirectoryContents::of(pgdata()).ok()? {
        DirectoryContents::Cache => identity.last_held_epoch > 0 && !pgdata::starts_as_replica(pgdata()),
        // The files of `initdb` were not synced.
        DirectoryContents::Cluster => identity.is_in_same_place(pgdata()),
        DirectoryContents::Unguarded => false,
    };
    is_usable.then_some(identity.last_held_epoch)
}

/// Returns the OIDs of the databases in which an unlogged table has pages. Of all init forks, only those of tables are empty.
pub(crate) fn databases_with_unlogged_rows() -> BTreeSet<u32> {
    let length = |path: &Path| fs::metadata(path).ok().map(|file| file.len());
    let database_if_filled = |path: &Path| {
        let table = path.file_name()?.to_str()?.strip_suffix("_init")?;
        let database = path.parent()?.file_name()?.to_str()?.parse().ok()?;
        (length(path)? == 0 && length(&path.with_file_name(table))? > 0).then_some(database)
    };
    let walk = |(name, depth)| {
        WalkDir::new(pgdata().join(name))
            .follow_links(true)
            .max_depth(depth)
    };
    let entries = [("base", 2), ("pg_tblspc", 4)]
        .into_iter()
        .flat_map(walk)
        .flatten();
    entries
        .filter_map(|entry| database_if_filled(entry.path()))
        .collect()
}

/// Deletes the data directory and its shared memory.
///
/// # Errors
/// The current directory is not a compute's home, or a file cannot be removed.
pub fn discard() -> Result<()> {
    if !pgdata().exists() {
        return Ok(());
    }
    ensure!(
        Path::new(LOCAL_CONF).exists(),
        "this is not the directory of a supervised compute"
    );
    // First, so that a directory that is half deleted is not used again.
    pgdata::remove_tree(&pgdata().join(pgdata::OWN_DIRECTORY).join("compute.json"))?;
    pgdata::remove_tree(&pgdata::presence_table_path(pgdata())?)?;
    if let Ok(control) = control_file() {
        // This removes a replica's files on other disks. A damaged directory is deleted anyway.
        let _ = pgdata::unlink_tablespaces(&Layout::new(pgdata(), &control.facts()));
    }
    Ok(pgdata::remove_tree(pgdata())?)
}
