//! Where processor time goes, by process and thread: for a transaction of TPC-B, and in an idle deployment.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::comparison::Comparison;
use super::figure::Figures;
use super::peers::{Conditions, Peer};
use super::profile::Profile;
use super::psql::{Session, number, pgbench};
use super::setup::Bench;

const CLIENTS: u32 = 8;
/// A new deployment has settled when it has written no WAL for this long. Autovacuum may need two of its naps to get to a
/// database, and whatever it writes keeps the nodes awake for half a minute.
const SETTLED_AFTER: Duration = Duration::from_secs(125);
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
    wait_until_settled(&comparison)?;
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

fn wait_until_settled(comparison: &Comparison) -> Result<()> {
    let (mut last, mut since) = (Vec::new(), Instant::now());
    while since.elapsed() < SETTLED_AFTER {
        sleep(Duration::from_secs(5));
        let rigs = comparison.rigs.iter();
        let ends = rigs
            .map(|(_, rig)| number(&rig.server, "SELECT pg_current_wal_insert_lsn() - '0/0'"))
            .collect::<Result<Vec<_>>>()?;
        if ends != last {
            (last, since) = (ends, Instant::now());
        }
    }
    Ok(())
}
