//! The latency of a single-row write that a replica forwards, against that of the same write on the writer.

use anyhow::Result;
use deployment::Server;

use super::figure::{Figures, median};
use super::psql::{latencies_ms, pgbench_command, psql};
use super::setup::Bench;
use super::standby::Standby;
use crate::report;

/// Each round has this many turns of one second on each side.
const TURNS_PER_ROUND: u32 = 4;
const WRITE: &str = "\\set id random(1, 1000000)\nINSERT INTO orders (item) VALUES (:id) RETURNING id;\n";

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let rig = bench.adopted("quorum", |_| Ok(()))?;
    rig.server.start()?;
    psql(
        &rig.server,
        "CREATE EXTENSION pg_quorum; CREATE TABLE orders (id bigserial PRIMARY KEY, item int);
         ALTER ROLE postgres SET pg_quorum.forward_writes = on",
    )?;
    let script = rig.root().join("write.sql");
    std::fs::write(&script, WRITE)?;
    // The replica follows during both kinds of turns.
    let replica = Standby::replica(bench, &rig)?;
    replica.start()?;
    let turn = |server: &Server| {
        let mut command = pgbench_command(server, 1, 1);
        latencies_ms(server, command.arg("--file").arg(&script), rig.root()).map(median)
    };
    // The first turn is slower than the others.
    turn(&replica.server)?;
    let (mut forwarded, mut direct) = (Vec::new(), Vec::new());
    for number in 1..=bench.options.rounds * TURNS_PER_ROUND {
        let (through_replica, on_writer) = (turn(&replica.server)?, turn(&rig.server)?);
        report::detail(&format!(
            "turn {number}: {through_replica:.2} / {on_writer:.2} ms"
        ));
        forwarded.push(through_replica);
        direct.push(on_writer);
    }
    figures.compare_rounds("forwarded_write_p50", &forwarded, &direct, "ms")
}
