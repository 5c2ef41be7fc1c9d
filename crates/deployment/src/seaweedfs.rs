//! The place of SeaweedFS, the S3 server against which the archive is tested.

use std::path::PathBuf;

pub const SEAWEEDFS_VERSION: &str = "4.18";

/// Returns the conda environment in which `cargo xtask test` installs it.
pub fn seaweedfs_directory() -> PathBuf {
    crate::binaries::target_directory().join(format!("seaweedfs-{SEAWEEDFS_VERSION}"))
}

/// Returns the program that `PG_QUORUM_TEST_WEED` names, or else the installed one, if there is one.
pub fn seaweedfs() -> Option<PathBuf> {
    let installed = || Some(seaweedfs_directory().join("bin/weed")).filter(|program| program.exists());
    std::env::var_os("PG_QUORUM_TEST_WEED")
        .map(PathBuf::from)
        .or_else(installed)
}
