//! TPC-B on a volume with one dead and one slow node, and no spare, against a healthy volume. Once a minute, each has a turn
//! at full speed. In between, both commit slowly, so that the nodes do not build pages for being idle.

use std::time::{Duration, Instant};

use anyhow::Result;
use deployment::capture;

use super::BenchOptions;
use super::figure::{Figures, Plot};
use super::peers::FIRST_PORT;
use super::psql::{pgbench, pgbench_command};
use super::setup::{Bench, Rig};

const CLIENTS: u32 = 4;
const DEAD_NODE: usize = 0;
const SLOW_NODE: usize = 2;
const SLOW: &str = "--test-append-delay-ms=50";
/// Transactions a second between the turns.
const RATE_BETWEEN: &str = "--rate=20";

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let other_options = BenchOptions {
        port_base: bench.options.port_base + FIRST_PORT,
        dir: Some(bench.root.join("healthy")),
        ..bench.options.clone()
    };
    let healthy = Bench::prepare(&other_options, &bench.binaries)?.quorum()?;
    let mut degraded = bench.quorum()?;
    degraded.kill_node(DEAD_NODE)?;
    degraded.kill_node(SLOW_NODE)?;
    degraded.start_node(SLOW_NODE, &[SLOW])?;

    let rigs = [&degraded, &healthy];
    let (began, mut tps) = (Instant::now(), [Vec::new(), Vec::new()]);
    for minute in 1..=bench.options.degraded_minutes {
        let left = Duration::from_mins(minute.into()).saturating_sub(began.elapsed());
        commit_slowly(rigs, left.as_secs().max(1) as u32)?;
        for (rig, tps) in rigs.iter().zip(&mut tps) {
            tps.push(pgbench(&rig.server, CLIENTS, bench.options.seconds)?.tps);
        }
    }
    let plot = Plot {
        title: "One dead and one slow node: throughput",
        x: "minutes",
        y: "transactions/s",
    };
    for (name, tps) in ["degraded", "healthy"].into_iter().zip(&tps) {
        let points: Vec<(f64, f64)> = (1..).map(f64::from).zip(tps.iter().copied()).collect();
        figures.curve(plot, name, &points)?;
    }
    let last = tps[0].len() * 3 / 4;
    figures.compare_rounds("one_dead_one_slow", &tps[0], &tps[1], "tps")?;
    figures.compare_rounds(
        "one_dead_one_slow_last_quarter",
        &tps[0][last..],
        &tps[1][last..],
        "tps",
    )
}

fn commit_slowly(rigs: [&Rig; 2], seconds: u32) -> Result<()> {
    std::thread::scope(|scope| {
        let loads = rigs.map(|Rig { server, .. }| {
            scope.spawn(move || {
                capture(pgbench_command(server, 1, seconds).args([RATE_BETWEEN, &server.uri()]))
            })
        });
        loads
            .into_iter()
            .try_for_each(|load| load.join().expect("pgbench's thread does not panic").map(drop))
    })
}
