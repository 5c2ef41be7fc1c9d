//! Programs from conda-forge.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context, Result};
use deployment::capture;

use crate::report;

/// Returns the first installed client.
pub fn client() -> Option<&'static str> {
    let is_installed = |client: &&str| capture(Command::new(client).arg("--version")).is_ok();
    ["micromamba", "mamba", "conda"].into_iter().find(is_installed)
}

pub fn has_conda() -> bool {
    static HAS_CLIENT: LazyLock<bool> = LazyLock::new(|| client().is_some());
    *HAS_CLIENT
}

/// Creates a conda environment, unless it was completed with the same packages.
pub fn install(prefix: &Path, packages: &[&str]) -> Result<()> {
    let (record, wanted) = (prefix.join("packages.txt"), packages.join(", "));
    if fs::read_to_string(&record).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    report::step(&format!("Installing {wanted} (conda-forge)"));
    if prefix.exists() {
        fs::remove_dir_all(prefix)?;
    }
    create(prefix, packages)?;
    Ok(fs::write(record, wanted)?)
}

/// Creates an environment with these packages, each given as `name==version`.
pub fn create(prefix: &Path, packages: &[&str]) -> Result<()> {
    let client = client().with_context(|| {
        format!(
            "install micromamba, to get {} from conda-forge",
            packages.join(", ")
        )
    })?;
    let mut command = Command::new(client);
    command.args([
        "create",
        "--quiet",
        "--yes",
        "--override-channels",
        "--channel=conda-forge",
    ]);
    capture(command.arg("--prefix").arg(prefix).args(packages)).map(drop)
}
