//! The mounted file systems that hold a data directory's files.
//!
//! What was written but never synced is only in memory, and lives as long as its file system stays mounted. If a file
//! system fails, is repaired and is mounted again, it has only what had reached its disk, even though the machine kept
//! running. So each mount gets a name that no later mount of the same boot has:
//!
//! - ext4, XFS and F2FS have a directory in sysfs from the mount to the last unmount. Its inode number is not used
//!   again (`__kernfs_new_node`, fs/kernfs/dir.c). Bind mounts and mount namespaces show the same directory.
//! - Other file systems use the mount's unique number, which the kernel provides since 6.8. On older kernels they have
//!   no name.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use serde::{Deserialize, Serialize};

use crate::layout::{DIRECTORIES, Layout, parse_number};

/// `STATX_MNT_ID_UNIQUE` (`linux/stat.h`, 6.8).
const UNIQUE_MOUNT_ID: StatxFlags = StatxFlags::from_bits_retain(0x4000);
/// File systems that have a directory in sysfs, by their names there.
const IN_SYSFS: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// Which mount holds each directory of PGDATA, and each tablespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileSystems {
    /// By place. `None` for a mount without a name.
    mounts: BTreeMap<String, Option<String>>,
}

impl FileSystems {
    /// Returns the file systems as they are mounted now.
    ///
    /// # Errors
    /// If a directory's metadata cannot be read.
    pub fn of(layout: &Layout) -> io::Result<FileSystems> {
        let mut places: Vec<String> = DIRECTORIES.iter().map(ToString::to_string).collect();
        places.extend(tablespaces(layout)?);
        let mut mounts = BTreeMap::new();
        let mut numbers = BTreeMap::new();
        for place in places {
            match mount(&layout.join(&place), &mut numbers) {
                Ok(mount) => {
                    mounts.insert(place, mount);
                }
                // A tablespace that is being dropped, or a directory that the next start creates.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(FileSystems { mounts })
    }

    /// Whether each place also exists in `earlier` and has certainly stayed mounted since.
    pub fn are_those_of(&self, earlier: &FileSystems) -> bool {
        let mut places = self.mounts.iter();
        places.all(|(place, mount)| mount.is_some() && earlier.mounts.get(place) == Some(mount))
    }

    /// Whether no place that exists in both is known to have been mounted again.
    pub fn agree_with(&self, earlier: &FileSystems) -> bool {
        let mut places = self.mounts.iter();
        places.all(|(place, mount)| earlier.mounts.get(place).is_none_or(|before| before == mount))
    }

    /// Opens a directory on each file system, to sync it.
    ///
    /// # Errors
    /// If a directory cannot be opened.
    pub fn open(&self, layout: &Layout) -> io::Result<Vec<File>> {
        let mut seen = BTreeSet::new();
        let mut places = self.mounts.iter();
        places.try_fold(Vec::new(), |mut files, (place, mount)| {
            if mount.is_none() || seen.insert(mount) {
                match File::open(layout.join(place)) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    other => files.push(other?),
                }
            }
            Ok(files)
        })
    }
}

fn tablespaces(layout: &Layout) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(layout.join("pg_tblspc")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut places = Vec::new();
    for entry in entries {
        if let Some(name) = entry?.file_name().to_str()
            && parse_number(name).is_some()
        {
            places.push(format!("pg_tblspc/{name}"));
        }
    }
    Ok(places)
}

/// Returns the name of the mount that a directory is on. `numbers` remembers what sysfs has said about each device.
fn mount(directory: &Path, numbers: &mut BTreeMap<String, Option<u64>>) -> io::Result<Option<String>> {
    let found = statx(CWD, directory, AtFlags::empty(), UNIQUE_MOUNT_ID)?;
    let device = format!("{}:{}", found.stx_dev_major, found.stx_dev_minor);
    let number = numbers
        .entry(device.clone())
        .or_insert_with(|| number_in_sysfs(&device));
    let in_sysfs = number.map(|number| format!("{device} file system {number}"));
    let has_number = found.stx_mask & UNIQUE_MOUNT_ID.bits() != 0;
    Ok(in_sysfs.or_else(|| has_number.then(|| format!("{device} mount {}", found.stx_mnt_id))))
}

fn number_in_sysfs(device: &str) -> Option<u64> {
    let block_device = fs::read_link(format!("/sys/dev/block/{device}")).ok()?;
    let name = block_device.file_name()?;
    let mut folders = IN_SYSFS
        .iter()
        .map(|kind| PathBuf::from("/sys/fs").join(kind).join(name));
    folders.find_map(|folder| fs::metadata(folder).ok().map(|metadata| metadata.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::make_directories;

    #[test]
    fn a_mount_that_has_changed_or_come_is_told_from_one_that_has_stayed() {
        let pgdata = tempfile::tempdir().unwrap();
        let layout = Layout::of_tests(pgdata.path());
        make_directories(&layout).unwrap();
        let before = FileSystems::of(&layout).unwrap();
        assert!(!before.open(&layout).unwrap().is_empty());
        assert!(FileSystems::of(&layout).unwrap().are_those_of(&before));

        // /proc is never the file system of a temporary directory.
        std::os::unix::fs::symlink("/proc", layout.join("pg_tblspc/16500")).unwrap();
        let with_tablespace = FileSystems::of(&layout).unwrap();
        assert!(!with_tablespace.are_those_of(&before), "nobody knows since when");
        assert!(with_tablespace.agree_with(&before));
        assert!(before.are_those_of(&with_tablespace), "it was dropped");

        fs::remove_file(layout.join("pg_tblspc/16500")).unwrap();
        std::os::unix::fs::symlink("/sys", layout.join("pg_tblspc/16500")).unwrap();
        let mounted_anew = FileSystems::of(&layout).unwrap();
        assert!(!mounted_anew.agree_with(&with_tablespace));
        assert!(!mounted_anew.are_those_of(&with_tablespace));
    }
}
