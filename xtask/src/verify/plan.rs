//! The checks and tests of a run, in batches that each take one call of nextest.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt;

use anyhow::{Context, Result};
use deployment::Binaries;
use types::PgMajor;

use super::journal::Journal;
use super::nextest::{Programs, Test};
use super::prepare::prepare;
use super::suites::{Kind, Suite};
use super::{TestOptions, requirements};
use crate::{report, setup};

/// Batches run in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Batch {
    Checks,
    Unit,
    Operator,
    System(PgMajor),
}

impl Batch {
    pub fn major(self) -> Option<PgMajor> {
        match self {
            Batch::System(major) => Some(major),
            Batch::Checks | Batch::Unit | Batch::Operator => None,
        }
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Batch::Checks => formatter.write_str("checks"),
            Batch::Unit => formatter.write_str("unit"),
            Batch::Operator => formatter.write_str("operator"),
            Batch::System(major) => write!(formatter, "postgres-{major}"),
        }
    }
}

/// A check, or a test on one version of PostgreSQL.
pub struct Case {
    pub suite: Suite,
    pub batch: Batch,
    pub test: Test,
    /// The requirement that keeps a selected test from running here.
    pub missing: Option<&'static str>,
}

impl Case {
    /// Returns its name in the journal.
    pub fn id(&self) -> String {
        format!("{} {} {}", self.batch, self.test.binary, self.test.name)
    }

    pub fn is_skipped(&self) -> bool {
        !self.test.is_selected || self.missing.is_some()
    }
}

pub struct Plan<'a> {
    options: &'a TestOptions,
    workspace: Option<Programs>,
    operator: Option<Programs>,
    pub cases: Vec<Case>,
}

impl<'a> Plan<'a> {
    /// Builds the suites' programs, and lists their tests.
    pub fn new(suites: &[Suite], options: &'a TestOptions) -> Result<Plan<'a>> {
        let (workspace, operator) = (
            build_workspace(suites, options)?,
            build_operator(suites, options)?,
        );
        let list = |programs: &Option<Programs>| match programs {
            Some(programs) => programs.list(options.filter.as_deref()),
            None => Ok(Vec::new()),
        };
        let (of_workspace, of_operator) = (list(&workspace)?, list(&operator)?);
        let mut plan = Plan {
            options,
            workspace,
            operator,
            cases: Vec::new(),
        };
        for suite in suites {
            match suite.kind {
                Kind::Check(_) => {
                    let check = Test {
                        binary: "xtask".to_owned(),
                        name: suite.name.clone(),
                        is_selected: options.filter.is_none(),
                    };
                    plan.add(suite, Batch::Checks, check);
                }
                Kind::Unit(_) => plan.add_from(&of_workspace, suite, Batch::Unit),
                Kind::Operator => plan.add_from(&of_operator, suite, Batch::Operator),
                Kind::System(_) => {
                    for major in suite.majors(&options.majors()) {
                        plan.add_from(&of_workspace, suite, Batch::System(*major));
                    }
                }
            }
        }
        // `unit` may be named together with its parts.
        let mut seen = BTreeSet::new();
        plan.cases.retain(|case| seen.insert(case.id()));
        Ok(plan)
    }

    fn add_from(&mut self, tests: &[Test], suite: &Suite, batch: Batch) {
        for test in tests.iter().filter(|test| suite.contains(test)) {
            self.add(suite, batch, test.clone());
        }
    }

    fn add(&mut self, suite: &Suite, batch: Batch, mut test: Test) {
        test.is_selected &= !self.options.seeds.excludes(&suite.name, &test.name);
        let missing =
            requirements::missing(&suite.name, &test.name, batch.major()).filter(|_| test.is_selected);
        self.cases.push(Case {
            suite: suite.clone(),
            batch,
            test,
            missing,
        });
    }

    /// Runs these cases. If a suite cannot be prepared, its tests get no result, and the others still run.
    pub fn run(&self, cases: &[&Case], journal: &Journal) -> Result<()> {
        let mut batches = BTreeMap::<Batch, Vec<&Case>>::new();
        for suite in
            cases.chunk_by(|one, other| (&one.suite.name, one.batch) == (&other.suite.name, other.batch))
        {
            let (first, name) = (suite[0], &suite[0].suite.name);
            if let Kind::Check(check) = first.suite.kind {
                report::step(&format!("Check {name}"));
                journal.record(&first.id(), succeeds(name, check()))?;
                continue;
            }
            let prepared = first
                .batch
                .major()
                .map_or(Ok(()), |major| prepare(name, major, self.options.length()));
            if succeeds(name, prepared) {
                batches.entry(first.batch).or_default().extend(suite);
            }
        }
        batches
            .iter()
            .try_for_each(|(batch, cases)| self.run_batch(*batch, cases, journal))
    }

    fn run_batch(&self, batch: Batch, cases: &[&Case], journal: &Journal) -> Result<()> {
        report::step(&format!("Running {} tests: {batch}", cases.len()));
        if self.options.full {
            report::detail(
                "If you interrupt this, the running tests fail. Repeat the command to continue with them.",
            );
        }
        let is_system = batch.major().is_some();
        let mut environment: Vec<(&str, OsString)> = vec![
            (
                "PG_QUORUM_TEST_JOURNAL",
                std::path::absolute(journal.path())?.into(),
            ),
            ("PG_QUORUM_TEST_BATCH", batch.to_string().into()),
        ];
        let length = self.options.length().environment(is_system);
        environment.extend(length.iter().map(|(name, value)| (*name, value.into())));
        environment.extend(
            self.options
                .seeds
                .environment()
                .map(|(name, value)| (name, value.into())),
        );
        environment.extend(
            batch
                .major()
                .map(|major| (Binaries::MAJOR_VARIABLE, major.to_string().into())),
        );
        let prints_figures = |case: &&Case| matches!(case.suite.kind, Kind::System(_) | Kind::Unit(Some(_)));
        if !self.options.suites.is_empty() && cases.iter().all(prints_figures) {
            environment.push(("NEXTEST_SUCCESS_OUTPUT", "immediate".into()));
        }
        let programs = if batch == Batch::Operator {
            &self.operator
        } else {
            &self.workspace
        };
        let tests = Vec::from_iter(cases.iter().map(|case| &case.test));
        programs
            .as_ref()
            .context("the tests are not built")?
            .run(&tests, &environment, is_system)
    }
}

fn succeeds(suite: &str, outcome: Result<()>) -> bool {
    outcome
        .inspect_err(|error| eprintln!("error: {suite}: {error:#}"))
        .is_ok()
}

fn build_workspace(suites: &[Suite], options: &TestOptions) -> Result<Option<Programs>> {
    let targets = BTreeSet::from_iter(suites.iter().flat_map(Suite::targets));
    if targets.is_empty() {
        return Ok(None);
    }
    report::step("Building the tests");
    // A single package has other features than the workspace, and its dependencies would be built again.
    let mut selection = vec!["--release".to_owned(), "--workspace".to_owned()];
    selection.extend(targets.into_iter().chain(setup::workspace_features()));
    Programs::build(&selection, options.length()).map(Some)
}

fn build_operator(suites: &[Suite], options: &TestOptions) -> Result<Option<Programs>> {
    if !suites.iter().any(|suite| matches!(suite.kind, Kind::Operator)) {
        return Ok(None);
    }
    report::step("Building the operator's tests");
    let selection = ["--cargo-profile=operator"].into_iter().chain(setup::OPERATOR);
    Programs::build(&Vec::from_iter(selection.map(str::to_owned)), options.length()).map(Some)
}
