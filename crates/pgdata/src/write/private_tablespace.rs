//! A replica's tablespaces. They are private to it, because another compute may use the recorded locations on the same machine.
//!
//! ```text
//! PGDATA/pg_tblspc/16500 ──► ../pg_quorum/tablespaces/16500/PG_15_202209061/                inner
//!                        or  /ssd/ts/.pg_quorum-replica-OWNER-16500-UUID/PG_15_202209061/   outer
//! ```
//!
//! A takeover renames the last directory into the recorded location, and a rename stays on its mount. So the outer form is used
//! if the location exists on another mount than PGDATA. OWNER is the inode and birth time of PGDATA: the links in a copy of the
//! data directory lead to files that are not its own.
//!
//! A failure to remove outer files is ignored, because a replica does without that disk. [`remove_leftovers`] tries again.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use uuid::Uuid;

use super::clear::remove_tree;
use crate::OWN_DIRECTORY;
use crate::durable_file::identity_of;
use crate::layout::Layout;

/// The directory in [`OWN_DIRECTORY`] for the inner form.
pub(super) const DIRECTORY: &str = "tablespaces";

/// Returns a location for a new private tablespace, as seen from the link to it.
pub(super) fn choose_location(layout: &Layout, spc: u32, recorded: Option<PathBuf>) -> PathBuf {
    let outer = recorded.and_then(|recorded| {
        remove_leftovers(layout, spc, &recorded);
        let outer = recorded.join(format!(
            "{}{spc}-{}",
            own_prefix(layout)?,
            Uuid::new_v4().simple()
        ));
        let is_elsewhere = mount_of(&recorded)? != mount_of(&layout.join("."))?;
        (is_elsewhere && fs::create_dir(&outer).is_ok()).then_some(outer)
    });
    outer.unwrap_or_else(|| inner_directory().join(spc.to_string()))
}

/// Returns the location that a link in `pg_tblspc` leads to, if it is private to this data directory.
pub(super) fn location_of(layout: &Layout, link: &Path) -> Option<PathBuf> {
    let target = fs::read_link(link).ok()?;
    let is_own = target.starts_with(inner_directory()) || is_outer(layout, &target, "");
    is_own.then(|| layout.join("pg_tblspc").join(target))
}

/// Removes the outer files that a link in `pg_tblspc` leads to.
pub(super) fn remove_outer_files(layout: &Layout, link: &Path) {
    if let Ok(target) = fs::read_link(link)
        && is_outer(layout, &target, "")
    {
        let _ = remove_tree(&target);
    }
}

/// Removes this data directory's outer files of a tablespace, to which no link leads.
pub(super) fn remove_leftovers(layout: &Layout, spc: u32, recorded: &Path) {
    for entry in fs::read_dir(recorded).into_iter().flatten().flatten() {
        if is_outer(layout, &entry.path(), &format!("{spc}-")) {
            let _ = remove_tree(&entry.path());
        }
    }
}

fn inner_directory() -> PathBuf {
    Path::new("..").join(OWN_DIRECTORY).join(DIRECTORY)
}

/// Whether a path is an outer location of this data directory, whose name continues with `rest`.
fn is_outer(layout: &Layout, path: &Path, rest: &str) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    own_prefix(layout).is_some_and(|prefix| name.starts_with(&(prefix + rest)))
}

fn own_prefix(layout: &Layout) -> Option<String> {
    Some(format!(
        ".pg_quorum-replica-{}-",
        identity_of(&layout.join(".")).ok()?
    ))
}

/// Returns the device and the mount's number, which is zero before Linux 5.8.
fn mount_of(directory: &Path) -> Option<(u32, u32, u64)> {
    let found = statx(CWD, directory, AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
    Some((found.stx_dev_major, found.stx_dev_minor, found.stx_mnt_id))
}
