//! The archive of a deployment. `DIR/archive.url` keeps its place for later calls of `up`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use deployment::{Account, NodeProcess};

const FILE: &str = "archive.url";

/// Returns the archive of the deployment in `directory`, if it has one.
pub fn current(directory: &Path) -> Option<String> {
    fs::read_to_string(directory.join(FILE)).ok()
}

/// Sets the archive. If it is another one, this stops the nodes, so that they start again with it.
pub fn set(directory: &Path, wanted: &str, nodes: &[NodeProcess], account: &Account) -> Result<()> {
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
    if current(directory).as_ref() != Some(&url) {
        nodes.iter().for_each(NodeProcess::stop);
        fs::write(directory.join(FILE), url).with_context(|| format!("write {FILE}"))?;
    }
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
