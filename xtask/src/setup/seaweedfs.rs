//! SeaweedFS from conda-forge, for the suite `archive`. Debian has no small S3 server.

use std::process::Command;

use anyhow::Result;
use deployment::{SEAWEEDFS_VERSION, capture, seaweedfs, seaweedfs_directory};

use crate::report;

/// Installs it if it is missing. Without a client for conda-forge, this only reports that S3 will not be tested.
///
/// # Errors
/// The installation fails.
pub fn install_seaweedfs() -> Result<()> {
    if seaweedfs().is_some() {
        return Ok(());
    }
    let is_installed = |client: &&str| capture(Command::new(client).arg("--version")).is_ok();
    let Some(client) = ["micromamba", "mamba", "conda"].into_iter().find(is_installed) else {
        report::detail(
            "S3 is not tested: install micromamba, or set PG_QUORUM_TEST_WEED to SeaweedFS's program",
        );
        return Ok(());
    };
    report::step(&format!("Installing SeaweedFS {SEAWEEDFS_VERSION} ({client})"));
    let mut command = Command::new(client);
    command.args([
        "create",
        "--quiet",
        "--yes",
        "--override-channels",
        "--channel=conda-forge",
        "--prefix",
    ]);
    capture(
        command
            .arg(seaweedfs_directory())
            .arg(format!("seaweedfs=={SEAWEEDFS_VERSION}")),
    )
    .map(drop)
}
