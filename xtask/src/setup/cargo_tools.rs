//! cargo-nextest and cargo-semver-checks, which Debian 12 does not have.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use deployment::{capture, run, target_directory};

use super::{cargo, conda};
use crate::report;

const NEXTEST: &str = "cargo-nextest";
const NEXTEST_VERSION: &str = "0.9.132";
const SEMVER_CHECKS_VERSION: &str = "0.51.0";

/// Returns the machine's cargo-nextest if it is recent enough. Otherwise installs conda-forge's, or builds it.
///
/// # Errors
/// The installation fails.
pub fn install_nextest() -> Result<PathBuf> {
    let prefix = prefix(NEXTEST, NEXTEST_VERSION)?;
    let own = prefix.join("bin").join(NEXTEST);
    if let Some(found) = [Path::new(NEXTEST), &own]
        .into_iter()
        .find(|program| is_recent(program))
    {
        return Ok(found.to_owned());
    }
    if conda::has_conda() {
        return conda::install(&prefix, &[&format!("{NEXTEST}=={NEXTEST_VERSION}")]).map(|()| own);
    }
    build(NEXTEST, NEXTEST_VERSION)
}

fn is_recent(nextest: &Path) -> bool {
    let numbers =
        |version: &str| Vec::from_iter(version.split('.').map_while(|number| number.parse::<u32>().ok()));
    let output = capture(Command::new(nextest).arg("--version")).unwrap_or_default();
    output.split_whitespace().nth(1).map(numbers) >= Some(numbers(NEXTEST_VERSION))
}

/// Builds cargo-semver-checks if it is missing, and returns its path.
///
/// # Errors
/// The build fails.
pub fn install_semver_checks() -> Result<PathBuf> {
    build("cargo-semver-checks", SEMVER_CHECKS_VERSION)
}

fn prefix(name: &str, version: &str) -> Result<PathBuf> {
    Ok(std::path::absolute(
        target_directory().join(format!("{name}-{version}")),
    )?)
}

/// Optimizing these tools would take longer than they ever run.
fn build(name: &str, version: &str) -> Result<PathBuf> {
    let prefix = prefix(name, version)?;
    let program = prefix.join("bin").join(name);
    if !program.exists() {
        report::step(&format!("Building {name} {version} (this takes minutes)"));
        run(
            cargo(&["install", "--locked", "--debug", name, "--version", version])
                .args([
                    "--config=profile.dev.debug=false",
                    "--config=profile.dev.debug-assertions=false",
                    "--root",
                ])
                .arg(&prefix)
                .env("CARGO_INCREMENTAL", "0"),
        )?;
    }
    Ok(program)
}
