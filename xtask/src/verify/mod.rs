//! `cargo xtask test`: the checks, the unit tests, and the whole-system suites.

mod beside_others;
mod suites;
mod tally;

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, bail};
use clap::Args;
use deployment::Binaries;
use types::PgMajor;

use self::beside_others::BesideOthers;
use self::suites::{Seeds, Suite};
use self::tally::Tally;
use crate::{package, report, setup};

#[derive(Args)]
pub struct TestOptions {
    /// Run only these suites [default: all but `extensions`]: fmt, clippy, deny, unit, or a system suite, a file in
    /// tests/tests. `model` and `sim` are parts of `unit`, and print their figures when they are named.
    suites: Vec<String>,
    /// Run the system suites at full length: every round, every subset.
    #[arg(long)]
    full: bool,
    /// Run the system suites on this major version of PostgreSQL: 15, 17 or 18.
    #[arg(long, value_name = "VERSION", default_value_t = Binaries::locate().major)]
    postgres: PgMajor,
    #[command(flatten)]
    seeds: Seeds,
    /// List the suites and exit.
    #[arg(long)]
    list: bool,
}

/// Runs the suites and prints `N passed, N failed`.
///
/// # Errors
/// An unknown suite, or a machine that cannot be set up. Failing tests are reported by the exit code, not as an error.
pub fn test(options: &TestOptions) -> Result<ExitCode> {
    let all = suites::all(options.seeds, options.postgres)?;
    if options.list {
        for suite in &all {
            println!("{}", suite.name());
        }
        return Ok(ExitCode::SUCCESS);
    }
    let mut chosen = choose(all, &options.suites)?;
    if options.seeds != Seeds::default() && !chosen.iter().any(|suite| matches!(suite, Suite::Simulation(_)))
    {
        bail!("cannot use --seeds or --seed without the suite sim");
    }
    setup::prepare_workspace()?;
    let has_others = chosen
        .iter()
        .any(|suite| suite.needs_servers() && !suite.runs_beside_others());
    let beside: Vec<Suite> = chosen
        .extract_if(.., |suite| has_others && suite.runs_beside_others())
        .collect();
    let mut running = None;
    let mut tally = Tally::default();
    for suite in &chosen {
        if suite.needs_servers() && running.is_none() {
            setup::prepare_postgres(options.postgres)?;
            running = Some(BesideOthers::start(beside.clone(), options.full));
        }
        report::step(&format!("Suite {}", suite.name()));
        tally.add(&run(suite, options.full, &mut |line| println!("{line}"))?);
    }
    if let Some(running) = running {
        tally.add(&running.finish()?);
    }
    // Printed last, so that the end of the output is enough to find them.
    for reason in &tally.reasons {
        println!("{reason}");
    }
    for name in &tally.failures {
        println!("failed: {name}");
    }
    println!("{tally}");
    Ok(if tally.failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn run(suite: &Suite, full: bool, print: &mut dyn FnMut(&str)) -> Result<Tally> {
    let begin = Instant::now();
    let tally = match prepare(suite) {
        Ok(()) => suite.run(full, print)?,
        Err(error) => {
            report::detail(&format!("{error:#}"));
            Tally::one(suite.name(), false)
        }
    };
    report::detail(&format!(
        "{}: {tally} in {} s",
        suite.name(),
        begin.elapsed().as_secs()
    ));
    Ok(tally)
}

/// Prepares what this suite needs besides the packages and the build. If this fails, so does the suite, and the others
/// still run.
fn prepare(suite: &Suite) -> Result<()> {
    let Suite::System { name, major } = suite else {
        return Ok(());
    };
    if suite.needs_postgres_source() {
        setup::prepare_postgres_source(&setup::install_postgres(*major)?)?;
    }
    if name == "archive" {
        setup::install_seaweedfs()?;
    }
    if name == "packages" {
        package::prepare_test()?;
    }
    if name == "versions" {
        for major in PgMajor::ALL {
            setup::prepare_postgres(major)?;
        }
    }
    if suite.needs_extensions() {
        setup::install_extension_packages()?;
    }
    Ok(())
}

fn choose(all: Vec<Suite>, names: &[String]) -> Result<Vec<Suite>> {
    if names.is_empty() {
        return Ok(all.into_iter().filter(Suite::is_usual).collect());
    }
    if let Some(unknown) = names
        .iter()
        .find(|name| !all.iter().any(|suite| suite.name() == name.as_str()))
    {
        let known: Vec<&str> = all.iter().map(Suite::name).collect();
        bail!("unknown suite {unknown}: expected one of {}", known.join(", "));
    }
    Ok(all
        .into_iter()
        .filter(|suite| names.iter().any(|name| suite.name() == name))
        .collect())
}
