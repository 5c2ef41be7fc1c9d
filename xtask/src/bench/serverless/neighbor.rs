//! TPC-B through the gateway, alone and beside a database that is at its limits of CPU, memory, disk and connections.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Result, ensure};
use deployment::capture;

use super::service::Service;
use crate::bench::figure::{Figures, quantile};
use crate::bench::psql::{logged_at, pgbench_command};
use crate::bench::setup::Bench;

const LIMITS: [&str; 3] = ["--cpu=0.25:0.5", "--memory=256MB:512MB", "--local-disk=50MB"];
/// With the sessions of [`GREED`], these exceed the 100 connections of that much memory.
const IDLE_SESSIONS: u32 = 96;
/// Each is repeated in a session of its own, and has the error that shows its limit.
const GREED: [(&str, &str); 4] = [
    (
        "SET statement_timeout = '5s'; DO 'BEGIN LOOP END LOOP; END'",
        "statement timeout",
    ),
    (
        "SELECT cardinality(array_agg(repeat('x', 1000000) || g)) FROM generate_series(1, 900) g",
        "out of memory",
    ),
    (
        "CREATE TEMP TABLE t AS SELECT repeat('x', 1000), generate_series(1, 10000000)",
        "administrator command",
    ),
    ("SELECT pg_sleep(0.2)", "too many clients"),
];
const PAUSE: Duration = Duration::from_millis(200);

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let service = Service::start(bench)?;
    let calm = service.create_filled("calm", 2, "--sleep-after=never")?;
    let greedy = service.uri_from(&[&["create", "greedy"], &LIMITS[..]].concat())?;
    let (seconds, root) = (bench.options.seconds, service.rig.root());
    // pgbench fails at the first error.
    let p99 = || {
        let mut pgbench = pgbench_command(&service.rig.server, 2, seconds);
        let all = logged_at(&calm, pgbench.arg("--rate=100"), root, |it| capture(it).map(drop))?;
        anyhow::Ok(quantile(
            &mut Vec::from_iter(all.iter().map(|it| it.latency_ms)),
            99,
        ))
    };
    std::fs::write(root.join("idle.sql"), "SELECT pg_sleep(1)")?;
    let (mut alone, mut beside, (report, errors)) = (Vec::new(), Vec::new(), mpsc::channel());
    service.wait_for_pages(&calm)?;
    for _ in 0..bench.options.rounds {
        alone.push(p99()?);
        let mut idle = pgbench_command(&service.rig.server, IDLE_SESSIONS, seconds + 60);
        idle.arg("--file").arg(root.join("idle.sql")).arg(&greedy);
        let mut idle = idle.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let count = format!("SELECT count(*) >= {IDLE_SESSIONS} FROM pg_stat_activity WHERE usename = 'app'");
        while idle.try_wait()?.is_none() && service.query(&greedy, &count)? != "t" {
            std::thread::sleep(PAUSE);
        }
        let is_over = AtomicBool::new(false);
        let repeat = |statement| {
            while !is_over.load(Ordering::Relaxed) {
                if let Err(error) = service.query(&greedy, statement) {
                    drop(report.send(format!("{error:#}")));
                    std::thread::sleep(PAUSE);
                }
            }
        };
        let measured = std::thread::scope(|scope| {
            for (statement, _) in GREED {
                scope.spawn(move || repeat(statement));
            }
            let measured = p99();
            is_over.store(true, Ordering::Relaxed);
            measured
        });
        idle.kill()?;
        idle.wait()?;
        beside.push(measured?);
        std::thread::sleep(Duration::from_secs(2));
    }
    let errors = String::from_iter(errors.try_iter());
    for (_, error) in GREED {
        ensure!(
            errors.contains(error),
            "the greedy database has not met the error {error:?}"
        );
    }
    figures.compare_rounds("neighbor_p99_vs_alone", &beside, &alone, "ms")
}
