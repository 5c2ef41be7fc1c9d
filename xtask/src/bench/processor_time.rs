//! Where processor time goes, by process and thread: for a transaction of TPC-B, and in an idle deployment.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use super::comparison::Comparison;
use super::figure::Figures;
use super::peers::{Conditions, Peer};
use super::profile::Profile;
use super::psql::{Session, pgbench, psql_in};
use super::setup::Bench;

const CLIENTS: u32 = 8;
/// The background writer logs the running transactions within 15 s of the last WAL, and nodes stay awake for 30 s after that.
const SETTLING: Duration = Duration::from_secs(60);
const IDLE_ROUND: Duration = Duration::from_secs(10);

pub fn of_a_transaction(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let conditions = Conditions {
        is_on_tmpfs: true,
        ..Conditions::default()
    };
    let comparison = Comparison::filled(bench, &[Peer::Stock, Peer::Receivers], conditions)?;
    let mut profile = Profile::default();
    let totals = comparison.measure(figures, "transaction_cpu", "us", |peer, rig| {
        std::thread::scope(|scope| {
            let mut session = Session::open(&rig.server)?;
            // The sessions must outlast the round.
            let load = scope.spawn(|| pgbench(&rig.server, CLIENTS, bench.options.seconds + 1));
            sleep(Duration::from_millis(300));
            let round = profile.record(peer, rig, || {
                let mut next_xid = || session.number("SELECT pg_snapshot_xmax(pg_current_snapshot())");
                let first = next_xid()?;
                sleep(Duration::from_secs(bench.options.seconds.into()));
                Ok(next_xid()? - first)
            })?;
            load.join().expect("pgbench's thread does not panic")?;
            Ok(round.microseconds())
        })
    })?;
    let total = |wanted| Some(totals[comparison.rigs.iter().position(|(peer, _)| *peer == wanted)?]);
    if let [Some(ours), Some(stock), Some(baseline)] = [Peer::Quorum, Peer::Stock, Peer::Baseline].map(total)
    {
        figures.compare(
            "transaction_cpu_beyond_stock_against_baseline",
            ours - stock,
            baseline - stock,
            "us",
        )?;
    }
    profile.report(figures, "a transaction of TPC-B on tmpfs")
}

pub fn when_idle(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let comparison = Comparison::start(bench, &[], Conditions::default())?;
    settle(&comparison)?;
    let mut profile = Profile::default();
    comparison.measure(figures, "idle_second_cpu", "us", |peer, rig| {
        let round = profile.record(peer, rig, || {
            sleep(IDLE_ROUND);
            Ok(IDLE_ROUND.as_secs_f64())
        })?;
        Ok(round.microseconds())
    })?;
    profile.report(figures, "an idle second")
}

/// Does now what autovacuum would do during a new cluster's first minutes. Whatever that writes keeps the nodes awake.
fn settle(comparison: &Comparison) -> Result<()> {
    for (_, rig) in &comparison.rigs {
        for database in ["template1", "postgres"] {
            for statement in ["ANALYZE", "VACUUM", "CHECKPOINT"] {
                psql_in(&rig.server, database, statement)?;
            }
        }
    }
    sleep(SETTLING);
    Ok(())
}
