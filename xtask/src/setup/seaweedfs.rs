//! SeaweedFS from conda-forge, for the suite `archive`. Debian has no small S3 server.

use anyhow::Result;
use deployment::{SEAWEEDFS_VERSION, seaweedfs, seaweedfs_directory};

use super::conda;

/// Installs it if it is missing. Without a client for conda-forge, this does nothing, and the tests of S3 are skipped.
///
/// # Errors
/// The installation fails.
pub fn install_seaweedfs() -> Result<()> {
    if seaweedfs().is_some() || !conda::has_conda() {
        return Ok(());
    }
    conda::install(
        &seaweedfs_directory(),
        &[&format!("seaweedfs=={SEAWEEDFS_VERSION}")],
    )
}
