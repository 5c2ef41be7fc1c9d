//! Removes from PGDATA everything that the volume will put there again, and what a crash leaves behind.
//!
//! Configuration files stay, and so do unknown files. Everything that is removed is a cache, because the volume holds
//! it.
//!
//! Removing files takes a file system about as long as creating them, and longer if they are full. After many files
//! were removed, ext4 without a journal also creates files slowly for a minute, because it skips the removed inodes one
//! by one (`recently_deleted`, fs/ext4/ialloc.c). So the directories of databases and WAL segments can be set aside, to
//! be removed while the server runs.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use types::{SlruKind, VolumeId};
use uuid::Uuid;

use super::private_tablespace;
use super::slru_placeholders::is_placeholder;
use crate::OWN_DIRECTORY;
use crate::compute::{UnloggedFiles, is_marked};
use crate::failure::{Failure, Result};
use crate::layout::{DIRECTORIES, Layout, parse_number};
use crate::parallel;
use crate::slots::{MAPPINGS_DIRECTORY, SLOTS_DIRECTORY, SNAPSHOTS_DIRECTORY};

/// What to keep from the last run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    Nothing,
    /// The files of relations, as a crash left them: see the extension's cache. The builder removes those that the volume
    /// does not have.
    Pages,
    /// The statistics, which are valid only after a clean stop.
    Statistics,
    /// Everything but the WAL and the replication slots. The files are good: see the extension's warm start.
    Everything,
    /// Like [`Keep::Everything`], after the cluster has just been imported.
    ImportedFiles,
    /// The statistics, and the unlogged relations that a clean stop has synced. The builder removes the other relations' files.
    UnloggedTables,
}

impl Keep {
    /// Whether the files of relations and transaction state stay.
    pub fn keeps_files(self) -> bool {
        matches!(self, Keep::Everything | Keep::ImportedFiles)
    }
}

/// What to do with the files of databases and the WAL segments that are not kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OldFiles {
    /// Remove them before [`clear`] returns.
    Remove,
    /// Set them aside. They take up disk space until [`remove_set_aside`]. The files of tablespaces outside the data
    /// directory are removed instead.
    SetAside,
}

/// The directory in [`OWN_DIRECTORY`] for files that were set aside, with a subdirectory for each time.
const SET_ASIDE: &str = "set_aside";

/// Directories to empty unless all files are kept.
const ALWAYS_EMPTIED: [&str; 6] = [
    "pg_serial",
    "pg_snapshots",
    "pg_stat_tmp",
    "pg_subtrans",
    "pg_twophase",
    "pg_wal/archive_status",
];

/// The most files of an SLRU to remove one by one. With more, it is quicker to set the directory aside and to create its
/// placeholders again.
const FEW_SLRU_FILES: usize = 200;

/// Empties PGDATA for the volume's content. Outside PGDATA, only files that are marked as a cache of the volume are
/// removed.
pub fn clear(layout: &Layout, keep: Keep, old_files: OldFiles, volume: VolumeId) -> Result<()> {
    make_directories(layout)?;
    for directory in [SLOTS_DIRECTORY, SNAPSHOTS_DIRECTORY, MAPPINGS_DIRECTORY] {
        empty_directory(&layout.join(directory), &[])?;
    }
    if keep.keeps_files() {
        return empty_wal(layout);
    }
    if keep != Keep::UnloggedTables {
        UnloggedFiles::forget(layout)?;
    }
    let keeps_relations = matches!(keep, Keep::Pages | Keep::UnloggedTables);
    if old_files == OldFiles::SetAside {
        set_aside_old_files(layout, keeps_relations)?;
    }
    if !keeps_relations {
        empty_databases(&layout.join("base"))?;
        empty_directory(&layout.join("global"), &["pg_control"])?;
        clear_tablespaces(layout, volume)?;
        remove_tree(&layout.join(OWN_DIRECTORY).join(private_tablespace::DIRECTORY))?;
    }
    for kind in SlruKind::ALL {
        clear_slru(layout, kind, old_files)?;
    }
    for directory in ALWAYS_EMPTIED {
        empty_directory(&layout.join(directory), &[])?;
    }
    empty_wal(layout)?;
    if !matches!(keep, Keep::Statistics | Keep::UnloggedTables) {
        empty_directory(&layout.join("pg_stat"), &[])?;
    }
    remove_file(&layout.join("pg_logical/replorigin_checkpoint"))
}

