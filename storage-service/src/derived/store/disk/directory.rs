//! A store's directory: its format, its lock, and its creation.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use super::{FjallSettings, FjallStore, error_of, format_3};
use crate::derived::store::StoreError;
use crate::disk::{Disk, RealDisk};

pub const BLOBS: &str = "blobs";
pub const PAGES: &str = "pages";
pub const META: &str = "meta";
pub const LOCK: &str = "lock";
/// The file that names a tree's manifest.
pub const CURRENT: &str = "current";
const VERSION: &str = "version";
/// The formats continue those of fjall, so that release 0.2.0 recognizes a later one.
const MAGIC: &[u8] = b"FJL";
const FORMAT: u8 = 4;
/// How long to wait for the last views of a store that was closed.
const LOCK_TIMEOUT: Duration = Duration::from_millis(300);

/// Makes sure that the directory has a whole store of the present format.
pub fn prepare(directory: &Path, settings: &FjallSettings) -> Result<(), StoreError> {
    let damaged = |what: &str| StoreError::Damaged(format!("{} {what}", directory.display()));
    match format(directory).map_err(error_of(directory))? {
        Some(FORMAT) => {}
        Some(format_3::FORMAT) => format_3::convert(directory, settings)?,
        Some(other) => return Err(damaged(&format!("has the unknown format {other}"))),
        None => {
            fs::create_dir_all(directory).map_err(error_of(directory))?;
            if fs::read_dir(directory)
                .map_err(error_of(directory))?
                .next()
                .is_some()
            {
                return Err(damaged("has no format, and is not empty"));
            }
            drop(FjallStore::open_parts(directory, settings, None)?);
            mark_complete(directory).map_err(error_of(directory))?;
        }
    }
    // An empty tree would take the place of a missing one, and all pages would read as zeros.
    for path in [PAGES, META].map(|tree| directory.join(tree).join(CURRENT)) {
        path.metadata().map_err(error_of(&path))?;
    }
    format_3::remove_files(directory).map_err(error_of(directory))
}

/// Returns `None` if there is no file with the format.
fn format(directory: &Path) -> io::Result<Option<u8>> {
    let Some(marker) = RealDisk.read(&directory.join(VERSION))? else {
        return Ok(None);
    };
    match marker.strip_prefix(MAGIC).and_then(<[u8]>::first) {
        Some(format) => Ok(Some(*format)),
        None => Err(io::Error::new(io::ErrorKind::InvalidData, "not a page store")),
    }
}

/// Durably declares the files of the directory to be a store.
pub fn mark_complete(directory: &Path) -> io::Result<()> {
    sync(directory)?;
    RealDisk.replace(&directory.join(VERSION), &[MAGIC, &[FORMAT]].concat())
}

pub fn lock(directory: &Path) -> Result<File, StoreError> {
    let path = directory.join(LOCK);
    let file = File::options().create(true).append(true).open(&path);
    let (file, began) = (file.map_err(error_of(&path))?, Instant::now());
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if began.elapsed() < LOCK_TIMEOUT => {
                std::thread::sleep(LOCK_TIMEOUT / 30);
            }
            Err(error) => return Err(StoreError::Failed(format!("{}: {error}", path.display()))),
        }
    }
}

pub fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

pub(crate) fn is_store(directory: &Path) -> bool {
    directory.join(VERSION).exists()
}

pub(crate) fn has_format_3(directory: &Path) -> bool {
    format(directory).is_ok_and(|found| found == Some(format_3::FORMAT))
}

/// Returns the format of the store in `directory`, if a later release has written it.
pub(crate) fn newer_store_format(directory: &Path) -> Option<u32> {
    format(directory)
        .ok()?
        .filter(|found| *found > FORMAT)
        .map(u32::from)
}

/// Whether the file with this path in a snapshot is never written again.
pub(crate) fn is_immutable(path: &Path) -> bool {
    path.parent()
        .is_some_and(|folder| folder.ends_with("tables") || folder.ends_with(BLOBS))
}
