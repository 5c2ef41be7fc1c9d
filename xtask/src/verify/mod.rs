//! `cargo xtask test`: the checks, the unit tests, and the whole-system suites.

mod journal;
mod length;
mod nextest;
mod plan;
mod prepare;
mod requirements;
mod seeds;
mod semver;
mod suites;
mod summary;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use clap::Args;
use deployment::{Binaries, as_root};
use types::PgMajor;

use self::journal::Journal;
use self::length::Length;
use self::plan::{Case, Plan};
use self::seeds::{SIMULATIONS, Seeds};
use self::suites::{Kind, Suite};
use crate::{report, setup};

#[derive(Args)]
pub struct TestOptions {
    /// Run these suites, including their long tests. --list names them [default: a short form of all but `console`, `drivers`,
    /// `extensions`, `images`, `kubelet`, `life`, `packages`, `semver`, `source_build`, `systemd`, `upgrade` and `versions`].
    suites: Vec<String>,
    /// Run at full length: every round, every subset. If no suite is named, run all but `extensions` and `source_build`.
    /// Repeat the command to continue a run that was interrupted or has failed.
    #[arg(long)]
    full: bool,
    /// List the tests that have not yet passed at full length on these sources, and exit.
    #[arg(long, requires = "full", conflicts_with = "list")]
    remaining: bool,
    /// Run the system suites on this major version of PostgreSQL only: 15 to 18 [default: the distribution's; all
    /// four with --full if no suite is named].
    #[arg(long, value_name = "VERSION")]
    postgres: Option<PgMajor>,
    /// Run only the tests that match this filterset of cargo-nextest, such as 'test(switchover)'.
    #[arg(long, short = 'E', value_name = "FILTERSET")]
    filter: Option<String>,
    #[command(flatten)]
    seeds: Seeds,
    /// List the suites and exit.
    #[arg(long)]
    list: bool,
}

impl TestOptions {
    fn length(&self) -> Length {
        match (self.full, self.suites.is_empty()) {
            (true, _) => Length::Full,
            (false, true) => Length::Short,
            (false, false) => Length::Normal,
        }
    }

    /// Returns the versions for the system suites, the preferred one first.
    fn majors(&self) -> Vec<PgMajor> {
        let first = self.postgres.unwrap_or_else(|| Binaries::locate().major);
        let mut majors = vec![first];
        if self.full && self.suites.is_empty() && self.postgres.is_none() {
            majors.extend(PgMajor::ALL.into_iter().filter(|other| *other != first));
        }
        majors
    }
}

/// Runs the suites and prints `N passed, N failed, N skipped`.
///
/// # Errors
/// An unknown suite, or a machine that cannot be set up. Failing tests are reported by the exit code, not as an error.
pub fn test(options: &TestOptions) -> Result<ExitCode> {
    let all = suites::all()?;
    if options.list {
        all.iter().for_each(|suite| println!("{}", suite.name));
        return Ok(ExitCode::SUCCESS);
    }
    let chosen = choose(all, options)?;
    if !options.remaining && chosen.iter().any(|suite| matches!(suite.kind, Kind::System(_))) {
        // If sudo needs a password, it asks now and not after the builds.
        as_root("cargo-nextest")?;
    }
    setup::prepare_workspace()?;
    let scratch = tempfile::tempdir()?;
    let temporary = || Journal::open(scratch.path().join("journal"));
    let journal = match options.full {
        true => Journal::of_sources(options.seeds).or_else(|error| {
            eprintln!("warning: this run cannot be continued: {error:#}");
            temporary()
        })?,
        false => temporary()?,
    };
    let plan = Plan::new(&chosen, options)?;
    ensure!(
        plan.cases.iter().any(|case| case.test.is_selected),
        "no test of these suites matches"
    );
    if options.remaining {
        return print_remaining(&plan.cases, &journal).map(|()| ExitCode::SUCCESS);
    }
    let pending = pending(&plan.cases, &journal)?;
    plan.run(&pending, &journal)?;
    report::step("Results");
    let has_passed = journal.passes()?;
    println!("{}", summary::summary(&plan.cases, &has_passed).join("\n"));
    Ok(match pending.iter().all(|case| has_passed(&case.id())) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn choose(mut suites: Vec<Suite>, options: &TestOptions) -> Result<Vec<Suite>> {
    let known = Vec::from_iter(suites.iter().map(|suite| suite.name.as_str()));
    if let Some(unknown) = options.suites.iter().find(|name| !known.contains(&name.as_str())) {
        bail!("unknown suite {unknown}: expected one of {}", known.join(", "));
    }
    let is_named = |suite: &str| options.suites.iter().any(|name| name == suite);
    if options.seeds != Seeds::default() && !SIMULATIONS.into_iter().any(is_named) {
        bail!("cannot use --seeds or --seed without the suite sim, sim_protocol or sim_supervisor");
    }
    suites.retain(|suite| match options.suites.is_empty() {
        true => suite.is_usual(options.length()),
        false => is_named(&suite.name) || suite.name == "operator" && is_named("kubernetes"),
    });
    Ok(suites)
}

/// Returns the cases that have yet to pass. If all have passed, the run starts over.
fn pending<'a>(cases: &'a [Case], journal: &Journal) -> Result<Vec<&'a Case>> {
    let has_passed = journal.passes()?;
    let runnable = cases.iter().filter(|case| !case.is_skipped());
    let (passed, pending): (Vec<_>, Vec<_>) = runnable.partition(|case| has_passed(&case.id()));
    if passed.is_empty() {
        return Ok(pending);
    }
    if pending.is_empty() {
        report::step("All of these tests have passed on these sources: starting over");
        passed.iter().try_for_each(|case| journal.forget(&case.id()))?;
        return Ok(passed);
    }
    report::step(&format!(
        "Continuing: {} tests have passed on these sources, and {} remain",
        passed.len(),
        pending.len()
    ));
    Ok(pending)
}

fn print_remaining(cases: &[Case], journal: &Journal) -> Result<()> {
    let has_passed = journal.passes()?;
    let selected = Vec::from_iter(cases.iter().filter(|case| case.test.is_selected));
    let remaining = Vec::from_iter(selected.iter().filter(|case| !has_passed(&case.id())));
    for case in &remaining {
        let reason = case.missing.map(|missing| format!(" needs {missing}"));
        println!("{}{}", case.id(), reason.unwrap_or_default());
    }
    report::step(&format!(
        "{} of {} tests have not yet passed",
        remaining.len(),
        selected.len()
    ));
    Ok(())
}

/// Returns the environment variables with which the caller configures the tests.
fn settings() -> BTreeMap<String, OsString> {
    let variables = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    variables
        .filter(|(name, _)| name.starts_with("PG_QUORUM_") || name.starts_with("NEXTEST_"))
        .collect()
}