/// Removes the files of an SLRU, which may have statuses from log that was cut. Placeholders may stay.
fn clear_slru(layout: &Layout, kind: SlruKind, old_files: OldFiles) -> Result<()> {
    let directory = layout.join(kind.directory());
    let mut files = read_directory(&directory)?;
    files.retain(|entry| !is_placeholder(entry));
    if old_files == OldFiles::SetAside && files.len() > FEW_SLRU_FILES && is_directory(&directory) {
        // A mount point cannot be moved.
        let moved = fs::rename(&directory, new_place_aside(layout)?);
        if moved.is_ok() {
            return make_directories(layout);
        }
    }
    files.iter().try_for_each(|file| remove_tree(&file.path()))
}

fn set_aside_old_files(layout: &Layout, keeps_relations: bool) -> Result<()> {
    let mut entries = read_directory(&layout.join("pg_wal"))?;
    entries.retain(|entry| !is_directory(&entry.path()));
    if !keeps_relations {
        entries.extend(read_directory(&layout.join("base"))?);
        set_aside_private_tablespaces(layout)?;
    }
    set_aside(layout, &entries)
}

/// Sets aside the tablespaces that a replica has in the data directory.
pub(super) fn set_aside_private_tablespaces(layout: &Layout) -> Result<()> {
    let own = layout.join(OWN_DIRECTORY);
    if !own.join(private_tablespace::DIRECTORY).exists() {
        return Ok(());
    }
    let mut entries = read_directory(&own)?;
    entries.retain(|entry| entry.file_name() == private_tablespace::DIRECTORY);
    set_aside(layout, &entries)
}

fn new_place_aside(layout: &Layout) -> Result<PathBuf> {
    let aside = layout
        .join(OWN_DIRECTORY)
        .join(SET_ASIDE)
        .join(Uuid::new_v4().to_string());
    fs::create_dir_all(&aside).map_err(Failure::file("create directory", &aside))?;
    Ok(aside)
}

fn set_aside(layout: &Layout, entries: &[fs::DirEntry]) -> Result<()> {
    let aside = new_place_aside(layout)?;
    for entry in entries {
        match fs::rename(entry.path(), aside.join(entry.file_name())) {
            // A link led to another file system. The entry is removed there instead.
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {}
            other => other.map_err(Failure::file("set aside", &entry.path()))?,
        }
    }
    Ok(())
}

/// Removes what was set aside in a data directory, and calls `after_file` for each file or link. This may take long, and can be
/// interrupted.
pub fn remove_set_aside(pgdata: &Path, mut after_file: impl FnMut()) -> Result<()> {
    let aside = pgdata.join(OWN_DIRECTORY).join(SET_ASIDE);
    if is_directory(&aside) {
        remove_files_below(&aside, &mut after_file)?;
    }
    remove_tree(&aside)
}

fn remove_files_below(directory: &Path, after_file: &mut impl FnMut()) -> Result<()> {
    for path in read_directory(directory)?.iter().map(fs::DirEntry::path) {
        if is_directory(&path) {
            remove_files_below(&path, after_file)?;
        } else {
            remove_file(&path)?;
            after_file();
        }
    }
    Ok(())
}

