//! The test suites and how they run.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use clap::Args;
use deployment::{Binaries, Release, capture, workspace_root};
use types::PgMajor;

use super::length::Length;
use super::tally::{Tally, TestOutput};
use crate::setup::cargo;
use crate::{package, report, setup};

/// The seeds of the simulations.
#[derive(Args, Clone, Copy, PartialEq, Eq, Default)]
pub struct Seeds {
    /// Run the suites `sim`, `sim_protocol` and `sim_supervisor` with this many seeds [default for the first two: 1000;
    /// with --full, 10000 and 100000].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    seeds: Option<u32>,
    /// Begin with this seed, to continue an earlier run [default: 1].
    #[arg(long, value_name = "SEED", requires = "seeds")]
    first_seed: Option<u32>,
    /// Replay this seed in these suites.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u32>,
}

impl Seeds {
    /// Passes the seeds to a test program.
    fn pass_to(self, test: &mut Command) {
        if let Some(seeds) = self.seeds {
            test.env("PG_QUORUM_TEST_SEEDS", seeds.to_string());
        }
        if let Some(first) = self.first_seed {
            test.env("PG_QUORUM_TEST_FIRST_SEED", first.to_string());
        }
        if let Some(seed) = self.seed {
            test.env("PG_QUORUM_TEST_SEED", seed.to_string())
                .arg("with_any_seed");
        }
    }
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
    /// The console's bundle, and the linters of other languages than Rust.
    Web,
    /// Helm's linter.
    Chart,
    /// Tests of the crates, without servers.
    Unit,
    /// The model of the protocol, with its figures. It is also part of `Unit`.
    Model,
    /// The simulation of the protocol, with its figures. It is also part of `Unit`.
    ProtocolSimulation(Seeds),
    /// The simulation of the supervisor's decisions. It is also part of `Unit`.
    SupervisorSimulation(Seeds),
    /// A file or directory in tests/tests: whole nodes, mostly with real servers, one test at a time.
    System {
        name: String,
        major: PgMajor,
        /// `None` unless it is the simulation of nodes.
        seeds: Option<Seeds>,
    },
}

/// When a suite runs: see `lanes`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Checks,
    Lanes,
    /// It tests no time limits, and so may take as long as it likes.
    Background,
}

/// The system suites' programs. They run without cargo, which would wait for other builds.
pub struct Executables(BTreeMap<String, PathBuf>);

/// The system suite whose machines are simulated.
const SIMULATION: &str = "sim";
/// System suites that need neither `quorumd` nor the extension.
const SELF_CONTAINED: [&str; 2] = ["redo", SIMULATION];
/// System suites that run only when they are named, because they install or build what nothing else needs.
const ON_REQUEST: [&str; 3] = ["extensions", "source_build", "upgrade"];
/// System suites that use all major versions. A short run leaves them out.
const OF_ALL_VERSIONS: [&str; 2] = ["packages", "versions"];
/// System suites that install a browser or other languages. A short run leaves them out.
const WITH_LARGE_TOOLS: [&str; 2] = ["console", "drivers"];
/// System suites that need the operator. A short run leaves them out, and a full run has them on one major version.
const OF_KUBERNETES: [&str; 3] = ["images", "kubelet", "kubernetes"];
/// Each test of the suite `kubernetes` has its own network, and mostly waits. A cluster takes about 1.5 GB of memory.
const CLUSTERS_AT_A_TIME: &str = "3";
const DRIVER_PACKAGES: [&str; 4] = [
    "default-jdk-headless",
    "libpostgresql-jdbc-java",
    "python3-asyncpg",
    "python3-psycopg",
];
/// A suite and one of its ignored tests. The suite `upgrade` runs it, because it needs an earlier release.
const BORROWED_BY_UPGRADE: (&str, &str) = (
    "replica_faults",
    "foreign_log::a_writer_of_the_earlier_release_is_trusted_after_its_first_commit",
);
/// System suites that always run on the major version of the earlier releases' data.
const OF_RELEASES: [&str; 2] = ["releases", "upgrade"];
/// System suites that run PostgreSQL's own regression tests.
const NEED_POSTGRES_SOURCE: [&str; 5] = ["extensions", "gateway", "recovery", "redo", "regress"];

/// Returns all suites for one major version.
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
                "--features=pg-quorum-tests/bench,operator/kubernetes",
                "--",
                "-D",
                "warnings",
            ],
        },
        Suite::Web,
        Suite::Chart,
        Suite::Unit,
        Suite::Model,
        Suite::ProtocolSimulation(seeds),
        Suite::SupervisorSimulation(seeds),
    ];
    let directory = workspace_root().join("tests/tests");
    let entries = fs::read_dir(&directory).with_context(|| format!("read {}", directory.display()))?;
    // A test is a file, or a directory with a main.rs.
    let stem = |path: PathBuf| {
        let is_test = path.extension().is_some_and(|end| end == "rs") || path.join("main.rs").is_file();
        is_test
            .then(|| path.file_stem()?.to_str().map(str::to_owned))
            .flatten()
    };
    let mut names: Vec<String> = entries.filter_map(|entry| stem(entry.ok()?.path())).collect();
    names.sort();
    suites.extend(names.into_iter().map(|name| Suite::System {
        seeds: (name == SIMULATION).then_some(seeds),
        major: if OF_RELEASES.contains(&name.as_str()) {
            Release::MAJOR
        } else {
            major
        },
        name,
    }));
    Ok(suites)
}

