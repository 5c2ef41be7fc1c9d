//! The load from which profile-guided optimization learns. The compiler makes code that it has not seen run small rather than
//! fast, so the load includes bulk writes, redo and page reads besides commits.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use deployment::{Binaries, ShutdownMode, Signal, kill};

use super::BenchOptions;
use super::peers::{Conditions, Peer};
use super::psql::{fill, pgbench, psql, select_only, write_wal};
use super::setup::Bench;

const BULK_WAL_MB: f64 = 150.0;
/// Nodes build pages after ten seconds without records.
const TIME_FOR_PAGES: Duration = Duration::from_secs(25);

/// Runs the load on the build in `--baseline`.
///
/// # Errors
/// Any failure during the run.
pub fn train(options: &BenchOptions) -> Result<()> {
    let built = Binaries {
        ours: options.baseline.clone().context("no --baseline")?,
        ..Binaries::of(*options.postgres.first().context("no --postgres")?)
    };
    let bench = Bench::prepare(options, &built)?;
    let mut rig = Peer::Baseline.start(&bench, Conditions::default())?;
    let server = &rig.server;
    fill(server, options.scale)?;
    for clients in [1, 8, 32] {
        pgbench(server, clients, 2 * options.seconds)?;
    }
    let tables: Vec<String> = (0..300)
        .map(|number| format!("CREATE TABLE t{number} (id int PRIMARY KEY, body text)"))
        .collect();
    psql(server, &tables.join("; "))?;
    write_wal(server, BULK_WAL_MB)?;
    rig.restart_with(&[("shared_buffers", "16MB"), ("pg_quorum.cache_size", "32")])?;
    for pause in [Duration::ZERO, TIME_FOR_PAGES] {
        std::thread::sleep(pause);
        select_only(server, 4, options.seconds)?;
        psql(server, "SELECT sum(abalance) FROM pgbench_accounts")?;
    }
    // A process writes its counts when it exits by itself.
    server.stop(ShutdownMode::Fast)?;
    for mut node in std::mem::take(&mut rig.processes) {
        kill(node.id(), Signal::TERM);
        ensure!(node.wait()?.success(), "a node has not stopped cleanly");
    }
    Ok(())
}
