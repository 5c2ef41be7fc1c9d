//! The writer's throughput with one replica, and with one that is paused, against that without a replica. The same for a
//! stock server with a streaming standby.

use anyhow::Result;

use super::figure::Figures;
use super::peers::Peer;
use super::psql::pgbench;
use super::setup::{Bench, Rig};
use super::standby::Standby;
use crate::report;

const CLIENTS: u32 = 4;

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    measure(bench, &bench.quorum()?, Standby::replica, "replica_cost", figures)?;
    if !bench.options.peers.contains(&Peer::Standbys) {
        return Ok(());
    }
    measure(
        bench,
        &bench.plain()?,
        Standby::stock,
        "stock_standby_cost",
        figures,
    )
}

fn measure<'a>(
    bench: &Bench<'_>,
    rig: &'a Rig,
    create: impl Fn(&Bench<'_>, &'a Rig) -> Result<Standby<'a>>,
    name: &str,
    figures: &mut Figures,
) -> Result<()> {
    let throughput = || pgbench(&rig.server, CLIENTS, bench.options.seconds).map(|run| run.tps);
    // The first run is slower than the others.
    throughput()?;
    let mut rounds = Vec::new();
    for round in 1..=bench.options.rounds {
        let standby = create(bench, rig)?;
        let alone = throughput()?;
        standby.start()?;
        let following = throughput()?;
        standby.pause()?;
        let paused = throughput()?;
        report::detail(&format!(
            "{name}, round {round}: {alone:.0} tps alone, {following:.0} followed, {paused:.0} paused"
        ));
        rounds.push([alone, following, paused]);
    }
    let [alone, following, paused] =
        std::array::from_fn(|kind| Vec::from_iter(rounds.iter().map(|round| round[kind])));
    figures.compare_rounds(name, &following, &alone, "tps")?;
    figures.compare_rounds(&format!("{name}_paused"), &paused, &alone, "tps")
}
