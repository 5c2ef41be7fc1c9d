//! Builds, lists and runs tests with cargo-nextest. Only the build uses cargo, so a run as root leaves cargo's files alone.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use deployment::{as_root, capture, workspace_root};
use serde::Deserialize;
use tempfile::TempDir;

use super::length::Length;
use crate::setup::{self, cargo, in_workspace};

/// The variables that pass through `sudo`, apart from the project's own.
const KEPT_VARIABLES: [&str; 8] = [
    "CARGO_HOME",
    "CARGO_TARGET_DIR",
    "CI",
    "RUSTFLAGS",
    "RUSTUP_HOME",
    "RUSTUP_TOOLCHAIN",
    "RUST_BACKTRACE",
    "RUST_LOG",
];

/// Runs a command. When standard input closes, it removes the directory `$0` and ends the command. So the tests end with xtask, however that
/// ends. The kernel's signal for a parent's death does not pass `sudo`.
const UNTIL_INPUT_ENDS: &str = r#"exec 3<&0
setpriv --pdeathsig=KILL sh -c 'cat; rm -rf "$0"; kill $PPID' "$0" <&3 &
exec "$@" 3<&- </dev/null"#;

#[derive(Clone)]
pub struct Test {
    /// nextest's ID of the test program, such as `quorum::model`.
    pub binary: String,
    pub name: String,
    /// False if the test is ignored, or if the length or the user's filter leaves it out.
    pub is_selected: bool,
}

/// Built test programs.
pub struct Programs {
    nextest: PathBuf,
    /// Has cargo's descriptions of the workspace and the build, and the template clusters.
    scratch: TempDir,
    length: Length,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Listing {
    rust_suites: BTreeMap<String, ListedProgram>,
}

#[derive(Deserialize)]
struct ListedProgram {
    testcases: BTreeMap<String, serde_json::Value>,
}

impl Programs {
    /// Builds the tests that these arguments of cargo select.
    pub fn build(selection: &[String], length: Length) -> Result<Programs> {
        let (nextest, scratch) = (setup::install_nextest()?, tempfile::tempdir()?);
        let workspace = scratch.path().join("workspace.json");
        fs::write(
            &workspace,
            capture(&mut cargo(&["metadata", "--format-version=1", "--no-deps"]))?,
        )?;
        let mut build = in_workspace(&nextest);
        build
            .args([
                "nextest",
                "list",
                "--list-type=binaries-only",
                "--message-format=json",
            ])
            .args(selection)
            .env("RUSTC_WRAPPER", workspace_root().join("xtask/rustc-for-tests"))
            .stderr(Stdio::inherit());
        fs::write(scratch.path().join("build.json"), capture(&mut build)?)?;
        Ok(Programs {
            nextest,
            scratch,
            length,
        })
    }

    fn add_arguments(&self, action: &str, command: &mut Command) {
        command
            .args(["nextest", action, self.length.profile(), "--cargo-metadata"])
            .arg(self.scratch.path().join("workspace.json"))
            .arg("--binaries-metadata")
            .arg(self.scratch.path().join("build.json"));
    }

    pub fn list(&self, filter: Option<&str>) -> Result<Vec<Test>> {
        let mut command = in_workspace(&self.nextest);
        self.add_arguments("list", &mut command);
        command
            .arg("--message-format=json")
            .args(filter.map(|filter| format!("--filterset={filter}")));
        let listing: Listing = serde_json::from_str(&capture(&mut command)?)?;
        let tests = listing.rust_suites.into_iter().flat_map(|(binary, program)| {
            program.testcases.into_iter().map(move |(name, case)| Test {
                binary: binary.clone(),
                name,
                is_selected: case["filter-match"]["status"] == "matches",
            })
        });
        Ok(tests.collect())
    }

    /// Runs exactly these tests. Their results go to the journal that the environment names.
    pub fn run(&self, tests: &[&Test], environment: &[(&str, OsString)], needs_root: bool) -> Result<()> {
        let mut command = if needs_root {
            environment_as_root()?
        } else {
            in_workspace("env")
        };
        command.args(environment.iter().map(|(name, value)| assignment(name, value)));
        command.arg(assignment(
            "PG_QUORUM_TEST_TEMPLATES",
            &self.scratch.path().into(),
        ));
        command
            .args(["sh", "-c", UNTIL_INPUT_ENDS])
            .arg(self.scratch.path());
        self.add_arguments("run", command.arg(&self.nextest));
        for Test { binary, name, .. } in tests {
            command.arg(format!("--filterset=binary_id(={binary}) & test(={name})"));
        }
        let (input, _open_until_the_end) = std::io::pipe()?;
        command
            .stdin(input)
            .status()
            .context("start cargo-nextest")
            .map(drop)
    }
}

/// Returns `env` as root, with the caller's settings.
fn environment_as_root() -> Result<Command> {
    // nextest would create these for root.
    for profile in ["short", "default", "full"] {
        fs::create_dir_all(workspace_root().join("target/nextest").join(profile))?;
    }
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/sbin:/sbin");
    let kept = KEPT_VARIABLES
        .into_iter()
        .filter_map(|name| Some(assignment(name, &std::env::var_os(name)?)));
    let mut command = as_root("env")?;
    command
        .current_dir(workspace_root())
        .arg(assignment("PATH", &path))
        .args(kept)
        .args(
            super::settings()
                .iter()
                .map(|(name, value)| assignment(name, value)),
        );
    Ok(command)
}

fn assignment(name: &str, value: &OsString) -> OsString {
    OsString::from_iter([name.as_ref(), "=".as_ref(), value.as_os_str()])
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn a_run_ends_with_its_input() {
        let scratch = tempfile::tempdir().unwrap();
        let mut shell = Command::new("sh");
        shell
            .args(["-c", UNTIL_INPUT_ENDS])
            .arg(scratch.path())
            .args(["sleep", "600"]);
        assert_eq!(shell.stdin(Stdio::null()).status().unwrap().signal(), Some(15));
        assert!(!scratch.path().exists());
    }
}
