//! What the defaults of a new database cost and give: its observation, and its `shared_buffers`.

use std::time::Instant;

use anyhow::{Context, Result};
use deployment::{Signal, kill};

use super::service::Service;
use crate::bench::figure::{Figures, median};
use crate::bench::psql::script_at;
use crate::bench::setup::Bench;

const CLIENTS: u32 = 8;
/// The first is the peer. The others are those of the default policy, the most that a policy gives, and a quarter of 64 GB.
const BUFFERS: [&str; 4] = ["128MB", "256MB", "2GB", "16GB"];

/// TPC-B as it is observed, and with `pg_stat_statements` idle and the supervisor frozen.
pub fn insight(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let (service, options) = (Service::start(bench)?, bench.options);
    let observed = service.create_filled("shop", 10, "--sleep-after=never")?;
    let unobserved =
        format!("{observed}&options=-cpg_stat_statements.track%3Dnone%20-ccompute_query_id%3Doff");
    let supervisor = service
        .supervisor
        .process()
        .running_pid()
        .context("no supervisor runs")?;
    service.wait_for_pages(&observed)?;
    let mut tps = [Vec::new(), Vec::new()];
    for side in (0..4 * options.rounds as usize).flat_map(|round| [round % 2, 1 - round % 2]) {
        kill(supervisor, [Signal::CONT, Signal::STOP][side]);
        let run = script_at(
            &service.rig.server,
            [&observed, &unobserved][side],
            "tpcb-like",
            CLIENTS,
            options.seconds,
        );
        kill(supervisor, Signal::CONT);
        tps[side].push(run?.tps);
    }
    figures.compare_rounds("tpcb_with_insight_vs_without", &tps[0], &tps[1], "tps")
}

/// Select-only on tables that the local cache has, and the time of a start.
pub fn buffers(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let (service, options) = (Service::start(bench)?, bench.options);
    let uri = service.create_filled("shop", options.scale, "--memory=512MB:64GB")?;
    service.wait_for_pages(&uri)?;
    let (mut tps, mut starts_ms) = (BUFFERS.map(|_| Vec::new()), BUFFERS.map(|_| Vec::new()));
    for (index, size) in (0..options.rounds).flat_map(|_| BUFFERS.iter().enumerate()) {
        service.database(&["set", "shop", "--no-restart", &format!("shared_buffers={size}")])?;
        let start_ms = |_| {
            service.database(&["stop", "shop"])?;
            let began = Instant::now();
            service.database(&["start", "shop"])?;
            Ok(began.elapsed().as_secs_f64() * 1000.0)
        };
        starts_ms[index].push(median((0..3).map(start_ms).collect::<Result<_>>()?));
        let run = || script_at(&service.rig.server, &uri, "select-only", CLIENTS, options.seconds);
        tps[index].push(run().and_then(|_| run())?.tps);
    }
    for (index, size) in BUFFERS.iter().enumerate().skip(1) {
        figures.compare_rounds(
            &format!("select_only_with_{size}_vs_128MB"),
            &tps[index],
            &tps[0],
            "tps",
        )?;
        figures.compare_rounds(
            &format!("start_with_{size}_vs_128MB"),
            &starts_ms[index],
            &starts_ms[0],
            "ms",
        )?;
    }
    Ok(())
}
