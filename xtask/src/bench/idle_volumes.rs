//! What volumes cost a node while nobody uses them.
//!
//! The volumes are clones of a new cluster, and a server has written to each of them. One node is measured after that, after
//! a restart, with all of its segments open together, and when it has closed them again.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use deployment::{NodeProcess, Settings, ShutdownMode, Signal, capture, kill};
use serde_json::Value;

use super::figure::{Figures, median};
use super::kernel::proc_number;
use super::psql::psql;
use super::setup::{Bench, Rig};

/// How long segments stay open while the volumes are created.
const BRIEFLY: Duration = Duration::from_secs(3);
/// How long they stay open after the restart, for each volume: long enough to open all of them.
const OPEN_PER_VOLUME: Duration = Duration::from_millis(500);
/// How long to wait for segments that are due to be closed.
const PATIENCE: Duration = Duration::from_secs(120);

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let mut rig = bench.adopted("idle-volumes", |_| Ok(()))?;
    rig.server.start()?;
    rig.server.stop(ShutdownMode::Fast)?;
    restart_nodes(bench, &mut rig, BRIEFLY)?;
    let mut volumes = vec![volume_in(quorumctl(bench, &rig).args(["volume", "show"]))?];
    for _ in 1..bench.options.volumes {
        let clone = volume_in(quorumctl(bench, &rig).args(["--volume", &volumes[0], "volume", "clone"]))?;
        write_to(bench, &rig, &clone)?;
        volumes.push(clone);
    }
    wait_until_closed(bench, &rig, BRIEFLY)?;
    report(figures, &rig, "after_use")?;

    rig.nodes.truncate(1);
    let close_after = OPEN_PER_VOLUME * bench.options.volumes;
    restart_nodes(bench, &mut rig, close_after)?;
    figures.report(
        "idle_volumes_opened_by_restart",
        open_segments(bench, &rig)? as f64,
        "segments",
    )?;
    report(figures, &rig, "after_restart")?;
    let mut milliseconds = Vec::new();
    for volume in &volumes {
        let started = Instant::now();
        capture(quorumctl(bench, &rig).args(["--volume", volume, "node", "status"]))?;
        milliseconds.push(started.elapsed().as_secs_f64() * 1e3);
    }
    figures.report("idle_volumes_first_request", median(milliseconds), "ms")?;
    figures.report(
        "idle_volumes_opened_by_requests",
        open_segments(bench, &rig)? as f64,
        "segments",
    )?;
    report(figures, &rig, "while_open")?;
    wait_until_closed(bench, &rig, close_after)?;
    report(figures, &rig, "closed_again")
}

fn quorumctl(bench: &Bench<'_>, rig: &Rig) -> Command {
    let addresses: Vec<String> = rig.nodes.iter().map(NodeProcess::address).collect();
    let mut command = bench.account.command(bench.binaries.quorumctl());
    command.args(["--json", "--nodes", &addresses.join(",")]);
    command
}

fn volume_in(command: &mut Command) -> Result<String> {
    let printed: Value = serde_json::from_str(&capture(command)?)?;
    Ok(printed["volume"]
        .as_str()
        .context("quorumctl printed no volume")?
        .to_owned())
}

/// Replaces the rig's data directory with one for this volume, and creates a table there.
fn write_to(bench: &Bench<'_>, rig: &Rig, volume: &str) -> Result<()> {
    let server = &rig.server;
    fs::remove_dir_all(&server.pgdata)?;
    capture(
        quorumctl(bench, rig)
            .args(["--volume", volume, "compute", "create", "-D"])
            .arg(&server.pgdata),
    )?;
    server.trust_loopback()?;
    server.configure(&Settings::local(server.port, &server.pgdata))?;
    server.start()?;
    psql(server, "CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")?;
    server.stop(ShutdownMode::Fast)
}

fn restart_nodes(bench: &Bench<'_>, rig: &mut Rig, close_after: Duration) -> Result<()> {
    while let Some(mut process) = rig.processes.pop() {
        kill(process.id(), Signal::TERM);
        process.wait()?;
    }
    let flags = vec![format!("--close-after-ms={}", close_after.as_millis())];
    for node in &rig.nodes {
        rig.processes
            .push(node.start(&bench.binaries, &bench.account, &flags)?);
    }
    Ok(())
}

fn open_segments(bench: &Bench<'_>, rig: &Rig) -> Result<usize> {
    let status = quorumctl(bench, rig).args(["node", "status"]).output()?;
    let rows: Vec<Value> = serde_json::from_slice(&status.stdout)?;
    Ok(rows.iter().filter(|row| row["is_closed"] != true).count())
}

fn wait_until_closed(bench: &Bench<'_>, rig: &Rig, close_after: Duration) -> Result<()> {
    let deadline = Instant::now() + close_after + PATIENCE;
    while open_segments(bench, rig)? > 0 {
        ensure!(Instant::now() < deadline, "idle segments stay open");
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}

fn report(figures: &mut Figures, rig: &Rig, moment: &str) -> Result<()> {
    let status = |field| proc_number(rig.processes[0].id(), "status", field);
    figures.report(
        &format!("idle_volumes_memory_{moment}"),
        status("VmRSS:")? / 1024.0,
        "MB",
    )?;
    figures.report(
        &format!("idle_volumes_threads_{moment}"),
        status("Threads:")?,
        "threads",
    )
}
