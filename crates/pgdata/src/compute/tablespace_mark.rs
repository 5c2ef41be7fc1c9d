//! Marks in a tablespace's location, which is outside the data directory, that tell whose files are there.
//!
//! ```text
//! PGDATA/pg_tblspc/16500 ──► /ssd/ts/.pg_quorum-VOLUME       names the directory beside it by inode and birth time
//!                            /ssd/ts/.pg_quorum-VOLUME.user  names PGDATA
//!                            /ssd/ts/PG_15_202209061/        a cache of the volume
//! ```
//!
//! A link alone says little. Another compute may have dropped the tablespace since, and another cluster may now use the
//! location, with a directory of the same name. Only the directory that the mark names is ever emptied.

use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use types::VolumeId;

use crate::durable_file::identity_of;
use crate::failure::{Failure, Result};

/// The suffix of the mark that names the data directory.
const USER: &str = "user";

/// Marks the files in `version_directory`, a subdirectory of the location, as a cache of this volume that the compute
/// in `pgdata` uses.
pub fn mark_tablespace(
    pgdata: &Path,
    location: &Path,
    version_directory: &Path,
    volume: VolumeId,
) -> Result<()> {
    let identity = identity_of(version_directory).map_err(Failure::file("look at", version_directory))?;
    let mark = mark(location, volume);
    fs::write(&mark, identity).map_err(Failure::file("write", &mark))?;
    let user = mark.with_extension(USER);
    fs::write(&user, pgdata.as_os_str().as_bytes()).map_err(Failure::file("write", &user))
}

/// Removes the link to tablespace `spc` from the compute that has used the location last. That is a former writer on the same
/// machine. It may still be running, and must not reach the files that its successor creates there.
pub fn unlink_former_user(location: &Path, spc: u32, volume: VolumeId) -> Result<()> {
    let Ok(pgdata) = fs::read(mark(location, volume).with_extension(USER)) else {
        return Ok(());
    };
    let link = Path::new(OsStr::from_bytes(&pgdata)).join(format!("pg_tblspc/{spc}"));
    if !fs::read_link(&link).is_ok_and(|target| target == location) {
        return Ok(());
    }
    match fs::remove_file(&link) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Failure::file("remove", &link)(error)),
        _ => Ok(()),
    }
}

/// Whether the files in `version_directory` are marked as a cache of this volume, as far as this machine can tell.
pub fn is_marked(location: &Path, version_directory: &Path, volume: VolumeId) -> bool {
    let named = fs::read_to_string(mark(location, volume)).ok();
    named.is_some() && named == identity_of(version_directory).ok()
}

fn mark(location: &Path, volume: VolumeId) -> PathBuf {
    location.join(format!(".pg_quorum-{volume}"))
}