/// Returns how many bytes are available on the file system that holds a path.
pub fn available_bytes(path: &Path) -> Result<u64> {
    let disk = rustix::fs::statvfs(path).map_err(|error| Failure::file("look at", path)(error.into()))?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Removes the WAL segments and their summaries. `pg_wal` itself stays, because it may be a link.
pub fn empty_wal(layout: &Layout) -> Result<()> {
    empty_directory(&layout.join("pg_wal"), &["archive_status"])?;
    make_directories(layout)
}

/// Makes the directories that a server expects to find.
pub fn make_directories(layout: &Layout) -> Result<()> {
    for directory in DIRECTORIES.iter().chain(layout.version.directories) {
        let path = layout.join(directory);
        fs::create_dir_all(&path).map_err(Failure::file("create directory", &path))?;
    }
    Ok(())
}

/// Removes the directories of databases with everything in them, which may be hundreds of thousands of files.
fn empty_databases(path: &Path) -> Result<()> {
    let folders: Vec<PathBuf> = read_directory(path)?.iter().map(fs::DirEntry::path).collect();
    let mut entries = Vec::new();
    for folder in folders.iter().filter(|folder| is_directory(folder)) {
        entries.extend(read_directory(folder)?.iter().map(fs::DirEntry::path));
    }
    parallel::for_each(&entries, |entry| remove_tree(entry))?;
    folders.iter().try_for_each(|folder| remove_tree(folder))
}

/// Whether the path is a directory itself, not a link to one.
fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

/// Removes the links to tablespaces, but none of a writer's files there: another compute of the volume may use them.
///
/// # Errors
/// If an entry cannot be removed.
pub fn unlink_tablespaces(layout: &Layout) -> Result<()> {
    let entries = read_directory(&layout.join("pg_tblspc"))?;
    entries
        .iter()
        .try_for_each(|entry| unlink_tablespace(layout, &entry.path()))
}

/// Removes a directory or link in `pg_tblspc`, and a replica's own files outside the data directory that it leads to.
pub(super) fn unlink_tablespace(layout: &Layout, link: &Path) -> Result<()> {
    private_tablespace::remove_outer_files(layout, link);
    remove_tree(link)
}

fn clear_tablespaces(layout: &Layout, volume: VolumeId) -> Result<()> {
    for entry in read_directory(&layout.join("pg_tblspc"))? {
        match entry.file_name().to_str().and_then(parse_number) {
            Some(_) => remove_tablespace(layout, &entry.path(), volume)?,
            None => remove_tree(&entry.path())?,
        }
    }
    Ok(())
}

/// Removes a directory or link in `pg_tblspc`, and the files that it leads to if they are a cache of the volume.
pub(super) fn remove_tablespace(layout: &Layout, link: &Path, volume: VolumeId) -> Result<()> {
    let version_directory = link.join(layout.version_directory());
    let is_cache = match fs::read_link(link) {
        Ok(location) => is_marked(&location, &version_directory, volume),
        Err(_) => true, // in the data directory itself
    };
    if is_cache && is_directory(&version_directory) {
        empty_databases(&version_directory)?;
        remove_tree(&version_directory)?;
    }
    unlink_tablespace(layout, link)
}

fn empty_directory(path: &Path, except: &[&str]) -> Result<()> {
    for entry in read_directory(path)? {
        if entry
            .file_name()
            .to_str()
            .is_some_and(|name| except.contains(&name))
        {
            continue;
        }
        remove_tree(&entry.path())?;
    }
    Ok(())
}

pub fn read_directory(path: &Path) -> Result<Vec<fs::DirEntry>> {
    let entries = fs::read_dir(path).map_err(Failure::file("read directory", path))?;
    entries
        .collect::<std::io::Result<Vec<_>>>()
        .map_err(Failure::file("read directory", path))
}

/// Removes a file, a link (but not its target) or a directory with everything in it.
pub fn remove_tree(path: &Path) -> Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            fs::remove_dir_all(path).map_err(Failure::file("remove directory", path))
        }
        Ok(_) => remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Failure::file("look at", path)(error)),
    }
}

