//! Programs that are taken out of Debian's packages, because installing those would start a service.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use deployment::{capture, pgbouncer, promtool, target_directory};

use super::packages::{apt_get, install_tools, listed_versions};
use crate::report;

/// Fetches promtool for the suite `doctor`, if it is missing.
///
/// # Errors
/// The download fails.
pub fn install_promtool() -> Result<()> {
    // Debian 13 has the first of these, and Debian 12 has the program in the second.
    fetch(&["promtool", "prometheus"], "usr/bin/promtool", &promtool())
}

/// Fetches PgBouncer and installs its libraries, if they are missing. Returns its path.
///
/// # Errors
/// The download fails.
pub fn install_pgbouncer() -> Result<PathBuf> {
    let path = pgbouncer();
    fetch(&["pgbouncer"], "usr/sbin/pgbouncer", &path)?;
    let relations = capture(
        Command::new("apt-cache")
            .env("LC_ALL", "C")
            .args(["depends", "pgbouncer"]),
    )?;
    let needed = relations
        .lines()
        .filter_map(|line| line.trim().strip_prefix("Depends: "));
    install_tools(&Vec::from_iter(needed.filter(|name| name.starts_with("lib"))))?;
    Ok(path)
}

/// Takes a program out of the first of the packages that apt offers.
fn fetch(packages: &[&str], program: &str, target: &Path) -> Result<()> {
    if target.exists() {
        return Ok(());
    }
    report::step(&format!("Fetching {} (apt-get download)", packages[0]));
    let unpack = || unpack(packages, program, target);
    unpack().or_else(|_| apt_get(&["update", "-q"]).and_then(|()| unpack()))
}

fn unpack(packages: &[&str], program: &str, target: &Path) -> Result<()> {
    let is_offered = |name: &&str| {
        listed_versions(Command::new("apt-cache"), name).is_ok_and(|versions| !versions.is_empty())
    };
    let package = packages
        .iter()
        .copied()
        .find(is_offered)
        .with_context(|| format!("apt-get offers no {}", packages[0]))?;
    let scratch = tempfile::tempdir_in(target_directory())?;
    capture(
        Command::new("apt-get")
            .args(["download", package])
            .current_dir(&scratch),
    )?;
    let file = scratch
        .path()
        .read_dir()?
        .next()
        .context("apt-get has downloaded nothing")??;
    capture(
        Command::new("dpkg-deb")
            .arg("--extract")
            .arg(file.path())
            .arg(scratch.path()),
    )?;
    Ok(std::fs::rename(scratch.path().join(program), target)?)
}
