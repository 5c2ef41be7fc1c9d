//! Creates the directories that the user names.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use deployment::{Account, as_root, capture};
use rustix::process::{getgid, getuid};

use crate::report;

/// Creates a directory for the servers' account. In a parent such as /srv, a user other than root needs sudo for that.
pub fn create(path: &Path, account: &Account) -> Result<()> {
    if let Err(error) = std::fs::create_dir_all(path)
        && error.kind() == ErrorKind::PermissionDenied
        // A directory that the user cannot even look for may be someone else's.
        && matches!(path.try_exists(), Ok(false))
    {
        report::step(&format!("Creating {} (sudo)", path.display()));
        let owner = [
            format!("--owner={}", getuid().as_raw()),
            format!("--group={}", getgid().as_raw()),
        ];
        as_root("install")
            .and_then(|mut install| capture(install.args(owner).args(["--directory", "--"]).arg(path)))
            .with_context(|| format!("create {}", path.display()))?;
    }
    account.create_dir(path)
}
