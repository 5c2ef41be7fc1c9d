//! The time from a commit until a replica shows it, while the writer is busy, against a streaming standby of a stock server.

use std::process::Command;

use anyhow::Result;
use deployment::capture;

use super::figure::{Figures, median, quantile};
use super::psql::{pgbench, psql};
use super::setup::Bench;
use super::standby::Standby;
use crate::report;
use crate::setup::build_driver;

const CLIENTS: u32 = 4;

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let driver = build_driver("replica_lag")?;
    let rigs = [bench.quorum()?, bench.plain()?];
    for rig in &rigs {
        psql(
            &rig.server,
            "CREATE TABLE probe AS SELECT 0::bigint AS number; ALTER TABLE probe SET (fillfactor = 50)",
        )?;
    }
    let standbys = [
        Standby::replica(bench, &rigs[0])?,
        Standby::stock(bench, &rigs[1])?,
    ];
    for standby in &standbys {
        standby.start()?;
    }
    let mut lags: [Vec<f64>; 2] = Default::default();
    for round in 1..=bench.options.rounds {
        for ((rig, standby), lags) in rigs.iter().zip(&standbys).zip(&mut lags) {
            let seconds = bench.options.seconds;
            let measured = std::thread::scope(|scope| {
                let load = scope.spawn(|| pgbench(&rig.server, CLIENTS, seconds + 1));
                let mut probe = Command::new(&driver);
                probe.args(["--writer", &rig.server.uri(), "--replica", &standby.server.uri()]);
                let measured = capture(probe.args(["--seconds", &seconds.to_string()]));
                load.join().expect("the load does not panic")?;
                measured
            })?;
            lags.extend(measured.lines().filter_map(|line| line.parse::<f64>().ok()));
        }
        let medians = lags.each_ref().map(|lags| median(lags.clone()));
        report::detail(&format!(
            "up to round {round}: {:.2} / {:.2} ms",
            medians[0], medians[1]
        ));
    }
    let [ours, stock] = &mut lags;
    figures.compare("lag_p50", quantile(ours, 50), quantile(stock, 50), "ms")?;
    figures.compare("lag_p95", quantile(ours, 95), quantile(stock, 95), "ms")
}
