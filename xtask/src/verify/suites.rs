//! The test suites and how they run.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use clap::Args;
use deployment::{Binaries, workspace_root};
use types::PgMajor;

use super::tally::{Tally, TestOutput};
use crate::report;
use crate::setup::cargo;

/// The seeds of the simulation.
#[derive(Args, Clone, Copy, PartialEq, Eq, Default)]
pub struct Seeds {
    /// Run the suite `sim` with this many seeds [default: 1000, or 100000 with --full].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    seeds: Option<u32>,
    /// Replay this seed in the suite `sim`.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u32>,
}

/// One named part of the tests.
#[derive(Clone)]
pub enum Suite {
    /// A command that passes or fails as a whole.
    Check {
        name: &'static str,
        arguments: &'static [&'static str],
    },
    /// A check by a cargo subcommand, skipped if that is not installed.
    Optional {
        name: &'static str,
        program: &'static str,
        arguments: &'static [&'static str],
    },
    /// Tests of the crates, without servers.
    Unit,
    /// The model of the protocol, with its figures. It is also part of `Unit`.
    Model,
    /// The simulation of the protocol, with its figures. It is also part of `Unit`.
    Simulation(Seeds),
    /// A file or directory in tests/tests: real servers and nodes, one test at a time.
    System { name: String, major: PgMajor },
}

/// System suites of stock servers only: they need neither the nodes nor the extension.
const STOCK_ONLY: [&str; 1] = ["redo"];
/// System suites that run only when they are named, because they install packages that nothing else needs.
const ON_REQUEST: [&str; 1] = ["extensions"];
/// System suites that spend most of their time waiting for leases and timeouts.
const MOSTLY_WAITING: [&str; 6] = [
    "node_faults",
    "ownership",
    "quorum_loss",
    "recovery",
    "refusals",
    "tls",
];
/// Where the ports of a suite begin that runs beside the others, above theirs.
const BESIDE_PORT_BASE: &str = "18000";
/// System suites that run PostgreSQL's own regression tests.
const NEED_POSTGRES_SOURCE: [&str; 3] = ["recovery", "redo", "regress"];

/// Returns all suites in the order in which they run, the quick ones first.
pub fn all(seeds: Seeds, major: PgMajor) -> Result<Vec<Suite>> {
    let mut suites = vec![
        Suite::Check {
            name: "fmt",
            arguments: &["fmt", "--all", "--check"],
        },
        Suite::Optional {
            name: "deny",
            program: "cargo-deny",
            arguments: &["deny", "--offline", "check", "licenses", "bans", "sources"],
        },
        Suite::Check {
            name: "clippy",
            arguments: &[
                "clippy",
                "--release",
                "--workspace",
                "--all-targets",
                "--",
                "-D",
                "warnings",
            ],
        },
        Suite::Unit,
        Suite::Model,
        Suite::Simulation(seeds),
    ];
    let directory = workspace_root().join("tests/tests");
    let entries = fs::read_dir(&directory).with_context(|| format!("read {}", directory.display()))?;
    // A test is a file, or a directory with a main.rs.
    let stem = |path: std::path::PathBuf| {
        let is_test = path.extension().is_some_and(|end| end == "rs") || path.join("main.rs").is_file();
        is_test
            .then(|| path.file_stem()?.to_str().map(str::to_owned))
            .flatten()
    };
    let mut names: Vec<String> = entries.filter_map(|entry| stem(entry.ok()?.path())).collect();
    names.sort();
    suites.extend(names.into_iter().map(|name| Suite::System { name, major }));
    Ok(suites)
}

impl Suite {
    pub fn name(&self) -> &str {
        match self {
            Suite::Check { name, .. } | Suite::Optional { name, .. } => name,
            Suite::Unit => "unit",
            Suite::Model => "model",
            Suite::Simulation(_) => "sim",
            Suite::System { name, .. } => name,
        }
    }

    /// Whether the suite runs when none is named.
    pub fn is_usual(&self) -> bool {
        !matches!(self, Suite::Model | Suite::Simulation(_)) && !ON_REQUEST.contains(&self.name())
    }

    /// Whether the suite needs third-party extensions.
    pub fn needs_extensions(&self) -> bool {
        self.name() == "extensions"
    }

    /// Whether the suite needs the release build and the installed extension.
    pub fn needs_servers(&self) -> bool {
        matches!(self, Suite::System { name, .. } if !STOCK_ONLY.contains(&name.as_str()))
    }

    /// Whether the suite needs the server's source package.
    pub fn needs_postgres_source(&self) -> bool {
        NEED_POSTGRES_SOURCE.contains(&self.name())
    }

