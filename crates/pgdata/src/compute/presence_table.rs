//! The place of the table of a directory's cached pages. It is in memory, and outlives the server.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::identity_of;

pub const PRESENCE_TABLE_DIRECTORY: &str = "/dev/shm";
pub const PRESENCE_TABLE_PREFIX: &str = "pg_quorum.";

/// Returns the path of a data directory's table, which need not exist. A copy of the directory, or a new directory in its place, has
/// a different one. Removing the file of a stopped server empties its cache.
///
/// # Errors
/// If the directory's metadata cannot be read.
pub fn presence_table_path(pgdata: &Path) -> io::Result<PathBuf> {
    let device = std::fs::metadata(pgdata)?.dev();
    let name = format!("{PRESENCE_TABLE_PREFIX}{device:x}-{}", identity_of(pgdata)?);
    Ok(Path::new(PRESENCE_TABLE_DIRECTORY).join(name))
}