impl Suite {
    pub fn name(&self) -> &str {
        match self {
            Suite::Check { name, .. } | Suite::Optional { name, .. } => name,
            Suite::Web => "web",
            Suite::Chart => "chart",
            Suite::Unit => "unit",
            Suite::Model => "model",
            Suite::ProtocolSimulation(_) => "sim_protocol",
            Suite::SupervisorSimulation(_) => "sim_supervisor",
            Suite::System { name, .. } => name,
        }
    }

    pub fn takes_seeds(&self) -> bool {
        matches!(
            self,
            Suite::ProtocolSimulation(_)
                | Suite::SupervisorSimulation(_)
                | Suite::System { seeds: Some(_), .. }
        )
    }

    /// Whether the suite runs when none is named.
    pub fn is_usual(&self, length: Length) -> bool {
        !matches!(
            self,
            Suite::Model | Suite::ProtocolSimulation(_) | Suite::SupervisorSimulation(_)
        ) && !ON_REQUEST.contains(&self.name())
            && (length == Length::Full
                || !OF_ALL_VERSIONS.contains(&self.name())
                    && !WITH_LARGE_TOOLS.contains(&self.name())
                    && !OF_KUBERNETES.contains(&self.name()))
    }

    /// Returns the suite for a further major version, if it runs there.
    pub fn repeated_on(&self, major: PgMajor) -> Option<Suite> {
        let name = self.name();
        let depends_on_version = matches!(self, Suite::System { seeds: None, .. })
            && !OF_ALL_VERSIONS.contains(&name)
            && !OF_KUBERNETES.contains(&name)
            && !OF_RELEASES.contains(&name);
        depends_on_version.then(|| Suite::System {
            name: name.to_owned(),
            major,
            seeds: None,
        })
    }

    pub fn stage(&self) -> Stage {
        match self {
            Suite::Check { .. } | Suite::Optional { .. } | Suite::Web | Suite::Chart => Stage::Checks,
            Suite::Unit | Suite::System { seeds: None, .. } => Stage::Lanes,
            Suite::Model
            | Suite::ProtocolSimulation(_)
            | Suite::SupervisorSimulation(_)
            | Suite::System { .. } => Stage::Background,
        }
    }

    /// Installs and builds what the suite needs.
    ///
    /// # Errors
    /// The failure of any of these steps.
    pub fn prepare(&self, length: Length) -> Result<()> {
        let (name, major) = match self {
            Suite::System { name, major, .. } => (name.as_str(), *major),
            Suite::Unit => return deployment::run(unit_tests().arg("--no-run")),
            _ => return Ok(()),
        };
        if !SELF_CONTAINED.contains(&name) {
            setup::prepare_postgres(major)?;
        }
        let has_long_forwarding_tests = name == "forwarding" && length != Length::Short;
        if NEED_POSTGRES_SOURCE.contains(&name) || has_long_forwarding_tests {
            setup::prepare_postgres_source(&setup::install_postgres(major)?)?;
        }
        match name {
            "archive" => setup::install_seaweedfs().map(drop),
            "console" => setup::install_console_tools(),
            "doctor" => setup::install_promtool(),
            "drivers" => {
                // Debian's npm conflicts with other builds of Node.js.
                if capture(Command::new("npm").arg("--version")).is_err() {
                    setup::install_tools(&["npm"])?;
                }
                setup::install_tools(&DRIVER_PACKAGES)
            }
            "extensions" => setup::install_extension_packages(|_| true),
            "forwarding" if has_long_forwarding_tests => setup::install_django(),
            "images" => package::prepare_images_test(major),
            "kubelet" => {
                setup::install_kubernetes()?;
                package::prepare_kubelet_test(major)
            }
            "kubernetes" => {
                setup::install_kubernetes()?;
                setup::install_seaweedfs()?;
                setup::install_promtool()?;
                setup::build_operator()?;
                deployment::run(setup::cargo_for_operator("test").arg("--no-run"))
            }
            "packages" => package::prepare_test(),
            "source_build" => setup::install_source_build(&Binaries::of(major)),
            "upgrade" => {
                setup::install_tools(&["git"])?;
                Release::ALL
                    .into_iter()
                    .try_for_each(|release| setup::install_release(release, &Binaries::of(major)))
            }
            "versions" => PgMajor::ALL
                .into_iter()
                .try_for_each(|major| setup::prepare_postgres(major).map(drop)),
            _ => Ok(()),
        }
    }

