//! Makes a second fjall store out of hard links. This is the only code that knows the engine's directory (fjall 3.1.13).
//!
//! ```text
//! version                         copied
//! lock, 0.jnl                     created empty
//! keyspaces/<n>/current           copied: it begins with the number of the manifest
//!              /v<number>         linked: the manifest, which lists the tables and the value files
//!              /tables/, blobs/   linked: these files never change once a manifest lists them
//! ```

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use fjall::{AbstractTree, Keyspace};

use super::fjall_store::empty_journal;

/// The keyspace in which the engine lists the others. It does not change after the store was created.
const CATALOG: &str = "keyspaces/0";
/// How often to read a keyspace's manifest again because a compaction has just replaced it.
const ATTEMPTS: usize = 100;

/// Links the store in `from` into the new directory `to`. The keyspaces must be flushed and get no commits. The caller
/// must hold a view, which keeps the engine from removing manifests. Compactions may run.
pub(super) fn link_store(from: &Path, keyspaces: &[&Keyspace], to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    link_catalog(&from.join(CATALOG), &to.join(CATALOG))?;
    for keyspace in keyspaces {
        let number = keyspace.path().file_name().unwrap_or_default();
        link_keyspace(keyspace, &to.join("keyspaces").join(number))?;
    }
    sync(&to.join("keyspaces"))?;
    write(&to.join("version"), &fs::read(from.join("version"))?)?;
    write(&to.join("lock"), &[])?;
    empty_journal(to)
}

/// Whether the file with this path in a store is never written again once it is complete.
pub(crate) fn is_immutable(path: &Path) -> bool {
    path.parent()
        .is_some_and(|folder| folder.ends_with("tables") || folder.ends_with("blobs"))
}

fn link_catalog(from: &Path, to: &Path) -> io::Result<()> {
    let tables = fs::read_dir(from.join("tables"))?.map(|entry| Ok(entry?.path()));
    link_all(tables.collect::<io::Result<Vec<_>>>()?, &to.join("tables"))?;
    link_manifest(from, &fs::read(from.join("current"))?, to)
}

/// Links only what the manifest lists. The directory also has files that are obsolete or still being written.
fn link_keyspace(keyspace: &Keyspace, to: &Path) -> io::Result<()> {
    let from = keyspace.path();
    for _ in 0..ATTEMPTS {
        // The listed files stay as long as this value lives.
        let manifest = keyspace.tree.current_version();
        let current = fs::read(from.join("current"))?;
        if manifest_number(&current)? != manifest.id() {
            continue;
        }
        let tables = manifest
            .iter_tables()
            .map(|table| from.join(format!("tables/{}", table.id())));
        link_all(tables, &to.join("tables"))?;
        if keyspace.is_kv_separated() {
            let values = manifest.blob_files.iter().map(|file| file.path().to_owned());
            link_all(values, &to.join("blobs"))?;
        }
        return link_manifest(from, &current, to);
    }
    Err(io::Error::other("the manifest on disk is not the one in use"))
}

fn link_manifest(from: &Path, current: &[u8], to: &Path) -> io::Result<()> {
    write(&to.join("current"), current)?;
    link_all([from.join(format!("v{}", manifest_number(current)?))], to)
}

fn manifest_number(current: &[u8]) -> io::Result<u64> {
    let number = current.first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(u64::from_le_bytes(*number))
}

fn link_all(files: impl IntoIterator<Item = PathBuf>, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for file in files {
        fs::hard_link(&file, to.join(file.file_name().unwrap_or_default()))?;
    }
    sync(to)
}

fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = fs::File::create_new(path)?;
    file.write_all(content)?;
    file.sync_all()
}

fn sync(directory: &Path) -> io::Result<()> {
    fs::File::open(directory)?.sync_all()
}
