//! The time without a writer, under load: from the start of the last transaction on one writer to the first commit on the next
//! one, for a client that names both servers. The writer is killed, or hands the volume over.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use deployment::{NodeProcess, Server, Settings, capture, uri_of_all};

use super::figure::{Figures, quantile};
use super::psql::{number, pgbench_command, psql};
use super::setup::{Bench, Rig};
use super::standby::Standby;
use crate::report;

const CLIENTS: u32 = 4;
/// How long the load runs before each failover.
const LOAD: Duration = Duration::from_secs(1);
/// How long a step may take, and how often to try it.
const PATIENCE_SECONDS: u32 = 60;
const POLL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
pub enum End {
    Killed,
    Planned,
}

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let rig = bench.quorum()?;
    let standby = Standby::replica(bench, &rig)?;
    rig.server
        .configure(&Settings::default().with("primary_conninfo", standby.server.uri()))?;
    psql(&rig.server, "SELECT pg_reload_conf()")?;
    standby.start()?;
    let mut servers = [&rig.server, &standby.server];
    for (end, name) in [(End::Killed, "failover"), (End::Planned, "planned_failover")] {
        let mut gaps = Vec::new();
        for round in 1..=bench.options.failovers {
            let gap = fail_over(&rig, servers, end)?;
            report::detail(&format!("{end:?}, round {round}: {gap:.2} s"));
            gaps.push(gap);
            servers.reverse();
        }
        figures.report(&format!("{name}_p50"), quantile(&mut gaps, 50), "s")?;
        figures.report(&format!("{name}_p99"), quantile(&mut gaps, 99), "s")?;
    }
    Ok(())
}

/// Swaps the roles of the two servers. Returns the seconds without a writer.
pub fn fail_over(rig: &Rig, [writer, replica]: [&Server; 2], end: End) -> Result<f64> {
    retry(|| {
        let streaming = number(
            writer,
            "SELECT count(*) FROM quorum.replicas WHERE state = 'streaming'",
        )?;
        ensure!(streaming > 0.0, "the replica does not follow");
        psql(writer, "TRUNCATE pgbench_history")
    })?;
    let mut pgbench = pgbench_command(writer, CLIENTS, PATIENCE_SECONDS);
    pgbench
        .arg(writer.uri())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut load = pgbench.spawn().context("start pgbench")?;
    std::thread::sleep(LOAD);
    let committed_at = std::thread::scope(|scope| {
        let ending = scope.spawn(|| match end {
            End::Killed => writer.kill_everything(),
            End::Planned => order(rig, replica),
        });
        // pgbench ends with its sessions.
        load.wait()?;
        let committed_at = retry(|| commit([writer, replica]));
        ending.join().expect("ending the writer does not panic")?;
        committed_at
    })?;
    if writer.postmaster().is_none() {
        writer.start()?;
    }
    number(
        replica,
        &format!(
            "SELECT extract(epoch FROM '{committed_at}' - max(mtime)::timestamptz) FROM pgbench_history"
        ),
    )
}

fn order(rig: &Rig, replica: &Server) -> Result<()> {
    let nodes: Vec<String> = rig.nodes.iter().map(NodeProcess::address).collect();
    let mut failover = replica.account.command(replica.binaries.quorumctl());
    capture(failover.args(["--nodes", &nodes.join(","), "failover", "--to", &replica.name()])).map(drop)
}

/// Commits on the server that is the writer. Returns the time after the commit.
fn commit(servers: [&Server; 2]) -> Result<String> {
    let mut psql = Command::new(servers[0].binaries.postgres("psql"));
    psql.args([
        "-XqAt",
        "--set=ON_ERROR_STOP=1",
        &uri_of_all(servers, "read-write"),
    ]);
    psql.args([
        "-c",
        "UPDATE pgbench_branches SET bbalance = bbalance WHERE bid = 1",
    ]);
    Ok(capture(psql.args(["-c", "SELECT now()"]))?.trim().to_owned())
}

pub fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed().as_secs() < PATIENCE_SECONDS.into() => std::thread::sleep(POLL),
            outcome => return outcome,
        }
    }
}
