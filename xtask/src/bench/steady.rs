//! A long TPC-B at full speed, with six nodes in one process: throughput, latency, memory, index and lag over time.

use std::time::Instant;

use anyhow::Result;

use super::comparison::lineup;
use super::figure::{Figures, Plot, quantile};
use super::kernel::{ProcessorTicks, proc_number};
use super::peers::{Conditions, Peer};
use super::positions::backlog;
use super::psql::{fill, latencies_ms, number, pgbench_command};
use super::setup::Bench;

const CLIENTS: u32 = 8;
const SLICE_SECONDS: u32 = 10;

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    // One after the other, because a pause would let the nodes catch up.
    let peaks = lineup(bench, &[])
        .into_iter()
        .map(|peer| endure(bench, peer, figures))
        .collect::<Result<Vec<_>>>()?;
    match peaks[..] {
        [ours, baseline] => figures.compare("steady_peak_memory_against_baseline", ours, baseline, "MB"),
        _ => figures.report("steady_peak_memory", peaks[0], "MB"),
    }
}

/// Returns the nodes' highest resident memory in MB.
fn endure(bench: &Bench<'_>, peer: Peer, figures: &mut Figures) -> Result<f64> {
    let rig = peer.start(
        bench,
        Conditions {
            has_one_node_process: true,
            ..Conditions::default()
        },
    )?;
    let (server, nodes, name) = (&rig.server, rig.processes[0].id(), peer.name());
    fill(server, bench.options.scale)?;
    let written = || {
        anyhow::Ok((
            proc_number(nodes, "io", "write_bytes:")?,
            number(server, "SELECT pg_current_wal_lsn() - '0/0'")?,
        ))
    };
    let (before, started) = (written()?, Instant::now());
    let [
        mut throughput,
        mut memory,
        mut index,
        mut lag,
        mut tails,
        mut stolen,
    ] = [const { Vec::new() }; 6];
    let mut latencies = Vec::new();
    for _ in 0..bench.options.steady_minutes * 60 / SLICE_SECONDS {
        let ticks = ProcessorTicks::now()?;
        let mut slice = latencies_ms(
            server,
            &mut pgbench_command(server, CLIENTS, SLICE_SECONDS),
            rig.root(),
        )?;
        let at = started.elapsed().as_secs_f64().round();
        throughput.push((at, slice.len() as f64 / f64::from(SLICE_SECONDS)));
        // Unlike the ratio of the whole run, these do not include the drift of the machine's speed.
        tails.push((at, quantile(&mut slice, 99) / quantile(&mut slice, 50)));
        stolen.push((at, 100.0 * ProcessorTicks::now()?.stolen_share_since(&ticks)));
        memory.push((at, proc_number(nodes, "status", "VmRSS:")? / 1000.0));
        // This build's tool may not speak to the baseline's nodes.
        if peer == Peer::Quorum {
            let backlog = backlog(&rig)?;
            index.push((at, backlog.indexed_mb));
            lag.push((at, backlog.unindexed_mb));
        }
        latencies.extend(slice);
    }
    let after = written()?;
    for (title, y, points) in [
        ("Steady load: throughput", "transactions/s", &throughput),
        ("Steady load: p99 against p50", "ratio", &tails),
        (
            "Steady load: processor time that the hypervisor took",
            "%",
            &stolen,
        ),
        ("Steady load: memory of six nodes", "MB", &memory),
        ("Steady load: log in the index", "MB", &index),
        ("Steady load: log that is not indexed", "MB", &lag),
    ] {
        figures.curve(
            Plot {
                title,
                x: "seconds",
                y,
            },
            name,
            points,
        )?;
    }
    let (p99, p50) = (quantile(&mut latencies, 99), quantile(&mut latencies, 50));
    figures.compare(&format!("steady_{name}_p99_against_p50"), p99, p50, "ms")?;
    let per_segment = (after.0 - before.0) / rig.nodes.len() as f64;
    figures.compare(
        &format!("steady_{name}_written_per_segment_against_wal"),
        per_segment / 1e6,
        (after.1 - before.1) / 1e6,
        "MB",
    )?;
    Ok(proc_number(nodes, "status", "VmHWM:")? / 1000.0)
}
