//! Commit times of single-row transactions while another session loads data, against the same commits alone, and against a server
//! with its own disk. A query that writes nothing is the control: it shows what any busy session costs on this machine.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use deployment::Server;

use super::figure::{Figures, quantile};
use super::kernel::wait_until_quiet;
use super::psql::{latencies_ms, number, pgbench_command, psql};
use super::setup::Bench;
use crate::report;

const CLIENTS: u32 = 2;
const ROWS: u32 = 9_000_000;
const INDEXED_ROWS: u32 = 3_000_000;
/// The name of the load that writes nothing.
const CONTROL: &str = "query";
/// How long to run the load before the first commit counts.
const LEAD: Duration = Duration::from_millis(500);

type Statistic = fn(&mut [f64]) -> f64;
const STATISTICS: [(&str, Statistic); 3] = [
    ("mean", |latencies| mean(latencies)),
    ("p50", |latencies| quantile(latencies, 50)),
    ("p99", |latencies| quantile(latencies, 99)),
];

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let rigs = [bench.quorum()?, bench.plain()?];
    let script = bench.root.join("insert.sql");
    fs::write(&script, "INSERT INTO events (text) VALUES ('a row');\n")?;
    let rows = rigs[1].server.pgdata.join("rows");
    let rows = rows.display();
    psql(
        &rigs[1].server,
        &format!("COPY (SELECT g, md5(g::text) FROM generate_series(1, {ROWS}) g) TO '{rows}'"),
    )?;
    for rig in &rigs {
        psql(
            &rig.server,
            &format!(
                "CREATE TABLE events (id bigserial PRIMARY KEY, text text); CREATE TABLE loaded (id int, text text); \
                 CREATE TABLE indexed AS SELECT g AS id FROM generate_series(1, {INDEXED_ROWS}) g"
            ),
        )?;
    }
    let loads = [
        (
            CONTROL,
            format!("SELECT count(md5(g::text)) FROM (SELECT generate_series(1, {ROWS}) AS g) numbers"),
        ),
        (
            "insert_select",
            format!(
                "TRUNCATE loaded; INSERT INTO loaded SELECT g, md5(g::text) FROM generate_series(1, {ROWS}) g"
            ),
        ),
        ("copy", format!("TRUNCATE loaded; COPY loaded FROM '{rows}'")),
        (
            "create_index",
            "DROP INDEX IF EXISTS indexed_id; CREATE INDEX indexed_id ON indexed (id)".to_owned(),
        ),
    ];
    for (name, load) in &loads {
        let mut latencies: [Vec<f64>; 2] = Default::default();
        let mut alone: [Vec<f64>; 2] = Default::default();
        let mut speeds: [Vec<f64>; 2] = Default::default();
        for round in 1..=bench.options.rounds {
            for (side, rig) in rigs.iter().enumerate() {
                // What the last load has left in the kernel's cache must not be written during this one.
                rustix::fs::sync();
                wait_until_quiet()?;
                let run_commits = || commits(&rig.server, &script, rig.root(), bench.options.seconds);
                alone[side].extend(run_commits()?);
                let logged_mb = || number(&rig.server, "SELECT (pg_current_wal_insert_lsn() - '0/0') / 1e6");
                let (before, began) = (logged_mb()?, Instant::now());
                latencies[side].extend(beside(&rig.server, load, run_commits)?);
                speeds[side].push((logged_mb()? - before) / began.elapsed().as_secs_f64());
            }
            let [ours, plain] = latencies.each_ref().map(|latencies| mean(latencies));
            report::detail(&format!("{name}, up to round {round}: {ours:.1} / {plain:.1} ms"));
        }
        if *name != CONTROL {
            let figure = format!("{name}_beside_commits");
            figures.compare_rounds(&figure, &speeds[0], &speeds[1], "MB of WAL/s")?;
        }
        for (statistic, of) in STATISTICS {
            let [ours, plain] = latencies.each_mut().map(|latencies| of(latencies));
            let [ours_alone, plain_alone] = alone.each_mut().map(|latencies| of(latencies));
            let figure = format!("commit_beside_{name}_{statistic}");
            figures.compare(&figure, ours, plain, "ms")?;
            figures.compare(
                &format!("{figure}_growth"),
                ours / ours_alone,
                plain / plain_alone,
                "times",
            )?;
        }
    }
    Ok(())
}

/// Lets two clients keep inserting single rows. Returns the milliseconds that each of their commits took.
fn commits(server: &Server, script: &Path, logs: &Path, seconds: u32) -> Result<Vec<f64>> {
    latencies_ms(
        server,
        pgbench_command(server, CLIENTS, seconds)
            .arg("--file")
            .arg(script),
        logs,
    )
}

/// Repeats `load` while `run_commits` runs, and returns its result.
fn beside(server: &Server, load: &str, run_commits: impl FnOnce() -> Result<Vec<f64>>) -> Result<Vec<f64>> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let loader = scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                let outcome = psql(server, &format!("SET application_name = 'load'; {load}"));
                if !is_over.load(Ordering::SeqCst) {
                    outcome?; // at the end it is terminated
                }
            }
            anyhow::Ok(())
        });
        std::thread::sleep(LEAD);
        let latencies = run_commits();
        is_over.store(true, Ordering::SeqCst);
        let terminate =
            "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = 'load'";
        psql(server, terminate)?;
        loader.join().expect("the loader does not panic")?;
        latencies
    })
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len().max(1) as f64
}
