//! The tools from npm and PyPI: linters for the check `web`, a browser and schemathesis for the suite `console`, and drivers.

use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::Result;
use deployment::{capture, run, target_directory, workspace_root};

use super::packages::install_tools;
use crate::report;

const RUFF_VERSION: &str = "0.17.8";
const SCHEMATHESIS_VERSION: &str = "4.32.5";
const DRIVER_PACKAGES: [&str; 6] = [
    "default-jdk-headless",
    "libhikaricp-java",
    "libpostgresql-jdbc-java",
    "python3-asyncpg",
    "python3-psycopg",
    "python3-psycopg-pool",
];
const RUFF_ARGUMENTS: [&str; 4] = ["--quiet", "--no-cache", "--line-length=110", "tests"];

/// Checks the console's format, types and bundle, and lints all TypeScript, JavaScript and Python.
///
/// # Errors
/// A tool cannot be installed, or has printed a finding.
pub fn check_web() -> Result<()> {
    install_node_packages()?;
    run(npm().args(["run", "--silent", "check"]))?;
    let ruff = install_python_tool("ruff", RUFF_VERSION)?;
    for action in [["check", "--no-fix"], ["format", "--diff"]] {
        run(Command::new(&ruff)
            .args(action)
            .args(RUFF_ARGUMENTS)
            .current_dir(workspace_root()))?;
    }
    Ok(())
}

/// Installs Chromium, Playwright and schemathesis, as far as they are missing.
///
/// # Errors
/// An installation fails.
pub fn install_console_tools() -> Result<()> {
    install_node_packages()?;
    install_program("chromium", "chromium")?;
    install_python_tool("schemathesis", SCHEMATHESIS_VERSION).map(drop)
}

/// Installs the drivers of other languages, for the suite `drivers`.
///
/// # Errors
/// An installation fails.
pub fn install_drivers() -> Result<()> {
    install_program("npm", "npm")?;
    install_tools(&DRIVER_PACKAGES)?;
    capture(
        npm()
            .args(["ci", "--prefer-offline"])
            .current_dir(workspace_root().join("tests/drivers")),
    )
    .map(drop)
}

/// Installs Debian's package, unless the machine has the program from any source.
fn install_program(program: &str, package: &str) -> Result<()> {
    match capture(Command::new(program).arg("--version")) {
        Ok(_) => Ok(()),
        Err(_) => install_tools(&[package]),
    }
}

fn npm() -> Command {
    let mut command = Command::new("npm");
    command.current_dir(workspace_root().join("crates/supervisor/console"));
    command
}

/// Does this once in a process, because `npm ci` first removes packages that another suite may be using.
fn install_node_packages() -> Result<()> {
    static IS_INSTALLED: Mutex<bool> = Mutex::new(false);
    let mut is_installed = IS_INSTALLED.lock().unwrap_or_else(PoisonError::into_inner);
    if !*is_installed {
        install_program("node", "nodejs")?;
        install_program("npm", "npm")?;
        report::step("Installing the console's packages (npm ci)");
        capture(npm().args(["ci", "--prefer-offline", "--include=dev"]))?;
        *is_installed = true;
    }
    Ok(())
}

/// Installs a program in a virtual environment of its name in the target directory, and returns its path.
fn install_python_tool(name: &str, version: &str) -> Result<PathBuf> {
    let environment = target_directory().join(name);
    let program = environment.join("bin").join(name);
    let installed = capture(Command::new(&program).arg("--version"));
    if installed.is_ok_and(|text| text.split_whitespace().any(|word| word == version)) {
        return Ok(program);
    }
    report::step(&format!("Installing {name} {version} (pip)"));
    let create = || {
        capture(
            Command::new("python3")
                .args(["-m", "venv", "--clear"])
                .arg(&environment),
        )
    };
    create().or_else(|_| install_tools(&["python3-venv"]).and_then(|()| create()))?;
    capture(Command::new(environment.join("bin/pip")).args([
        "install",
        "--no-compile",
        &format!("{name}=={version}"),
    ]))?;
    Ok(program)
}
