//! Creates the directories that the user names.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use deployment::{Account, as_root, capture};
use rustix::fs::{Access, access};
use rustix::process::{getgid, getuid};

use crate::report;

/// Creates a directory for the servers' account. In a parent such as /srv, a user other than root needs sudo for that.
pub fn create(path: &Path, account: &Account) -> Result<()> {
    let needs_root = match std::fs::create_dir_all(path) {
        Ok(()) => access(path, Access::WRITE_OK).is_err() && is_empty_and_owned_by_root(path),
        // A directory that the user cannot even look for may be someone else's.
        Err(error) => error.kind() == ErrorKind::PermissionDenied && matches!(path.try_exists(), Ok(false)),
    };
    if needs_root {
        report::step(&format!(
            "Creating {} for {} (sudo)",
            path.display(),
            account.name
        ));
        let owner = [
            format!("--owner={}", getuid().as_raw()),
            format!("--group={}", getgid().as_raw()),
        ];
        as_root("install")
            .and_then(|mut install| capture(install.args(owner).args(["--directory", "--"]).arg(path)))
            .with_context(|| format!("create {}", path.display()))?;
    }
    account.create_dir(path)?;
    access(path, Access::WRITE_OK).with_context(|| {
        format!(
            "cannot write to {}: run this as the user who has created it, or choose another directory",
            path.display()
        )
    })
}

/// Whether it is as `sudo mkdir` or a new file system leaves it.
fn is_empty_and_owned_by_root(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.uid() == 0)
        && path
            .read_dir()
            .is_ok_and(|entries| entries.flatten().all(|entry| entry.file_name() == "lost+found"))
}