    /// Whether it may take as long as it likes: it tests no time limits, and shares nothing with the other suites.
    pub fn is_patient(&self) -> bool {
        STOCK_ONLY.contains(&self.name())
    }

    /// Whether it runs at the same time as other system suites.
    pub fn runs_beside_others(&self) -> bool {
        self.is_patient() || MOSTLY_WAITING.contains(&self.name())
    }

    /// Builds a system suite without running it.
    ///
    /// # Errors
    /// The compiler's.
    pub fn build(&self) -> Result<()> {
        deployment::run(&mut system_test(self.name(), &["--no-run"]))
    }

    /// Runs the suite and passes its output on to `print`, line by line.
    ///
    /// # Errors
    /// Cargo cannot be started. Failing tests are counted, not returned as an error.
    pub fn run(&self, full: bool, print: &mut dyn FnMut(&str)) -> Result<Tally> {
        match self {
            Suite::Check { name, arguments } => check(name, arguments),
            Suite::Optional {
                name,
                program,
                arguments,
            } => {
                let is_installed = Command::new(program)
                    .arg("--version")
                    .stdout(Stdio::null())
                    .stderr(Stdio::null())
                    .status()
                    .is_ok();
                if is_installed {
                    return check(name, arguments);
                }
                report::detail(&format!("{program} is not installed: skipped"));
                Ok(Tally::default())
            }
            Suite::Unit => {
                let arguments = [
                    "test",
                    "--release",
                    "--no-fail-fast",
                    "--workspace",
                    "--exclude",
                    "pg-quorum-tests",
                ];
                count_tests("unit", &mut cargo(&arguments), print)
            }
            Suite::Model => count_tests(self.name(), &mut protocol_test("model", full), print),
            Suite::Simulation(Seeds { seeds, seed }) => {
                let mut command = protocol_test("simulation", full);
                if let Some(seeds) = seeds {
                    // The simulation of succession takes several times as long for each seed.
                    command
                        .env("PG_QUORUM_TEST_SEEDS", seeds.to_string())
                        .arg("--skip=succession::");
                }
                if let Some(seed) = seed {
                    command
                        .env("PG_QUORUM_TEST_SEED", seed.to_string())
                        .arg("with_any_seed");
                }
                count_tests(self.name(), &mut command, print)
            }
            Suite::System { name, major } => {
                let mut command = system_test(name, &["--", "--test-threads=1", "--nocapture"]);
                command.env(Binaries::MAJOR_VARIABLE, major.to_string());
                if full {
                    command.env("PG_QUORUM_TEST_FULL", "1");
                }
                if self.runs_beside_others() {
                    command.env("PG_QUORUM_TEST_PORT_BASE", BESIDE_PORT_BASE);
                }
                count_tests(name, &mut command, print)
            }
        }
    }
}

/// A cargo command for one test of the system. It selects the whole workspace: a single package has other features, and
/// its dependencies would be built again.
fn system_test(name: &str, arguments: &[&str]) -> Command {
    let mut command = cargo(&["test", "--release", "--workspace", "--test", name]);
    command.args(arguments);
    command
}

/// A cargo command for one test of `crates/quorum`, which builds quickly without the rest of the workspace.
fn protocol_test(name: &str, full: bool) -> Command {
    let mut command = cargo(&["test", "--release", "--package", "quorum", "--test", name]);
    command.args(["--", "--test-threads=1", "--nocapture"]);
    if full {
        command.env("PG_QUORUM_TEST_FULL", "1");
    }
    command
}

/// Runs a command that counts as one test.
fn check(name: &str, arguments: &[&str]) -> Result<Tally> {
    let status = cargo(arguments)
        .stdin(Stdio::null())
        .status()
        .with_context(|| format!("start cargo {}", arguments.join(" ")))?;
    Ok(Tally::one(name, status.success()))
}

/// Runs `cargo test`, passes on its output, and counts the tests.
fn count_tests(name: &str, command: &mut Command, print: &mut dyn FnMut(&str)) -> Result<Tally> {
    let (reader, writer) = std::io::pipe().context("make a pipe")?;
    let mut child = command
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()
        .context("start cargo test")?;
    // The command also holds the pipe's writing ends. Unless it lets go of them, the output never ends.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut output = TestOutput::default();
    for line in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        print(&line);
        output.read_line(&line);
    }
    let mut tally = output.tally;
    let status = child.wait()?;
    if !status.success() && tally.failed == 0 {
        tally.add(&Tally::one(name, false));
    }
    Ok(tally)
}
