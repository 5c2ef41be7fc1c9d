//! Files that are replaced as a whole, and the identity of directories.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::PgdataError;

/// Writes `content` beside `path`, syncs it, renames it to `path` and syncs the directory, so that the file survives a
/// crash of the machine. It has mode 0600 and the directory's owner.
///
/// # Errors
/// If the file cannot be written.
pub fn write_durably(path: &Path, content: &[u8]) -> Result<(), PgdataError> {
    replace(path, content, File::sync_all)?;
    sync_directory(path.parent().unwrap_or(Path::new(".")))
}

/// Like [`write_durably`], but after a crash of the machine the file may be the old one, the new one or damaged.
///
/// # Errors
/// If the file cannot be written.
pub fn write_atomically(path: &Path, content: &[u8]) -> Result<(), PgdataError> {
    replace(path, content, |_| Ok(()))
}

pub(super) fn replace(
    path: &Path,
    content: &[u8],
    sync: impl FnOnce(&File) -> std::io::Result<()>,
) -> Result<(), PgdataError> {
    let directory = path.parent().unwrap_or(Path::new("."));
    let mut partial = path.as_os_str().to_owned();
    partial.push(".partial");
    let partial = Path::new(&partial);
    let owner = fs::metadata(directory).map_err(PgdataError::io(directory))?;
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(partial)
        .map_err(PgdataError::io(partial))?;
    file.write_all(content)
        .and_then(|()| give_to(&file, &owner))
        .and_then(|()| sync(&file))
        .map_err(PgdataError::io(partial))?;
    fs::rename(partial, path).map_err(PgdataError::io(path))
}

/// Gives the file to the directory's owner. Root may write it for a server that runs as that owner.
fn give_to(file: &File, owner: &fs::Metadata) -> std::io::Result<()> {
    let ours = file.metadata()?;
    if (ours.uid(), ours.gid()) == (owner.uid(), owner.gid()) || ours.uid() != 0 {
        return Ok(());
    }
    fchown(file, Some(owner.uid()), Some(owner.gid()))
}

/// Removes a file durably. A file that does not exist is not an error.
pub(super) fn remove_durably(path: &Path) -> Result<(), PgdataError> {
    match fs::remove_file(path) {
        Ok(()) => sync_directory(path.parent().unwrap_or(Path::new("."))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(PgdataError::io(path)(error)),
    }
}

/// Returns what distinguishes a directory from all others, even from its copies. A directory that is created later may
/// get the same inode, but not the same birth time, where the file system records one.
///
/// # Errors
/// If the directory's metadata cannot be read.
pub fn identity_of(directory: &Path) -> std::io::Result<String> {
    let metadata = fs::metadata(directory)?;
    let birth = metadata.created().ok();
    let birth = birth.and_then(|birth| birth.duration_since(UNIX_EPOCH).ok());
    let birth = birth.map_or(0, |birth| birth.as_nanos());
    Ok(format!("{}-{birth}", metadata.ino()))
}

pub(super) fn sync_directory(directory: &Path) -> Result<(), PgdataError> {
    File::open(directory)
        .and_then(|handle| handle.sync_all())
        .map_err(PgdataError::io(directory))
}

pub(super) fn to_json<T: Serialize>(path: &Path, value: &T) -> Result<Vec<u8>, PgdataError> {
    let mut text = serde_json::to_vec_pretty(value).map_err(|source| PgdataError::Damaged {
        path: path.to_owned(),
        source,
    })?;
    text.push(b'\n');
    Ok(text)
}

/// Loads a file. `None` if it does not exist.
pub(super) fn load_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, PgdataError> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(PgdataError::io(path)(error)),
    };
    serde_json::from_slice(&text)
        .map(Some)
        .map_err(|source| PgdataError::Damaged {
            path: path.to_owned(),
            source,
        })
}
