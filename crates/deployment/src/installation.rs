//! Where each major version of PostgreSQL is installed.
//!
//! A release of Debian has one major version, which apt installs. The packages of the other versions come from other
//! releases. `cargo xtask` unpacks them, with the libraries that they need, into a directory for each version. No release
//! has 16, so conda-forge's build is installed there.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result};
use types::PgMajor;

use crate::capture;

/// Holds the unpacked packages. It is outside the workspace, because the servers' account must be able to reach it.
pub const CACHE_DIRECTORY: &str = "/var/cache/pg_quorum";

/// Whether a release of Debian has this major version.
pub fn is_in_debian(major: PgMajor) -> bool {
    major != PgMajor::V16
}

/// Returns the release of Debian that has this major version, or else the last one before it.
pub fn debian_release(major: PgMajor) -> &'static str {
    match major {
        PgMajor::V15 | PgMajor::V16 => "bookworm",
        PgMajor::V17 => "trixie",
        PgMajor::V18 => "sid",
    }
}

fn os_release() -> String {
    std::fs::read_to_string("/etc/os-release").unwrap_or_default()
}

/// Whether this is Debian itself. A derivative has no mirror from which other releases' packages could come.
#[doc(hidden)]
pub fn is_debian() -> bool {
    os_release().lines().any(|line| line == "ID=debian")
}

/// Returns the major version that this machine's distribution has. If it has no supported one, this is the newest, and
/// `cargo xtask` installs nothing.
pub fn distribution_major() -> PgMajor {
    let [.., newest] = PgMajor::ALL;
    offered_major().unwrap_or(newest)
}

/// Returns the major version of a stable Debian, or else the one that apt installs for the package `postgresql`.
///
/// # Errors
/// apt has no lists, or its version is not supported.
#[doc(hidden)]
pub fn offered_major() -> Result<PgMajor> {
    static FOUND: OnceLock<PgMajor> = OnceLock::new();
    if let Some(major) = FOUND.get() {
        return Ok(*major);
    }
    let ask_apt = || {
        capture(
            Command::new("apt-cache")
                .env("LC_ALL", "C")
                .args(["depends", "postgresql"]),
        )
    };
    let major = find_major(&os_release(), ask_apt)?;
    Ok(*FOUND.get_or_init(|| major))
}

fn find_major(os_release: &str, dependencies: impl FnOnce() -> Result<String>) -> Result<PgMajor> {
    let codename = os_release
        .lines()
        .find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    if let Some(major) = PgMajor::ALL
        .into_iter()
        .find(|major| codename == Some(debian_release(*major)))
    {
        return Ok(major);
    }
    let dependencies = dependencies()?;
    let version = dependencies
        .lines()
        .find_map(|line| {
            line.trim()
                .strip_prefix("Depends: postgresql-")?
                .parse::<u32>()
                .ok()
        })
        .context("apt offers no PostgreSQL")?;
    version.to_string().parse().ok().with_context(|| {
        format!("apt offers PostgreSQL {version}, but pg_quorum needs 15 to 18: use Debian 12 or 13, or Ubuntu 24.04 or later")
    })
}

/// Returns the directory that contains the `usr` of this version's packages.
pub fn installation_root(major: PgMajor) -> PathBuf {
    if major == distribution_major() {
        PathBuf::from("/")
    } else {
        Path::new(CACHE_DIRECTORY).join(format!("postgres-{major}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ubuntu_has_the_version_that_its_apt_offers() {
        let find = |codename: &str, offered: u32| {
            let dependencies =
                format!("postgresql\n  Depends: postgresql-{offered}\n  Suggests: postgresql-doc\n");
            find_major(&format!("VERSION_CODENAME={codename}\n"), || Ok(dependencies))
        };
        assert_eq!(find("noble", 16).unwrap(), PgMajor::V16);
        assert_eq!(find("bookworm", 18).unwrap(), PgMajor::V15);
        assert!(
            find("jammy", 14)
                .unwrap_err()
                .to_string()
                .contains("apt offers PostgreSQL 14")
        );
    }
}
