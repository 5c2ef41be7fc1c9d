//! A restore from a folder to six nodes, all on one disk: first of a snapshot alone, then with the WAL of a load.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};
use deployment::{ShutdownMode, capture};

use super::archive::ArchivedRig;
use super::figure::{Figures, median};
use super::import::cluster_to_import;
use super::kernel::bytes_below;
use super::psql::pgbench;
use super::setup::Bench;
use crate::report;

const CLIENTS: u32 = 8;
const NODES: f64 = 6.0;
/// How many megabytes to write to find the disk's rate.
const PROBE_MB: u32 = 1000;

struct Restored {
    seconds: f64,
    snapshot_mb: f64,
    wal_mb: f64,
}

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let mut archived = ArchivedRig {
        bench,
        rig: cluster_to_import(bench)?,
    };
    let cluster_mb = bytes_below(&archived.rig.server.pgdata.join("base"))? / 1e6;
    archived.rig.server.start()?;
    let folder = archived.start_archive("restore", &[])?;
    let before = archived.wait_until_archived()?["archived_lsn"]
        .as_u64()
        .context("no LSN")?;
    pgbench(&archived.rig.server, CLIENTS, bench.options.wal_seconds)?;
    let after = super::psql::psql(&archived.rig.server, "SELECT pg_current_wal_lsn()")?;
    let status = archived.wait_until_archived()?;

    // The original is gone, and the new volumes are not archived, so that the nodes do nothing else.
    archived.restart(&[format!("--restore-from={}", folder.display())])?;
    archived.rig.server.stop(ShutdownMode::Fast)?;
    delete(&archived, &status)?;
    let disk = sequential_rate(&archived)?;
    let from = format!("--from={}", folder.display());
    let (pages, all) = (
        restore(&archived, &from, &types::Lsn(before).to_string())?,
        restore(&archived, &from, &after)?,
    );
    figures.report("restore_snapshot", pages.seconds, "s")?;
    figures.compare(
        "restore_cluster_rate",
        cluster_mb / pages.seconds,
        disk,
        "MB of the cluster/s",
    )?;
    figures.compare(
        "restore_disk_rate",
        NODES * pages.snapshot_mb / pages.seconds,
        disk,
        "MB written by six nodes/s",
    )?;
    figures.report("restore_with_wal", all.seconds, "s")?;
    // A long load leads to a later snapshot, which leaves less WAL.
    let wal_mb = if all.snapshot_mb == pages.snapshot_mb {
        all.wal_mb - pages.wal_mb
    } else {
        all.wal_mb
    };
    let cores = NODES.min(std::thread::available_parallelism()?.get() as f64);
    figures.report("restore_wal_size", wal_mb, "MB")?;
    if all.seconds < 1.5 * pages.seconds {
        report::detail(
            "the WAL's time is lost in that of the snapshot: raise --wal-seconds, or lower --import-gb",
        );
        return Ok(());
    }
    figures.report(
        "restore_wal",
        NODES * wal_mb / (all.seconds - pages.seconds) / cores,
        "MB of WAL/s and core",
    )
}

fn restore(archived: &ArchivedRig<'_>, from: &str, lsn: &str) -> Result<Restored> {
    let mut rounds = Vec::new();
    for _ in 0..archived.bench.options.rounds {
        let restored = archived.quorumctl(&["volume", "restore", from, "--lsn", lsn])?;
        delete(archived, &restored)?;
        rounds.push(restored);
    }
    let middle = |name: &str| median(rounds.iter().filter_map(|round| round[name].as_f64()).collect());
    Ok(Restored {
        seconds: middle("seconds"),
        snapshot_mb: middle("snapshot_bytes") / 1e6,
        wal_mb: middle("wal_bytes") / 1e6,
    })
}

fn delete(archived: &ArchivedRig<'_>, printed: &serde_json::Value) -> Result<()> {
    let volume = printed["volume"]
        .as_str()
        .context("quorumctl printed no volume")?;
    archived
        .quorumctl(&["--volume", volume, "volume", "delete", "--yes"])
        .map(drop)
}

/// Returns the megabytes per second of one long write, with its sync.
fn sequential_rate(archived: &ArchivedRig<'_>) -> Result<f64> {
    let (file, began) = (archived.folder().join("probe"), Instant::now());
    capture(Command::new("dd").args([
        "if=/dev/zero",
        "bs=1MB",
        "conv=fsync",
        &format!("count={PROBE_MB}"),
        &format!("of={}", file.display()),
    ]))?;
    let rate = f64::from(PROBE_MB) / began.elapsed().as_secs_f64();
    std::fs::remove_file(file)?;
    Ok(rate)
}