fn remove_file(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Failure::file("remove", path)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mark_tablespace;

    #[test]
    fn clearing_leaves_configuration_and_pg_control() {
        let pgdata = tempfile::tempdir().unwrap();
        let layout = Layout::of_tests(pgdata.path());
        make_directories(&layout).unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(elsewhere.path(), layout.join("pg_tblspc/16500")).unwrap();
        fs::create_dir_all(elsewhere.path().join("PG_15_202209061/5")).unwrap();
        let gone = [
            "base/5/1259",
            "global/1262",
            "pg_wal/000000010000000000000001",
            "pg_replslot/a/state",
            "pg_stat/x",
        ];
        let stays = ["postgresql.conf", "global/pg_control", "pg_ident.conf"];
        for file in gone.iter().chain(&stays) {
            fs::create_dir_all(layout.join(file).parent().unwrap()).unwrap();
            fs::write(layout.join(file), "x").unwrap();
        }
        for number in 0..500 {
            fs::write(layout.join(format!("base/5/{}", 16384 + number)), "x").unwrap();
            fs::write(elsewhere.path().join(format!("PG_15_202209061/5/{number}")), "x").unwrap();
        }
        let volume = VolumeId::random();
        let version_directory = elsewhere.path().join("PG_15_202209061");
        mark_tablespace(pgdata.path(), elsewhere.path(), &version_directory, volume).unwrap();
        clear(&layout, Keep::Nothing, OldFiles::Remove, volume).unwrap();
        for file in gone {
            assert!(!layout.join(file).exists(), "{file}");
        }
        assert!(layout.join("base").read_dir().unwrap().next().is_none());
        for file in stays {
            assert!(layout.join(file).exists(), "{file}");
        }
        assert!(layout.join("pg_wal/archive_status").is_dir());
        assert!(!layout.join("pg_tblspc/16500").is_symlink());
        assert!(!version_directory.exists());
    }

    #[test]
    fn what_was_set_aside_is_out_of_the_way_until_it_is_removed() {
        let pgdata = tempfile::tempdir().unwrap();
        let layout = Layout::of_tests(pgdata.path());
        let aside = pgdata.path().join("pg_quorum/set_aside");
        for content in ["of the first run", "of the second run"] {
            make_directories(&layout).unwrap();
            fs::create_dir(layout.join("base/5")).unwrap();
            fs::write(layout.join("base/5/1259"), content).unwrap();
            fs::write(layout.join("pg_wal/000000010000000000000001"), content).unwrap();
            clear(&layout, Keep::Nothing, OldFiles::SetAside, VolumeId::random()).unwrap();
            assert!(layout.join("base").read_dir().unwrap().next().is_none());
        }
        let kept = aside.read_dir().unwrap().map(|run| run.unwrap().path());
        let is_whole =
            |run: &PathBuf| run.join("5/1259").exists() && run.join("000000010000000000000001").exists();
        assert_eq!(kept.filter(is_whole).count(), 2);
        remove_set_aside(pgdata.path(), || ()).unwrap();
        remove_set_aside(pgdata.path(), || ()).unwrap();
        assert!(!aside.exists());
    }

    #[test]
    fn what_was_set_aside_is_removed_file_by_file_and_no_link_is_followed() {
        let pgdata = tempfile::tempdir().unwrap();
        let aside = pgdata.path().join(OWN_DIRECTORY).join(SET_ASIDE);
        let (database, outside) = (aside.join("first/5"), pgdata.path().join("outside"));
        for directory in [&database, &outside] {
            fs::create_dir_all(directory).unwrap();
            fs::write(directory.join("16384"), "").unwrap();
        }
        std::os::unix::fs::symlink(&outside, database.join("link")).unwrap();
        let mut left = Vec::new();
        remove_set_aside(pgdata.path(), || {
            left.push(read_directory(&database).unwrap().len())
        })
        .unwrap();
        assert_eq!(left, [1, 0]);
        assert!(!aside.exists() && outside.join("16384").exists());
    }
}
