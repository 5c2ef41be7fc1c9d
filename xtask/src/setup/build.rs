//! The release build of the programs that a deployment runs.

use std::process::Command;

use anyhow::Result;
use deployment::{run, workspace_root};

use crate::report;

/// Returns a cargo command that runs in the workspace.
pub fn cargo(arguments: &[&str]) -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(program);
    command.current_dir(workspace_root()).args(arguments);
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

/// Builds `quorumd`, `quorumctl` and the extension.
///
/// # Errors
/// The build fails.
pub fn build() -> Result<()> {
    report::step("Building (cargo build --release; the first time takes minutes)");
    run(&mut cargo(&[
        "build",
        "--release",
        "--package",
        "storage-service",
        "--package",
        "quorumctl",
        "--package",
        "pg_quorum",
    ]))
}

/// Like [`build`], with the features that dependencies have in tests, and with more `programs`. Otherwise, tests and benchmarks
/// would build most crates twice.
///
/// # Errors
/// The build fails.
pub fn build_with_tests(programs: &[&str]) -> Result<()> {
    report::step("Building (cargo build --release --workspace)");
    // Any one test brings in the features of all dev-dependencies.
    let mut command = cargo(&["build", "--release", "--workspace", "--lib", "--test", "harness"]);
    for program in ["quorumd", "quorumctl"].iter().chain(programs) {
        command.args(["--bin", program]);
    }
    run(&mut command)
}
