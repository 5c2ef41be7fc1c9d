//! `unlogged.json`: the files of unlogged relations that a clean stop has synced.
//!
//! These files have no other copy. With this note, they outlive a restart of the machine or the container, after which no other
//! local file is trusted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use types::{ForkNumber, Lsn};

use crate::durable_file::{load_json, remove_durably, to_json, write_durably};
use crate::read::database_directories;
use crate::{Failure, Layout, OWN_DIRECTORY, Result, parse_relation_file_name, read_directory};

/// The files of all unlogged relations, without their init forks, which the volume has.
#[derive(Debug, Serialize, Deserialize)]
pub struct UnloggedFiles {
    /// The shutdown checkpoint. The files are valid only while it is the volume's last record.
    pub checkpoint: Lsn,
    /// In bytes, by path in PGDATA.
    lengths: BTreeMap<PathBuf, u64>,
}

impl UnloggedFiles {
    /// Syncs the files of a server that has stopped at `checkpoint`, and then writes the note, if there are any.
    ///
    /// # Errors
    /// If a file cannot be synced, or the note cannot be written.
    pub fn sync(layout: &Layout, checkpoint: Lsn) -> Result<()> {
        let lengths = find(layout)?;
        if lengths.is_empty() {
            return Ok(());
        }
        let with_directories: BTreeSet<&Path> = lengths.keys().flat_map(|file| file.ancestors()).collect();
        // The postmaster calls this, and must not have threads.
        for path in with_directories.iter().map(|path| layout.join(path)) {
            File::open(&path)
                .and_then(|file| file.sync_all())
                .map_err(Failure::file("sync", &path))?;
        }
        let path = path(layout);
        to_json(&path, &UnloggedFiles { checkpoint, lengths })
            .and_then(|text| write_durably(&path, &text))
            .map_err(|error| Failure::new(error.to_string()))
    }

    /// Returns `None` if the note is missing or damaged.
    pub fn load(layout: &Layout) -> Option<UnloggedFiles> {
        load_json(&path(layout)).ok()?
    }

    /// Removes the note.
    ///
    /// # Errors
    /// If it cannot be removed.
    pub fn forget(layout: &Layout) -> Result<()> {
        remove_durably(&path(layout)).map_err(|error| Failure::new(error.to_string()))
    }

    /// Whether no file is missing, as those of a lost tablespace are. A table must not be kept without its index.
    pub(crate) fn are_complete(&self, layout: &Layout) -> bool {
        self.lengths
            .iter()
            .all(|(path, length)| fs::metadata(layout.join(path)).is_ok_and(|file| file.len() == *length))
    }
}

fn path(layout: &Layout) -> PathBuf {
    layout.join(OWN_DIRECTORY).join("unlogged.json")
}

fn find(layout: &Layout) -> Result<BTreeMap<PathBuf, u64>> {
    let (pgdata, mut lengths) = (layout.join(""), BTreeMap::new());
    for (_, directory) in database_directories(layout)? {
        let parse = |entry: fs::DirEntry| {
            Some((
                parse_relation_file_name(entry.file_name().to_str()?)?,
                entry.path(),
            ))
        };
        let files = read_directory(&directory)?.into_iter().filter_map(parse);
        let (init_forks, others): (Vec<_>, Vec<_>) =
            files.partition(|(name, _)| name.fork == ForkNumber::Init);
        let unlogged: BTreeSet<u32> = init_forks.iter().map(|(name, _)| name.rel).collect();
        for (_, path) in others.iter().filter(|(name, _)| unlogged.contains(&name.rel)) {
            let length = fs::metadata(path).map_err(Failure::file("look at", path))?.len();
            lengths.insert(path.strip_prefix(&pgdata).unwrap_or(path).to_owned(), length);
        }
    }
    Ok(lengths)
}
