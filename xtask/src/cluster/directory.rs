//! Creates the directories that the user names, and the servers' data directories.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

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

/// Returns the file that exists from before a data directory is created until it has its settings.
fn incomplete_marker(pgdata: &Path) -> PathBuf {
    pgdata.with_added_extension("incomplete")
}

/// Runs the steps that create and configure a data directory. If they are interrupted, [`remove_if_incomplete`] undoes them.
pub fn create_in_steps(pgdata: &Path, steps: impl FnOnce() -> Result<()>) -> Result<()> {
    // A directory that was there before must never be removed.
    if pgdata.exists() {
        return steps();
    }
    let marker = incomplete_marker(pgdata);
    std::fs::write(&marker, "").with_context(|| format!("write {}", marker.display()))?;
    steps()?;
    std::fs::remove_file(&marker).with_context(|| format!("remove {}", marker.display()))
}

/// Removes a data directory whose creation was interrupted. No server has run in it.
pub fn remove_if_incomplete(pgdata: &Path) -> Result<()> {
    let marker = incomplete_marker(pgdata);
    if !marker.exists() {
        return Ok(());
    }
    if pgdata.exists() {
        std::fs::remove_dir_all(pgdata).with_context(|| format!("remove {}", pgdata.display()))?;
    }
    std::fs::remove_file(&marker).with_context(|| format!("remove {}", marker.display()))
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn only_a_data_directory_whose_creation_was_interrupted_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        let pgdata = parent.path().join("primary");
        let is_kept = |is_interrupted: bool| {
            let outcome = create_in_steps(&pgdata, || {
                std::fs::create_dir_all(pgdata.join("base"))?;
                if is_interrupted {
                    bail!("interrupted");
                }
                Ok(())
            });
            assert_eq!(outcome.is_err(), is_interrupted);
            remove_if_incomplete(&pgdata).unwrap();
            pgdata.exists()
        };
        assert!(!is_kept(true));
        assert!(is_kept(false));
        assert!(is_kept(true), "it was there before");
    }
}