    /// Runs the suite and passes its output on to `print`, line by line.
    ///
    /// # Errors
    /// Cargo cannot be started. Failing tests are counted, not returned as an error.
    pub fn run(
        &self,
        executables: &Executables,
        length: Length,
        port_base: u16,
        print: &mut dyn FnMut(&str),
    ) -> Result<Tally> {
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
            Suite::Web => setup::check_web().map(|()| Tally::one("web", true)),
            Suite::Chart => Ok(match setup::check_chart()? {
                true => Tally::one("chart", true),
                false => Tally::default(),
            }),
            Suite::Unit => count_tests("unit", &mut unit_tests(), print),
            Suite::Model => count_tests(self.name(), &mut protocol_test("model", length), print),
            Suite::ProtocolSimulation(seeds) => {
                let mut command = protocol_test("simulation", length);
                seeds.pass_to(&mut command);
                // The simulation of succession takes several times as long for each seed.
                command.args(seeds.seeds.map(|_| "--skip=succession::"));
                count_tests(self.name(), &mut command, print)
            }
            Suite::SupervisorSimulation(seeds) => {
                let mut command = unit_tests();
                command.args(["--test=decisions", "--", "--nocapture"]);
                length.pass_to(self.name(), &mut command);
                seeds.pass_to(&mut command);
                count_tests(self.name(), &mut command, print)
            }
            Suite::System { name, major, seeds } => {
                let program = executables.path(name)?;
                let mut command = system_test(program, *major, port_base);
                if name == "kubernetes" && length != Length::Full {
                    command.env("RUST_TEST_THREADS", CLUSTERS_AT_A_TIME);
                }
                length.pass_to(name, command.args(length.skipped_modules(program)?));
                if let Some(seeds) = seeds {
                    seeds.pass_to(&mut command);
                }
                let mut tally = count_tests(name, &mut command, print)?;
                if name == "kubernetes" {
                    tally.add(&count_tests(name, &mut setup::cargo_for_operator("test"), print)?);
                }
                if name == "upgrade" {
                    let (suite, test) = BORROWED_BY_UPGRADE;
                    let mut command = system_test(executables.path(suite)?, *major, port_base);
                    tally.add(&count_tests(name, command.args(["--ignored", test]), print)?);
                }
                Ok(tally)
            }
        }
    }
}

impl std::fmt::Display for Suite {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Suite::System { name, major, .. } => write!(formatter, "{name} on {major}"),
            _ => formatter.write_str(self.name()),
        }
    }
}

impl Executables {
    fn path(&self, suite: &str) -> Result<&PathBuf> {
        self.0.get(suite).context("cargo has built no such test")
    }

    /// Builds the system suites among `suites`.
    ///
    /// # Errors
    /// The compiler's.
    pub fn build(suites: &[Suite]) -> Result<Executables> {
        let system = suites
            .iter()
            .filter(|suite| matches!(suite, Suite::System { .. }));
        let mut names: Vec<&str> = system.map(Suite::name).collect();
        if names.contains(&"upgrade") {
            names.push(BORROWED_BY_UPGRADE.0);
        }
        let targets: Vec<String> = names.iter().map(|name| format!("--test={name}")).collect();
        if targets.is_empty() {
            return Ok(Executables(BTreeMap::new()));
        }
        report::step("Building the system suites");
        // A single package has other features than the workspace, and its dependencies would be built again.
        let mut command = cargo_for_tests(&[
            "build",
            "--release",
            "--workspace",
            "--message-format=json-render-diagnostics",
        ]);
        let messages = capture(command.args(targets).stderr(Stdio::inherit()))?;
        let executable = |line| {
            let message: serde_json::Value = serde_json::from_str(line).ok()?;
            Path::new(message["manifest_path"].as_str()?)
                .strip_prefix(workspace_root().join("tests"))
                .ok()?;
            Some((
                message["target"]["name"].as_str()?.to_owned(),
                message["executable"].as_str()?.into(),
            ))
        };
        Ok(Executables(messages.lines().filter_map(executable).collect()))
    }
}

fn system_test(program: &Path, major: PgMajor, port_base: u16) -> Command {
    // A killed server cannot start again until it is reaped, which process 1 of a container may take seconds to do.
    let mut command = Command::new("tini");
    command
        .args(["-s", "--"])
        .arg(program)
        .current_dir(workspace_root().join("tests"))
        .arg("--nocapture")
        .env("RUST_TEST_THREADS", "1")
        .env("PG_QUORUM_TEST_PORT_BASE", port_base.to_string())
        .env(Binaries::MAJOR_VARIABLE, major.to_string());
    command
}

fn unit_tests() -> Command {
    let mut command = cargo_for_tests(&["test", "--release", "--no-fail-fast", "--workspace"]);
    command.arg("--exclude=pg-quorum-tests");
    command
}

fn cargo_for_tests(arguments: &[&str]) -> Command {
    let mut command = cargo(arguments);
    command.env("RUSTC_WRAPPER", workspace_root().join("xtask/rustc-for-tests"));
    command
}

/// A cargo command for one test of `crates/quorum`, which builds quickly without the rest of the workspace.
fn protocol_test(name: &str, length: Length) -> Command {
    let mut command = cargo(&["test", "--release", "--package", "quorum", "--test", name]);
    command.args(["--", "--test-threads=1", "--nocapture"]);
    length.pass_to(name, &mut command);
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
