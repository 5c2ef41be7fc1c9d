//! TPC-B on data of several times the memory, with slow disks and distant zones, against a stock server with two standbys.

use std::process::{Child, Command};

use anyhow::{Context, Result};
use deployment::{Server, Settings, capture};

use super::comparison::lineup;
use super::delay::relayed_bytes;
use super::figure::{Figures, quantile};
use super::kernel::{ProcessorTicks, require_free};
use super::machine::{Device, DiskUse, Machine, uncache};
use super::peers::{Conditions, Peer, ZONE_DELAY};
use super::psql::{latencies_ms, number, pgbench, pgbench_command, psql};
use super::setup::{Bench, Rig};

const MEMORY_MB: u32 = 384;
const IOPS: u32 = 3000;
/// So few that the processors of both sides are mostly idle.
const SLOW_IOPS: u32 = 400;
/// 1.6 GB.
const SCALE: u32 = 100;
const CLIENTS: u32 = 32;
const WARM_UP_SECONDS: u32 = 15;
/// Two intervals between checkpoints.
const SECONDS: u32 = 60;

type Results = [(&'static str, f64, &'static str); 9];

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    require_free(&bench.root, 16.0)?;
    let data = bench.template(|server| fill(server, SCALE))?;
    let conditions = Conditions {
        delay: ZONE_DELAY,
        has_two_copies: true,
        ..Conditions::default()
    };
    let settings = Settings::default()
        .with("shared_buffers", "96MB")
        .with("max_connections", 100)
        .with("checkpoint_timeout", "30s")
        // The limit applies only to writes that the processes begin themselves.
        .with("backend_flush_after", "256kB");
    let start = |peer: Peer| peer.start_from(bench, conditions, Some(&data), &settings);
    let standbys = start(Peer::Standbys)?;
    let (stock, slow_stock) = (measure(&standbys, IOPS)?, measure(&standbys, SLOW_IOPS)?);
    drop(standbys);
    for peer in lineup(bench, &[]) {
        let rig = start(peer)?;
        // The extension's script names the installed library, which is not the baseline's.
        psql(
            &rig.server,
            "CREATE FUNCTION prewarm(regclass, text = 'main', bigint = NULL, bigint = NULL) RETURNS bigint \
             LANGUAGE c AS 'pg_quorum', 'prewarm_wrapper'; \
             SELECT prewarm('pgbench_accounts'), prewarm('pgbench_accounts_pkey')",
        )?;
        for (variant, cache_size, iops, stock) in [
            ("io_bound", "-1", IOPS, stock),
            ("io_bound_slow_disks", "-1", SLOW_IOPS, slow_stock),
            ("io_bound_small_cache", "128MB", IOPS, stock),
            ("io_bound_slow_disks_small_cache", "128MB", SLOW_IOPS, slow_stock),
        ] {
            rig.restart_with(&[("pg_quorum.cache_size", cache_size)])?;
            let of = if peer == Peer::Baseline {
                "_of_baseline"
            } else {
                ""
            };
            for ((name, ours, unit), (_, theirs, _)) in measure(&rig, iops)?.into_iter().zip(stock) {
                figures.compare(&format!("{variant}_{name}{of}"), ours, theirs, unit)?;
            }
        }
    }
    Ok(())
}

/// Creates pgbench's tables. Its own rows would compress so well that they would fit in a node's memory.
pub fn fill(server: &Server, scale: u32) -> Result<()> {
    let initialize = |steps| {
        capture(Command::new(server.binaries.postgres("pgbench")).args([
            "--initialize",
            "--init-steps",
            steps,
            &server.uri(),
        ]))
    };
    initialize("t")?;
    psql(
        server,
        &format!(
            "TRUNCATE pgbench_accounts; INSERT INTO pgbench_branches SELECT generate_series(1, {scale}), 0; \
             INSERT INTO pgbench_tellers SELECT g, (g + 9) / 10, 0 FROM generate_series(1, 10 * {scale}) g; \
             INSERT INTO pgbench_accounts SELECT g, (g + 99999) / 100000, 0, encode(sha512(int4send(g)), 'base64')::char(84) \
             FROM (SELECT generate_series(1, 100000 * {scale}) AS g) numbers"
        ),
    )?;
    initialize("p").map(drop)
}

fn measure(rig: &Rig, iops: u32) -> Result<Results> {
    let device = Device::of(rig.root())?;
    rustix::fs::sync();
    let servers = [&rig.server]
        .into_iter()
        .chain(&rig.standbys)
        .map(Server::postmaster);
    let machines = servers
        .chain(rig.processes.iter().map(Child::id).map(Some))
        .map(|pid| Machine::confine(pid.context("a server has ended")?, MEMORY_MB, &device, iops))
        .collect::<Result<Vec<_>>>()?;
    uncache(rig.root());
    pgbench(&rig.server, CLIENTS, WARM_UP_SECONDS)?;
    let counters = || {
        let each = machines
            .iter()
            .map(Machine::used)
            .collect::<Result<Vec<DiskUse>>>()?;
        let (all, ticks) = (device.used()?, ProcessorTicks::now()?);
        anyhow::Ok([
            all.operations,
            all.bytes,
            each[0].operations,
            each.iter().map(|used| used.bytes).sum(),
            relayed_bytes() as f64,
            number(&rig.server, "SELECT pg_current_wal_lsn() - '0/0'")?,
            ticks.available,
            ticks.idle + ticks.waiting_for_disk,
        ])
    };
    let before = counters()?;
    let mut latencies = latencies_ms(
        &rig.server,
        &mut pgbench_command(&rig.server, CLIENTS, SECONDS),
        rig.root(),
    )?;
    let (after, count) = (counters()?, latencies.len() as f64);
    let [operations, bytes, of_writer, limited, network, wal, ticks, idle] =
        std::array::from_fn(|index| (after[index] - before[index]) / count);
    Ok([
        ("throughput", count / f64::from(SECONDS), "tps"),
        ("p99", quantile(&mut latencies, 99), "ms"),
        ("disk_operations", operations, "per transaction"),
        ("writers_disk_operations", of_writer, "per transaction"),
        ("disk_bytes", bytes, "per transaction"),
        ("network_bytes", network, "per transaction"),
        ("wal_bytes", wal, "per transaction"),
        ("limited_disk_bytes", 100.0 * limited / bytes, "%"),
        ("idle_processors", 100.0 * idle / ticks, "%"),
    ])
}
