//! The suites: their names, their tests, and the runs that include them.

use std::fs;

use anyhow::{Context, Result};
use deployment::{Release, run, workspace_root};
use types::PgMajor;

use super::length::Length;
use super::nextest::Test;
use super::semver;
use crate::setup::{self, cargo};

/// The start of the system test programs' IDs in nextest.
const SYSTEM_PROGRAMS: &str = "pg-quorum-tests::";
/// Parts of `unit` that print their figures when they are named, each with its test program.
const UNIT_PARTS: [(&str, &str); 3] = [
    ("model", "model"),
    ("sim_protocol", "simulation"),
    ("sim_supervisor", "decisions"),
];
/// Suites that run only when they are named, because they install or build what nothing else needs.
const ON_REQUEST: [&str; 2] = ["extensions", "source_build"];
/// Suites that a short run leaves out, because they need large tools or further builds.
const NOT_IN_SHORT_RUNS: [&str; 10] = [
    "console", "drivers", "images", "kubelet", "life", "packages", "semver", "systemd", "upgrade", "versions",
];
/// System suites that a full run does not repeat for each major version.
const ON_ONE_VERSION: [&str; 9] = [
    "images",
    "kubelet",
    "kubernetes",
    "life",
    "manual",
    "packages",
    "sim",
    "systemd",
    "versions",
];
/// System suites that always run on the major version of the earlier releases' data.
const OF_RELEASES: [&str; 2] = ["releases", "upgrade"];

/// One named part of the tests.
#[derive(Clone)]
pub struct Suite {
    pub name: String,
    pub kind: Kind,
}

#[derive(Clone)]
pub enum Kind {
    /// It passes or fails as a whole.
    Check(fn() -> Result<()>),
    /// Tests of the crates, without servers: those of one test program, or all.
    Unit(Option<&'static str>),
    /// The operator's unit tests, which are built apart.
    Operator,
    /// A module of this program in `tests/tests`: whole nodes, mostly with real servers.
    System(String),
}

pub fn all() -> Result<Vec<Suite>> {
    let parts = UNIT_PARTS.map(|(name, program)| (name, Kind::Unit(Some(program))));
    let fixed = [
        (
            "fmt",
            Kind::Check(|| run(&mut cargo(&["fmt", "--all", "--check"]))),
        ),
        (
            "deny",
            Kind::Check(|| run(cargo(&["deny", "--offline", "check"]).args(["licenses", "bans", "sources"]))),
        ),
        ("clippy", Kind::Check(clippy)),
        ("web", Kind::Check(setup::check_web)),
        ("chart", Kind::Check(setup::check_chart)),
        ("semver", Kind::Check(semver::check)),
        ("unit", Kind::Unit(None)),
        ("operator", Kind::Operator),
    ];
    let fixed = fixed.into_iter().chain(parts).map(|(name, kind)| Suite {
        name: name.to_owned(),
        kind,
    });
    Ok(fixed.chain(system_suites()?).collect())
}

fn clippy() -> Result<()> {
    run(cargo(&["clippy", "--release", "--workspace", "--all-targets"])
        .args(setup::workspace_features())
        .args([
            "--features=pg-quorum-tests/bench,operator/kubernetes",
            "--",
            "-D",
            "warnings",
        ]))
}

fn system_suites() -> Result<Vec<Suite>> {
    let mut suites = Vec::new();
    for program in fs::read_dir(workspace_root().join("tests/tests"))? {
        let program = program?;
        let main = program.path().join("main.rs");
        let text = fs::read_to_string(&main).with_context(|| {
            format!(
                "read {}: a suite is a module of a program in tests/tests",
                main.display()
            )
        })?;
        let modules = text
            .lines()
            .filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'));
        suites.extend(modules.map(|name| Suite {
            name: name.to_owned(),
            kind: Kind::System(program.file_name().display().to_string()),
        }));
    }
    suites.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(suites)
}

impl Suite {
    /// Whether the suite runs when none is named.
    pub fn is_usual(&self, length: Length) -> bool {
        let name = self.name.as_str();
        !matches!(self.kind, Kind::Unit(Some(_)))
            && !ON_REQUEST.contains(&name)
            && (length == Length::Full || !NOT_IN_SHORT_RUNS.contains(&name))
    }

    /// Returns the versions on which a system suite runs. The first of `majors` is preferred.
    pub fn majors<'a>(&self, majors: &'a [PgMajor]) -> &'a [PgMajor] {
        match self.name.as_str() {
            name if OF_RELEASES.contains(&name) => &[Release::MAJOR],
            name if ON_ONE_VERSION.contains(&name) => &majors[..1],
            _ => majors,
        }
    }

    /// Whether a test of the suite's build belongs to it.
    pub fn contains(&self, test: &Test) -> bool {
        let is_system_test = test.binary.starts_with(SYSTEM_PROGRAMS);
        match &self.kind {
            Kind::Check(_) => false,
            Kind::Operator => true,
            Kind::Unit(None) => !is_system_test,
            Kind::Unit(Some(program)) => test.binary.ends_with(&format!("::{program}")),
            // Only `upgrade` builds the earlier releases.
            Kind::System(_) if test.name.contains("::needs_earlier_releases::") => self.name == "upgrade",
            Kind::System(_) => is_system_test && test.name.starts_with(&format!("{}::", self.name)),
        }
    }

    /// Returns cargo's arguments that select the suite's programs in the workspace.
    pub fn targets(&self) -> Vec<String> {
        match &self.kind {
            Kind::Check(_) | Kind::Operator => Vec::new(),
            Kind::Unit(None) => vec!["--tests".to_owned()],
            Kind::Unit(Some(program)) => vec![format!("--test={program}")],
            Kind::System(program) if self.name == "upgrade" => {
                vec![format!("--test={program}"), "--test=replication".to_owned()]
            }
            Kind::System(program) => vec![format!("--test={program}")],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suites_have_unique_names_and_the_lists_name_no_others() {
        let suites = all().unwrap();
        let listed = [&ON_REQUEST[..], &NOT_IN_SHORT_RUNS, &ON_ONE_VERSION, &OF_RELEASES].concat();
        for name in suites.iter().map(|suite| suite.name.as_str()).chain(listed) {
            assert_eq!(
                suites.iter().filter(|suite| suite.name == name).count(),
                1,
                "{name}"
            );
        }
    }
}
