//! A clone: the time from the command to the first answer of its server, and the growth of the nodes' disks by then.
//! Measured for a volume at rest, and right after a load, whose log the nodes have not turned into pages yet.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};
use deployment::{NodeProcess, Server, Settings, ShutdownMode, capture};

use super::figure::{Figures, median};
use super::import::cluster_to_import;
use super::positions::wait_until_applied;
use super::psql::pgbench;
use super::setup::{Bench, Rig};
use super::start::seconds_to_answer;

const QUERY: &str = "SELECT abalance FROM pgbench_accounts WHERE aid = 1";
const CLIENTS: u32 = 8;

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let rig = cluster_to_import(bench)?;
    seconds_to_answer(&rig.server, QUERY)?;
    measure(bench, &rig, "clone", figures)
}

/// Measures a running deployment with pgbench's tables. The figures begin with `name`.
pub fn measure(bench: &Bench<'_>, rig: &Rig, name: &str, figures: &mut Figures) -> Result<()> {
    wait_until_applied(rig)?;
    for (name, is_busy) in [(name, false), (&format!("{name}_after_load"), true)] {
        let mut rounds = Vec::new();
        for _ in 0..bench.options.rounds {
            if is_busy {
                pgbench(&rig.server, CLIENTS, bench.options.seconds)?;
            }
            rounds.push(clone_once(rig)?);
        }
        let middle = |figure: fn(&Round) -> f64| median(rounds.iter().map(figure).collect());
        figures.report(
            &format!("{name}_command"),
            middle(|round| round.command_seconds),
            "s",
        )?;
        figures.report(
            &format!("{name}_until_first_answer"),
            middle(|round| round.answer_seconds),
            "s",
        )?;
        figures.report(
            &format!("{name}_disk_growth"),
            middle(|round| round.growth_percent),
            "%",
        )?;
    }
    Ok(())
}

struct Round {
    command_seconds: f64,
    answer_seconds: f64,
    growth_percent: f64,
}

fn clone_once(rig: &Rig) -> Result<Round> {
    let server = Server {
        pgdata: rig.server.pgdata.with_file_name("clone"),
        log: rig.server.log.with_file_name("clone.log"),
        port: rig.server.port + 1,
        ..rig.server.clone()
    };
    let nodes: Vec<String> = rig.nodes.iter().map(NodeProcess::address).collect();
    let quorumctl = |arguments: &[&str]| {
        capture(
            server
                .account
                .command(server.binaries.quorumctl())
                .args(["--nodes", &nodes.join(",")])
                .args(arguments),
        )
    };
    let before = disk_bytes(rig)?;
    let started = Instant::now();
    let clone = quorumctl(&["volume", "clone"])?.trim().to_owned();
    let command_seconds = started.elapsed().as_secs_f64();
    let pgdata = server.pgdata.to_string_lossy();
    quorumctl(&[
        "--volume", &clone, "compute", "create", "--auth", "trust", "-D", &pgdata,
    ])?;
    server.configure(&Settings::local(server.port, &server.pgdata))?;
    let answer_seconds = started.elapsed().as_secs_f64() + seconds_to_answer(&server, QUERY)?;
    let after = disk_bytes(rig);
    server.stop(ShutdownMode::Fast)?;
    std::fs::remove_dir_all(&server.pgdata)?;
    quorumctl(&["--volume", &clone, "volume", "delete", "--yes"])?;
    Ok(Round {
        command_seconds,
        answer_seconds,
        growth_percent: (after? / before - 1.0) * 100.0,
    })
}

/// Returns the space that the nodes take. A file with several names counts once.
fn disk_bytes(rig: &Rig) -> Result<f64> {
    // The exit status is ignored, because files may disappear while they are counted.
    let output = Command::new("du")
        .args(["--summarize", "--total", "--block-size=1"])
        .args(rig.nodes.iter().map(NodeProcess::data))
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines()
        .last()
        .and_then(|total| total.split_whitespace().next()?.parse().ok())
        .context("du printed no total")
}
