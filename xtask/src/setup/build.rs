//! The release build of the programs that a deployment runs.

use std::process::{Command, Stdio};

use anyhow::Result;
use deployment::{Binaries, capture, run, workspace_root};
use types::PgMajor;

use super::kept_library::KeptLibrary;
use crate::report;

/// The version that the extension's default feature selects.
pub const DEFAULT_FEATURE: PgMajor = PgMajor::V15;
/// The environment variable that tells pgrx whose headers to read.
const PG_CONFIG_VARIABLE: &str = "PGRX_PG_CONFIG_PATH";

/// Returns a cargo command that runs in the workspace.
pub fn cargo(arguments: &[&str]) -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(program);
    command.current_dir(workspace_root()).args(arguments);
    command.env(
        PG_CONFIG_VARIABLE,
        Binaries::of(DEFAULT_FEATURE).postgres("pg_config"),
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

/// Builds `quorumd`, `quorumctl` and the extension for this server.
///
/// # Errors
/// The build fails.
pub fn build(binaries: &Binaries) -> Result<()> {
    let packages = [
        "--package=storage-service",
        "--package=quorumctl",
        "--package=pg_quorum",
    ];
    build_selection(binaries, &packages, &[])
}

/// Like [`build`], with the features that dependencies have in tests, and with more `programs`. Otherwise, tests and benchmarks
/// would build most crates twice.
///
/// # Errors
/// The build fails.
pub fn build_with_tests(binaries: &Binaries, programs: &[&str]) -> Result<()> {
    // Any one test brings in the features of all dev-dependencies.
    build_selection(binaries, &["--workspace", "--test=harness"], programs)
}

fn build_selection(binaries: &Binaries, selection: &[&str], programs: &[&str]) -> Result<()> {
    let major = binaries.major;
    let mut command = cargo(&["build", "--release", "--message-format=json-render-diagnostics"]);
    command.args(selection).stderr(Stdio::inherit());
    for program in ["quorumd", "quorumctl"].iter().chain(programs) {
        command.args(["--bin", program]);
    }
    if !programs.is_empty() {
        // They are the drivers of benchmarks.
        command.arg("--config=profile.release.package.pg-quorum-tests.opt-level=3");
    }
    let library = KeptLibrary::of(binaries)?;
    if library.is_current() {
        return capture(&mut command).map(drop);
    }
    report::step(&format!(
        "Building for PostgreSQL {major} (the first time takes minutes)"
    ));
    if library.is_for_another_release() {
        // Cargo does not notice new headers: packaged files keep the time at which they were built.
        run(&mut cargo(&["clean", "--release", "--package=pgrx-pg-sys"]))?;
    }
    command
        .arg("--lib")
        .env(PG_CONFIG_VARIABLE, binaries.postgres("pg_config"));
    if major != DEFAULT_FEATURE {
        command.args([
            "--no-default-features",
            &format!("--features=pg_quorum/pg{major}"),
        ]);
    }
    library.build_with(&mut command)
}
