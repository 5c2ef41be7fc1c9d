//! promtool, for the suite `doctor`. It is taken out of Debian's package, because installing that would start a Prometheus.

use std::process::Command;

use anyhow::{Context, Result};
use deployment::{capture, promtool, target_directory};

use super::packages::{apt_get, listed_versions};
use crate::report;

/// Debian 13 has the first of these, and Debian 12 has the program in the second.
const PACKAGES: [&str; 2] = ["promtool", "prometheus"];

/// Fetches it if it is missing.
///
/// # Errors
/// The download fails.
pub fn install_promtool() -> Result<()> {
    if promtool().exists() {
        return Ok(());
    }
    report::step("Fetching promtool (apt-get download)");
    unpack().or_else(|_| apt_get(&["update", "-q"]).and_then(|()| unpack()))
}

fn unpack() -> Result<()> {
    let is_offered = |name: &&str| {
        listed_versions(Command::new("apt-cache"), name).is_ok_and(|versions| !versions.is_empty())
    };
    let package = PACKAGES
        .into_iter()
        .find(is_offered)
        .context("apt-get offers no promtool")?;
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
    Ok(std::fs::rename(
        scratch.path().join("usr/bin/promtool"),
        promtool(),
    )?)
}
