//! A node loses its directory: the time until six members vote again, the rate at which its pages are copied, and the commits
//! beside the copy.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use deployment::NodeProcess;

use super::figure::{Figures, median, quantile};
use super::import::cluster_to_import;
use super::kernel::bytes_below;
use super::psql::{Transaction, pgbench_command, psql, transactions};
use super::setup::{Bench, Rig, copy_tree};
use crate::report;

const CLIENTS: u32 = 4;
const POLL: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_hours(1);
const UNHEALED: &str = "SELECT FROM quorum.healing";

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let mut rig = cluster_to_import(bench)?;
    rig.server.start()?;
    psql(&rig.server, "CREATE EXTENSION pg_quorum")?;
    measure(bench, &mut rig, "heal", figures)
}

/// Measures a running deployment with pgbench's tables and the extension. The figures begin with `name`.
pub fn measure(bench: &Bench<'_>, rig: &mut Rig, name: &str, figures: &mut Figures) -> Result<()> {
    let (mut normal, mut beside) = (Vec::new(), Vec::new());
    let mut rounds = Vec::new();
    for round in 1..=bench.options.rounds {
        for _ in 0..bench.options.seconds {
            normal.extend(commits_of_a_second(rig)?);
        }
        let old = psql(
            &rig.server,
            "SELECT segment FROM quorum.segments WHERE node = 'az1-1'",
        )?;
        rig.kill_node(0)?;
        let data = rig.nodes[0].data();
        let disk_rate = local_copy_rate(rig, &data)?;
        std::fs::remove_dir_all(&data)?;
        rig.start_node(0, &[])?;
        let mut commits = Vec::new();
        let ([votes, healed], (megabytes, period)) = std::thread::scope(|scope| {
            let watcher = scope.spawn(|| seconds_to_heal(rig, old.trim()));
            let copy = scope.spawn(|| watch_copy(&rig.nodes[0]));
            while !copy.is_finished() {
                commits.extend(commits_of_a_second(rig)?);
            }
            let healing = watcher.join().expect("the watcher does not panic")?;
            anyhow::Ok((healing, copy.join().expect("the watcher does not panic")?))
        })?;
        beside.extend(
            commits
                .into_iter()
                .filter(|commit| period.contains(&commit.ended)),
        );
        let copying = period.end.duration_since(period.start)?.as_secs_f64();
        report::detail(&format!(
            "round {round}: votes after {votes:.1} s, {megabytes:.0} MB copied in {copying:.1} s, healed after {healed:.1} s"
        ));
        rounds.push([votes, megabytes / copying, disk_rate]);
    }
    let [votes, rate, disk_rate] =
        std::array::from_fn(|kind| median(rounds.iter().map(|round| round[kind]).collect()));
    figures.report(&format!("{name}_until_six_vote"), votes, "s")?;
    figures.compare(&format!("{name}_copy"), rate, disk_rate, "MB/s")?;
    let p99 = |commits: &[Transaction]| {
        quantile(
            &mut Vec::from_iter(commits.iter().map(|commit| commit.latency_ms)),
            99,
        )
    };
    figures.compare(&format!("{name}_commit_p99"), p99(&beside), p99(&normal), "ms")
}

pub fn commits_of_a_second(rig: &Rig) -> Result<Vec<Transaction>> {
    transactions(
        &rig.server,
        &mut pgbench_command(&rig.server, CLIENTS, 1),
        rig.root(),
    )
}

/// Returns the rate of `cp` and `sync` for a node's directory beside the same load, in MB/s.
fn local_copy_rate(rig: &Rig, data: &Path) -> Result<f64> {
    let copy = data.with_file_name("copy");
    let seconds = std::thread::scope(|scope| {
        let copying = scope.spawn(|| {
            let began = Instant::now();
            copy_tree(&rig.server, data, &copy)?;
            deployment::run(Command::new("find").arg(&copy).args(["-exec", "sync", "{}", "+"]))?;
            anyhow::Ok(began.elapsed().as_secs_f64())
        });
        while !copying.is_finished() {
            commits_of_a_second(rig)?;
        }
        copying.join().expect("the copy does not panic")
    })?;
    std::fs::remove_dir_all(&copy)?;
    Ok(bytes_below(data)? / 1e6 / seconds)
}

/// Returns the times until the member `old` has left, and until its replacement has the pages.
fn seconds_to_heal(rig: &Rig, old: &str) -> Result<[f64; 2]> {
    let began = Instant::now();
    wait_until_empty(
        rig,
        &format!("SELECT FROM quorum.segments WHERE segment = '{old}'"),
    )?;
    let votes = began.elapsed().as_secs_f64();
    wait_until_empty(rig, UNHEALED)?;
    Ok([votes, began.elapsed().as_secs_f64()])
}

/// Waits for the copy that a node receives. Returns its megabytes, and when it ran.
#[expect(
    clippy::disallowed_methods,
    reason = "compared with the times in pgbench's log"
)]
fn watch_copy(node: &NodeProcess) -> Result<(f64, Range<SystemTime>)> {
    let deadline = Instant::now() + PATIENCE;
    let pause = || {
        ensure!(Instant::now() < deadline, "the pages are not copied");
        std::thread::sleep(POLL / 10);
        Ok(())
    };
    let is_receiving = |derived: &PathBuf| derived.join("incoming").exists();
    let derived = loop {
        let segments = node.segment_dirs().into_iter();
        match segments.map(|segment| segment.join("derived")).find(is_receiving) {
            Some(derived) => break derived,
            None => pause()?,
        }
    };
    let began = SystemTime::now();
    while is_receiving(&derived) {
        pause()?;
    }
    let period = began..SystemTime::now();
    Ok((bytes_below(&derived)? / 1e6, period))
}

/// Waits until a query returns no row. A new session for each look would delay commits more than the copy does.
fn wait_until_empty(rig: &Rig, query: &str) -> Result<()> {
    let (patience_ms, poll_seconds) = (PATIENCE.as_millis(), POLL.as_secs_f64());
    let wait = format!(
        "SET statement_timeout = {patience_ms}; \
         DO $$ BEGIN WHILE EXISTS ({query}) LOOP PERFORM pg_sleep({poll_seconds}); END LOOP; END $$"
    );
    psql(&rig.server, &wait)
        .map(drop)
        .context("the volume does not heal")
}
