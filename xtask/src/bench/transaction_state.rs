//! Failovers and starts with 150 million commit timestamps, divided by those of a new cluster.
//!
//! `pg_resetwal` advances the counters, so the nodes store no old pages, and would send them as zeros.

use std::fs::{self, File};
use std::time::Instant;

use anyhow::{Context, Result};
use deployment::{Server, Settings, ShutdownMode, capture};
use types::SlruKind;

use super::BenchOptions;
use super::failover::{End, fail_over, retry};
use super::figure::Figures;
use super::psql::{fill, psql};
use super::setup::{Bench, Rig};
use super::standby::Standby;

const TRANSACTIONS: u64 = 150_000_000;
/// A file of `pg_xact`.
const FILE_BYTES: u64 = 32 * 8192;
const TRANSACTIONS_PER_FILE: u64 = FILE_BYTES * 4;
const FIGURES: [&str; 6] = [
    "failover",
    "planned_failover",
    "planned_failover_with_local_files",
    "start_after_stop",
    "start_after_crash",
    "new_replica",
];

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let options = BenchOptions {
        port_base: bench.options.port_base + 20,
        ..bench.options.clone()
    };
    let beside = Bench {
        options: &options,
        root: bench.root.clone(),
        ..bench.clone()
    };
    let (aged, young) = (bench.adopted("aged", age)?, beside.adopted("young", |_| Ok(()))?);
    for rig in [&aged, &young] {
        configure(&rig.server, rig)?;
        rig.server.start()?;
        // The server answers once its lease is confirmed.
        retry(|| psql(&rig.server, "CREATE EXTENSION pg_quorum"))?;
        fill(&rig.server, 1)?;
    }
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for _ in 0..bench.options.rounds {
        with.push(round(bench, &aged)?);
        without.push(round(&beside, &young)?);
    }
    for (index, name) in FIGURES.into_iter().enumerate() {
        let [with, without] =
            [&with, &without].map(|rounds| rounds.iter().map(|round| round[index]).collect::<Vec<_>>());
        figures.compare_rounds(&format!("aged_{name}"), &with, &without, "s")?;
    }
    Ok(())
}

fn configure(server: &Server, rig: &Rig) -> Result<()> {
    // A vacuum would freeze the rows and truncate the state.
    let settings = Settings::default()
        .with("track_commit_timestamp", "on")
        .with("autovacuum", "off")
        .with("primary_conninfo", rig.server.uri());
    server.configure(&settings)
}

fn age(rig: &Rig) -> Result<()> {
    let server = &rig.server;
    let path = server
        .pgdata
        .join(format!("pg_xact/{:04X}", TRANSACTIONS / TRANSACTIONS_PER_FILE));
    File::create(&path)?.set_len(FILE_BYTES)?;
    server.account.own(&path)?;
    let mut reset = server.account.command(server.binaries.postgres("pg_resetwal"));
    reset.args([
        format!("-x{TRANSACTIONS}"),
        format!("-c1000,{}", TRANSACTIONS - 1),
    ]);
    capture(reset.arg(&server.pgdata))?;
    // `pg_resetwal` has turned the setting off in `pg_control`.
    configure(server, rig)?;
    server.start()?;
    server.stop(ShutdownMode::Fast)
}

/// Returns the seconds of [`FIGURES`].
fn round(bench: &Bench<'_>, rig: &Rig) -> Result<[f64; FIGURES.len()]> {
    let first = &rig.server;
    first.stop(ShutdownMode::Immediate)?;
    let after_crash = start(first)?;
    first.stop(ShutdownMode::Fast)?;
    let after_stop = start(first)?;
    let standby = Standby::replica(bench, rig)?;
    let second = &standby.server;
    configure(second, rig)?;
    let new_replica = start(second)?;
    let planned = fail_over(rig, [first, second], End::Planned)?;
    let killed = fail_over(rig, [second, first], End::Killed)?;
    pretend_files_are_local(second)?;
    let with_files = fail_over(rig, [first, second], End::Planned)?;
    fail_over(rig, [second, first], End::Planned)?;
    Ok([killed, planned, with_files, after_stop, after_crash, new_replica])
}

/// Gives a replica as many files as if it had replayed all transactions. They are empty, and nothing reads them.
fn pretend_files_are_local(replica: &Server) -> Result<()> {
    for entry in fs::read_dir(replica.pgdata.join(SlruKind::CommitTs.directory()))? {
        let path = entry?.path();
        if path.is_symlink() {
            fs::remove_file(&path)?;
            File::create(&path)?;
        }
    }
    Ok(())
}

/// Returns the seconds until the server logs that it is ready. `pg_ctl` checks only ten times a second.
fn start(server: &Server) -> Result<f64> {
    server.wait_for_former_postmaster();
    let (began, mut took) = (Instant::now(), None);
    server.start_with(&mut |line| {
        if line.contains("is ready to accept") {
            took = Some(began.elapsed().as_secs_f64());
        }
    })?;
    took.context("the server has not logged that it is ready")
}
