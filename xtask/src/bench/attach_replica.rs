//! The time from the command that creates a replica until its first query of a table is answered.

use std::time::Instant;

use anyhow::Result;

use super::figure::{Figures, median};
use super::import::cluster_to_import;
use super::psql::pgbench;
use super::setup::Bench;
use super::standby::Standby;
use super::start::{last_line, seconds_to_answer};
use crate::report;

const CLIENTS: u32 = 4;

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let rig = cluster_to_import(bench)?;
    rig.server.start()?;
    let mut seconds = Vec::new();
    for _ in 0..bench.options.rounds {
        // This leaves log since the last checkpoint for the replica to replay.
        pgbench(&rig.server, CLIENTS, bench.options.seconds)?;
        let started = Instant::now();
        let replica = Standby::replica(bench, &rig)?;
        seconds_to_answer(
            &replica.server,
            "SELECT abalance FROM pgbench_accounts WHERE aid = 1",
        )?;
        seconds.push(started.elapsed().as_secs_f64());
        report::detail(&last_line(&replica.server, "replica of volume")?);
    }
    let name = format!("attach_replica_{}_gb", bench.options.import_gb);
    figures.report(&name, median(seconds), "s")
}
