//! Finds and drops the relations and databases of transactions that died with their server.
//!
//! An attach creates a file for every fork in the volume, so the local directories list them all. A file is an orphan if the
//! catalogs do not name it after every transaction that could have created it has ended or is prepared. Nothing can name it again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use pgdata::{DEFAULT_TABLESPACE, GLOBAL_TABLESPACE, parse_number, parse_relation_file_name};
use types::{DatabaseKey, RelFileNode};

use super::presence_file;
use crate::pg::server;
use crate::pg::storage::owners;

/// Files whose numbers the OID counter reaches within this many steps are left alone. Such a file may have been dropped just now,
/// and a new relation could get its number before the caller commits. This concerns only clusters whose counter has wrapped around.
const REUSABLE_OIDS: u32 = 1 << 24;

/// Returns the orphans among the relations of this database and the shared ones, with their sizes in bytes. Empty ones look like the
/// files that dropped relations leave until the next checkpoint, and are included only `with_empty`.
pub fn relations(with_empty: bool) -> io::Result<BTreeMap<RelFileNode, u64>> {
    let first_oid = owners::next_oid();
    let mut directories = database_directories()?;
    directories.retain(|key, _| key.db == owners::current_database().db);
    directories.insert(
        DatabaseKey {
            spc: GLOBAL_TABLESPACE,
            db: 0,
        },
        server::data_directory().join("global"),
    );
    let list_files = || {
        let mut files = BTreeMap::new();
        for (&DatabaseKey { spc, db }, directory) in &directories {
            files.extend(
                sizes(directory)?
                    .into_iter()
                    .map(|(rel, bytes)| (RelFileNode { spc, db, rel }, bytes)),
            );
        }
        files.retain(|_, bytes| with_empty || *bytes > 0);
        io::Result::Ok(files)
    };
    let mut suspects = list_files()?;
    let owned = owners::owned_relations();
    suspects.retain(|file, _| !owned.contains(file));
    if suspects.is_empty() {
        return Ok(suspects);
    }
    // A file is created before its row, and a new relation map is private until the commit.
    owners::wait_for_writers();
    let owned = owners::owned_relations();
    let reusable = owners::next_oid()
        .wrapping_sub(first_oid)
        .saturating_add(REUSABLE_OIDS);
    // Those transactions may have dropped some of the files themselves.
    let mut files = list_files()?;
    files.retain(|file, _| {
        suspects.contains_key(file) && !owned.contains(file) && file.rel.wrapping_sub(first_oid) > reusable
    });
    Ok(files)
}

/// Returns the directories of databases that do not exist, with their sizes in bytes.
pub fn databases() -> io::Result<BTreeMap<DatabaseKey, u64>> {
    let with_size = |(key, directory): (_, PathBuf)| Ok((key, sizes(&directory)?.values().sum()));
    unowned_directories()?.into_iter().map(with_size).collect()
}

/// Drops those directories, whether or not the transaction commits, and returns them.
pub fn drop_databases() -> io::Result<BTreeMap<DatabaseKey, u64>> {
    if unowned_directories()?.is_empty() {
        return Ok(BTreeMap::new());
    }
    owners::lock_databases();
    let dropped = databases()?;
    for (key, directory) in unowned_directories()? {
        owners::log_database_drop(key);
        presence_file::table().remove_database(key.db, Some(key.spc));
        fs::remove_dir_all(directory)?;
    }
    Ok(dropped)
}

/// A database's row is inserted before its directories are created (`createdb`, dbcommands.c 15.18).
fn unowned_directories() -> io::Result<BTreeMap<DatabaseKey, PathBuf>> {
    let mut directories = database_directories()?;
    let owned = owners::owned_databases();
    directories.retain(|key, directory| !owned.contains(&key.db) && directory.is_dir());
    Ok(directories)
}

fn database_directories() -> io::Result<BTreeMap<DatabaseKey, PathBuf>> {
    let root = server::data_directory();
    let version = format!("PG_{}_{}", crate::pg::MAJOR, server::catalog_version());
    let others = list(&root.join("pg_tblspc"), parse_number)?
        .into_iter()
        .map(|(spc, path)| (spc, path.join(&version)));
    let mut directories = BTreeMap::new();
    for (spc, tablespace) in others.chain([(DEFAULT_TABLESPACE, root.join("base"))]) {
        directories.extend(
            list(&tablespace, parse_number)?
                .into_iter()
                .map(|(db, path)| (DatabaseKey { spc, db }, path)),
        );
    }
    Ok(directories)
}

/// Returns the bytes of all forks of each relation in a directory.
fn sizes(directory: &Path) -> io::Result<BTreeMap<u32, u64>> {
    let mut sizes = BTreeMap::new();
    for (name, path) in list(directory, parse_relation_file_name)? {
        if let Some(file) = unless_removed(path.metadata())? {
            *sizes.entry(name.rel).or_default() += file.len();
        }
    }
    Ok(sizes)
}

/// Returns the entries of a directory whose names can be parsed.
fn list<T>(directory: &Path, parse: fn(&str) -> Option<T>) -> io::Result<Vec<(T, PathBuf)>> {
    let mut entries = Vec::new();
    for entry in unless_removed(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        entries.extend(
            entry
                .file_name()
                .to_str()
                .and_then(parse)
                .map(|name| (name, entry.path())),
        );
    }
    Ok(entries)
}

fn unless_removed<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
