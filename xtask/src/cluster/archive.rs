//! The archive of a deployment. `DIR/archive.url` keeps its place for later calls of `up`, and `DIR/archive.key` is a link to its key.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use deployment::{Account, NodeProcess};

const FILE: &str = "archive.url";
const KEY: &str = "archive.key";

/// Returns the archive of the deployment in `directory`, if it has one.
pub fn current(directory: &Path) -> Option<String> {
    fs::read_to_string(directory.join(FILE)).ok()
}

/// Returns the key of that archive, if it is encrypted.
pub fn key(directory: &Path) -> Option<PathBuf> {
    fs::read_link(directory.join(KEY)).ok()
}

/// Sets the archive. If it is another one, it gets `wanted_key`, and this stops the nodes, so that they start again with it.
/// By default, only a bucket is encrypted: a folder is as private as the nodes' own files.
pub fn set(
    directory: &Path,
    wanted: &str,
    wanted_key: Option<&Path>,
    nodes: &[NodeProcess],
    account: &Account,
) -> Result<()> {
    let url = match wanted.split_once("://") {
        Some(("file", path)) => prepare_folder(path, account)?,
        None => prepare_folder(wanted, account)?,
        Some((scheme, _)) => {
            ensure!(
                ["s3", "gs", "az"].contains(&scheme),
                "invalid --archive {wanted}: expected a folder, or s3://, gs:// or az://"
            );
            wanted.to_owned()
        }
    };
    let new_key = match wanted_key {
        Some(path) if path == Path::new("none") => None,
        Some(path) => Some(std::path::absolute(path)?),
        None => Some(directory.join("pki").join(KEY)).filter(|key| url.contains("://") && key.exists()),
    };
    if current(directory).as_ref() == Some(&url) {
        ensure!(
            wanted_key.is_none() || new_key == key(directory),
            "an archive cannot change its key: choose another --archive"
        );
        return Ok(());
    }
    if let Some(key) = &new_key {
        let is_readable = account.command("test").arg("-r").arg(key).status()?.success();
        ensure!(
            is_readable,
            "the user {} cannot read {}",
            account.name,
            key.display()
        );
    }
    nodes.iter().for_each(NodeProcess::stop);
    // There is none without a key.
    drop(fs::remove_file(directory.join(KEY)));
    if let Some(key) = new_key {
        std::os::unix::fs::symlink(key, directory.join(KEY))?;
    }
    fs::write(directory.join(FILE), url).with_context(|| format!("write {FILE}"))?;
    Ok(())
}

/// Gives a new or empty folder to the nodes' account alone. Returns its absolute path.
fn prepare_folder(path: &str, account: &Account) -> Result<String> {
    let path = std::path::absolute(path)?;
    if !path.exists() || path.read_dir()?.next().is_none() {
        super::directory::create(&path, account)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700))?;
    }
    let is_writable = account.command("test").arg("-w").arg(&path).status()?.success();
    ensure!(
        is_writable,
        "the user {} cannot write to {}: choose another --archive",
        account.name,
        path.display()
    );
    Ok(path.display().to_string())
}
