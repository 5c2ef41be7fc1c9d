//! The disk space that a server cannot give back by dropping cached pages.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use walkdir::{DirEntry, WalkDir};

use crate::messages::DiskBudget;

/// PostgreSQL's settings or the volume limit the size of these. A job's files are those of its operation.
const UNCOUNTED: [&str; 7] = [
    "data/pg_commit_ts",
    "data/pg_multixact",
    "data/pg_quorum",
    "data/pg_subtrans",
    "data/pg_wal",
    "data/pg_xact",
    crate::jobs::DIRECTORY,
];

pub struct Disk {
    bytes: u64,
    free_bytes: u64,
}

impl Disk {
    pub fn of_home() -> io::Result<Disk> {
        let disk = rustix::fs::statvfs(".")?;
        Ok(Disk {
            bytes: disk.f_blocks * disk.f_frsize,
            free_bytes: disk.f_bavail * disk.f_frsize,
        })
    }

    pub fn budget(&self, budget: DiskBudget) -> Option<u64> {
        match budget {
            DiskBudget::Unlimited => None,
            // Some file systems report no size.
            DiskBudget::Quarter => Some(self.bytes / 4).filter(|bytes| *bytes > 0),
            DiskBudget::Bytes(bytes) => Some(bytes),
        }
    }

    /// When the disk is nearly full although the caches have given way, no compute may keep more than a twentieth.
    pub fn limit(&self, budget: DiskBudget) -> Option<u64> {
        let share = (self.free_bytes < self.bytes / 100).then_some(self.bytes / 20);
        self.budget(budget).into_iter().chain(share).min()
    }
}

#[derive(Default)]
pub struct Usage {
    pub unlogged_bytes: u64,
    /// The sizes of temporary files and tables, and of all files that are no relation, by their inodes.
    pub others: BTreeMap<u64, u64>,
}

/// Returns the path of the first file of a permanent or unlogged relation's main fork.
fn relation(entry: &DirEntry) -> Option<PathBuf> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (directory, name) = (entry.path().parent()?, entry.file_name().to_str()?);
    let (folder, stem) = (directory.file_name()?.to_str()?, name.split(['_', '.']).next()?);
    (is_number(stem) && (is_number(folder) || folder == "global")).then(|| directory.join(stem))
}

impl Usage {
    /// Leaves out tablespaces outside of the home. Blocks.
    pub fn measure(home: &Path) -> Usage {
        let is_counted = |entry: &DirEntry| {
            entry.depth() > 2 || !UNCOUNTED.iter().any(|path| entry.path() == home.join(path))
        };
        let entries = WalkDir::new(home).into_iter().filter_entry(is_counted).flatten();
        let files = Vec::from_iter(entries.filter(|entry| entry.file_type().is_file()));
        let is_init = |entry: &&DirEntry| entry.file_name().as_encoded_bytes().ends_with(b"_init");
        let unlogged = BTreeSet::from_iter(files.iter().filter(is_init).filter_map(relation));
        let mut usage = Usage::default();
        for entry in &files {
            let relation = relation(entry);
            if relation.as_ref().is_none_or(|it| unlogged.contains(it))
                && let Ok(file) = entry.metadata()
            {
                match relation {
                    Some(_) => usage.unlogged_bytes += file.blocks() * 512,
                    None => drop(usage.others.insert(file.ino(), file.blocks() * 512)),
                }
            }
        }
        usage
    }

    pub fn bytes(&self) -> u64 {
        self.unlogged_bytes + self.others.values().sum::<u64>()
    }

    /// Returns the size of those of the other files that a process has open.
    pub fn held_by(&self, pid: u32) -> u64 {
        let Ok(home) = std::fs::metadata(".") else {
            return 0;
        };
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten()
            .flatten();
        let files = descriptors.flat_map(|entry| std::fs::metadata(entry.path()));
        let inodes = BTreeSet::from_iter(files.filter(|it| it.dev() == home.dev()).map(|it| it.ino()));
        inodes.iter().filter_map(|inode| self.others.get(inode)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_and_the_log_do_not_count() {
        let home = tempfile::tempdir().unwrap();
        let (unlogged, others) = (
            [
                "base/5/17",
                "base/5/17.1",
                "base/5/17_init",
                "pg_tblspc/9/PG_15_1/5/17",
                "pg_tblspc/9/PG_15_1/5/17_init",
            ],
            [
                "base/5/t3_18",
                "base/pgsql_tmp/pgsql_tmp7.0.fileset/1.0",
                "pg_replslot/s/xid-1.spill",
                "copy.csv",
            ],
        );
        for name in [
            &unlogged[..],
            &others,
            &["base/5/170", "base/6/17", "global/1262_vm", "pg_wal/01"],
        ]
        .concat()
        {
            let path = home.path().join("data").join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, [1; 1 << 16]).unwrap();
        }
        let usage = Usage::measure(home.path());
        assert_eq!(
            (usage.unlogged_bytes >> 16, usage.others.len()),
            (5, others.len())
        );
    }

    #[test]
    fn a_nearly_full_disk_limits_every_compute() {
        let limit = |free_bytes, budget| {
            Disk {
                bytes: 1000,
                free_bytes,
            }
            .limit(budget)
        };
        assert_eq!(limit(10, DiskBudget::Unlimited), None);
        assert_eq!(limit(10, DiskBudget::Quarter), Some(250));
        assert_eq!(limit(9, DiskBudget::Unlimited), Some(50));
        assert_eq!(limit(9, DiskBudget::Bytes(7)), Some(7));
    }
}
