//! A replica's tablespaces. They are private to it, because another compute may use the recorded locations on the same machine.
//!
//! ```text
//! PGDATA/pg_tblspc/16500 ──► ../pg_quorum/tablespaces/16500/PG_15_202209061/
//!                        or  /ssd/ts/.pg_quorum-replica-PATH-UUID/PG_15_202209061/
//! ```
//!
//! A takeover renames the last directory into the recorded location, and a rename stays on its mount. So the second form is used
//! if the location exists on another mount than PGDATA. PATH is a checksum of PGDATA's path: the links in a copy of the data
//! directory lead to files that are not its own.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, StatxFlags, access, statx};
use uuid::Uuid;

use super::clear::remove_tree;
use crate::OWN_DIRECTORY;
use crate::failure::Result;
use crate::layout::Layout;

/// The directory in [`OWN_DIRECTORY`] for the first form.
pub(super) const DIRECTORY: &str = "tablespaces";

/// Returns a location for a new private tablespace, as seen from the link to it.
pub(super) fn choose_location(layout: &Layout, spc: u32, recorded: Option<PathBuf>) -> PathBuf {
    let is_better = |recorded: &PathBuf| {
        access(recorded, Access::WRITE_OK | Access::EXEC_OK).is_ok()
            && recorded.is_dir()
            && mount_of(recorded) != mount_of(&layout.join("."))
    };
    match recorded.filter(is_better) {
        Some(recorded) => recorded.join(format!("{}{}", own_prefix(layout), Uuid::new_v4().simple())),
        None => inner_directory().join(spc.to_string()),
    }
}

/// Returns the location that a link in `pg_tblspc` leads to, if it is private to this data directory.
pub(super) fn location_of(layout: &Layout, link: &Path) -> Option<PathBuf> {
    let target = fs::read_link(link).ok()?;
    let is_own = target.starts_with(inner_directory())
        || target.file_name()?.to_str()?.starts_with(&own_prefix(layout));
    is_own.then(|| layout.join("pg_tblspc").join(target))
}

/// Removes the files that a link in `pg_tblspc` leads to, if they have the second form. Nothing else would find them again.
pub(super) fn remove_outer_files(layout: &Layout, link: &Path) -> Result<()> {
    match location_of(layout, link) {
        Some(location) if !location.starts_with(layout.join("pg_tblspc")) => remove_tree(&location),
        _ => Ok(()),
    }
}

/// Removes all files that have the first form.
pub(super) fn remove_inner_files(layout: &Layout) -> Result<()> {
    remove_tree(&layout.join(OWN_DIRECTORY).join(DIRECTORY))
}

fn inner_directory() -> PathBuf {
    Path::new("..").join(OWN_DIRECTORY).join(DIRECTORY)
}

fn own_prefix(layout: &Layout) -> String {
    let pgdata = layout.join(".");
    let pgdata = fs::canonicalize(&pgdata).unwrap_or(pgdata);
    let checksum = crc32c::crc32c(pgdata.as_os_str().as_bytes());
    format!(".pg_quorum-replica-{checksum:08x}-")
}

/// Returns the device and the mount's number, which is zero before Linux 5.8.
fn mount_of(directory: &Path) -> Option<(u32, u32, u64)> {
    let found = statx(CWD, directory, AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
    Some((found.stx_dev_major, found.stx_dev_minor, found.stx_mnt_id))
}
