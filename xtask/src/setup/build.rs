//! The build of the programs that a deployment runs.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::Result;
use deployment::{
    Binaries, capture, cargo_profile, distribution_major, is_debian, is_profile_guided, run,
    target_directory, workspace_root,
};
use types::PgMajor;

use super::kept_library::KeptLibrary;
use super::pgo;
use crate::report;

/// The version that the extension's default feature selects.
const DEFAULT_FEATURE: PgMajor = PgMajor::V15;
/// The environment variable that tells pgrx whose headers to read.
const PG_CONFIG_VARIABLE: &str = "PGRX_PG_CONFIG_PATH";
pub(super) const PRODUCT: [&str; 7] = [
    "--package=storage-service",
    "--package=quorumctl",
    "--package=supervisor",
    "--package=agent",
    "--package=gateway",
    "--package=pg_quorum",
    "--package=workspace-hack",
];

/// Returns the version for which the extension is linted and unit-tested. Only Debian can get the headers of every version.
pub(super) fn workspace_major() -> PgMajor {
    if is_debian() {
        DEFAULT_FEATURE
    } else {
        distribution_major()
    }
}

/// Returns cargo's arguments for [`workspace_major`].
pub fn workspace_features() -> Vec<String> {
    features(workspace_major())
}

fn features(major: PgMajor) -> Vec<String> {
    match major {
        DEFAULT_FEATURE => Vec::new(),
        _ => vec![
            "--no-default-features".to_owned(),
            format!("--features=pg_quorum/pg{major}"),
        ],
    }
}

/// Returns a cargo command that runs in the workspace.
pub fn cargo(arguments: &[&str]) -> Command {
    let mut command = in_workspace(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(arguments);
    command
}

/// Returns a command for cargo, or for a program that calls it.
pub fn in_workspace(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(workspace_root());
    command.env(
        PG_CONFIG_VARIABLE,
        Binaries::of(workspace_major()).postgres("pg_config"),
    );
    // Remove what cargo has told this program about itself. Build scripts that read it would run again, and everything
    // that depends on them would be rebuilt, whenever cargo is called alternately with and without it.
    for (name, _) in std::env::vars_os() {
        let of_xtask = name
            .to_str()
            .is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"));
        if of_xtask {
            command.env_remove(name);
        }
    }
    command
}

/// Builds the programs, and the extension for this server.
///
/// # Errors
/// The build fails.
pub fn build(binaries: &Binaries) -> Result<()> {
    if is_profile_guided() {
        return pgo::build(binaries);
    }
    let mut command = cargo_build(&PRODUCT, &Binaries::PROGRAMS);
    let profile = ["--profile", cargo_profile()];
    command.args(profile);
    let library = KeptLibrary::of(binaries)?;
    if library.is_current() {
        return capture(&mut command).map(drop);
    }
    report::step(&format!(
        "Building for PostgreSQL {} (the first time takes minutes)",
        binaries.major
    ));
    forget_old_headers(&library, &profile)?;
    select_library(&mut command, binaries);
    library.build_with(&mut command)
}

/// Builds a benchmark's driver, a program in the tests' crate, and returns its path.
///
/// # Errors
/// The build fails.
pub fn build_driver(name: &str) -> Result<PathBuf> {
    let mut command = cargo_build(&["--workspace", "--features=pg-quorum-tests/bench"], &[name]);
    command.args(["--profile", cargo_profile()]);
    capture(&mut command)?;
    Ok(target_directory().join(cargo_profile()).join(name))
}

/// Returns a `cargo build` that reports its files as JSON.
pub(super) fn cargo_build(arguments: &[&str], programs: &[&str]) -> Command {
    let mut command = cargo(&["build", "--message-format=json-render-diagnostics"]);
    command.args(arguments).stderr(Stdio::inherit());
    for program in programs {
        command.args(["--bin", program]);
    }
    command
}

/// Adds the extension for this server to a build.
pub(super) fn select_library(command: &mut Command, binaries: &Binaries) {
    command
        .arg("--lib")
        .args(features(binaries.major))
        .env(PG_CONFIG_VARIABLE, binaries.postgres("pg_config"));
}

/// Cargo does not notice new headers: packaged files keep the time at which they were built.
pub(super) fn forget_old_headers(library: &KeptLibrary, profile: &[&str]) -> Result<()> {
    if library.is_for_another_release() {
        run(cargo(&["clean", "--package=pgrx-pg-sys"]).args(profile))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns each package of a build with its features.
    fn packages(selection: &[&str], edges: &str) -> BTreeSet<String> {
        let mut tree = cargo(&[
            "tree",
            "--locked",
            "--prefix=none",
            "--format={p} {f}",
            "--edges",
            edges,
        ]);
        let lines = capture(tree.args(selection)).unwrap();
        lines
            .lines()
            .map(|line| line.trim_end_matches(" (*)").to_owned())
            .collect()
    }

    #[test]
    fn every_crate_of_a_package_is_fully_optimized() {
        for profile in ["--profile=dist", "--profile=pgo"] {
            for selection in [&PRODUCT[..], &crate::setup::OPERATOR] {
                let mut plan = cargo(&[
                    "build",
                    "-Zunstable-options",
                    "--unit-graph",
                    "--target=host-tuple",
                    profile,
                ]);
                let graph = capture(plan.args(selection).env("RUSTC_BOOTSTRAP", "1")).unwrap();
                let graph: serde_json::Value = serde_json::from_str(&graph).unwrap();
                let units = graph["units"].as_array().unwrap().iter();
                let linked = Vec::from_iter(units.filter(|unit| !unit["platform"].is_null()));
                assert!(linked.len() > 100);
                for unit in linked {
                    assert_eq!(unit["profile"]["opt_level"], "3", "{}", unit["pkg_id"]);
                    assert_eq!(unit["profile"]["debug_assertions"], false, "{}", unit["pkg_id"]);
                }
            }
        }
    }

    #[test]
    fn no_dependency_is_compiled_again_for_the_tests() {
        let of_tests = packages(&["--workspace"], "normal,dev,no-proc-macro");
        for selection in [&["--package=xtask"][..], &PRODUCT] {
            let own = packages(selection, "normal,no-proc-macro");
            let differing = Vec::from_iter(own.difference(&of_tests));
            assert!(
                differing.is_empty(),
                "add the features that these have in tests to crates/workspace-hack: {differing:#?}"
            );
        }
    }
}
