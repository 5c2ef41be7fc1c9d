//! Where `cargo xtask` puts the Debian packages, and the systems in which they are tested.

use std::path::{Path, PathBuf};

use anyhow::Result;
use types::PgMajor;

use crate::{Binaries, CACHE_DIRECTORY, PostgresSource, debian_release, target_directory};

/// A shell command for a new, private mount namespace, which would keep the loop disks of other tests alive. It never fails.
pub const RELEASE_TEST_DISKS: &str = "findmnt -ln -t ext4 -o TARGET | grep -E '/(pg_quorum|system)-tests/' | \
    while read -r disk; do umount -l \"$disk\"; done 2>/dev/null || true";

/// Returns the directory with the packages of the programs, and of the extension for this version.
pub fn package_directory(major: PgMajor) -> PathBuf {
    target_directory().join(format!("packages/postgresql-{major}"))
}

/// Returns the path of a tar archive of a bare Debian in which apt can install this server.
///
/// # Errors
/// If the server is not installed.
pub fn bare_root_archive(binaries: &Binaries) -> Result<PathBuf> {
    let server = PostgresSource::of_installed(binaries)?;
    let name = format!(
        "{}-for-{}.tar",
        debian_release(binaries.major),
        server.minor_release()
    );
    Ok(Path::new(CACHE_DIRECTORY).join(name))
}

/// Returns the path of a tar archive of a Debian that has this server, systemd and needrestart installed.
///
/// # Errors
/// If the server is not installed.
#[doc(hidden)]
pub fn systemd_root_archive(binaries: &Binaries) -> Result<PathBuf> {
    Ok(bare_root_archive(binaries)?.with_extension("systemd.tar"))
}

/// Returns the directory with the packages of the tests' own build.
#[doc(hidden)]
pub fn test_package_directory(major: PgMajor) -> PathBuf {
    target_directory().join(format!("test-packages/postgresql-{major}"))
}
