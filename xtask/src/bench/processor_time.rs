//! Where processor time goes, by process and thread: for a transaction of TPC-B, and in an idle deployment.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};

use super::comparison::{CLIENTS_PER_SECOND, Comparison};
use super::figure::Figures;
use super::peers::{Conditions, Peer};
use super::profile::{Profile, Round};
use super::psql::{Session, pgbench, psql_in};
use super::setup::{Bench, Rig};
use crate::report;

/// How long to let the sessions run before a round, because their first transactions are slow.
const WARM_UP: Duration = Duration::from_millis(300);
/// How much longer than a round to run pgbench, in each attempt.
const SPARE_SECONDS: [u32; 3] = [1, 3, 9];
/// How often to check whether pgbench's sessions have connected.
const CONNECTION_POLL: Duration = Duration::from_millis(20);
const COUNT_SESSIONS: &str = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgbench'";
/// The background writer logs the running transactions within 15 s of the last WAL, and nodes stay awake for 30 s after that.
const SETTLING: Duration = Duration::from_secs(60);
const IDLE_ROUND: Duration = Duration::from_secs(10);

pub fn on_tmpfs(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let conditions = Conditions {
        is_on_tmpfs: true,
        ..Conditions::default()
    };
    profile_peers(bench, figures, conditions, "tmpfs")
}

pub fn on_disk(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    profile_peers(bench, figures, Conditions::default(), "disk")
}

fn profile_peers(
    bench: &Bench<'_>,
    figures: &mut Figures,
    conditions: Conditions,
    place: &str,
) -> Result<()> {
    let comparison = Comparison::filled(bench, &[Peer::Stock, Peer::Receivers], conditions)?;
    for &clients in &bench.options.where_clients {
        profile_transactions(bench, figures, &comparison, place, clients)?;
    }
    Ok(())
}

fn profile_transactions(
    bench: &Bench<'_>,
    figures: &mut Figures,
    comparison: &Comparison,
    place: &str,
    clients: u32,
) -> Result<()> {
    let name = format!("transaction_cpu_{place}_{clients}_clients");
    let mut profile = Profile::default();
    let totals = comparison.measure(figures, &name, "us", |peer, rig| {
        for spare_seconds in SPARE_SECONDS {
            match measure_round(rig, clients, bench.options.seconds, spare_seconds)? {
                Some(round) => return Ok(profile.add(peer, round).microseconds()),
                None => report::detail("a round is discarded, because pgbench did not run until its end"),
            }
        }
        bail!(
            "the machine is too busy to profile {clients} clients; stop other work, or lower --where-clients"
        )
    })?;
    let total = |wanted| Some(totals[comparison.rigs.iter().position(|(peer, _)| *peer == wanted)?]);
    if let [Some(ours), Some(stock), Some(baseline)] = [Peer::Quorum, Peer::Stock, Peer::Baseline].map(total)
    {
        figures.compare(
            &format!("{name}_beyond_stock_against_baseline"),
            ours - stock,
            baseline - stock,
            "us",
        )?;
    }
    profile.report(
        figures,
        &format!("a transaction of TPC-B ({place}, clients: {clients})"),
    )
}

/// Measures `seconds` of TPC-B. Returns `None` if pgbench ended too early, because the counters of its sessions are then lost.
fn measure_round(rig: &Rig, clients: u32, seconds: u32, spare_seconds: u32) -> Result<Option<Round>> {
    // Many sessions need this much more time both to connect and to warm up.
    let extra_seconds = clients / CLIENTS_PER_SECOND;
    let mut session = Session::open(&rig.server)?;
    std::thread::scope(|scope| {
        let load = scope.spawn(|| pgbench(&rig.server, clients, seconds + spare_seconds + 2 * extra_seconds));
        while !load.is_finished() && session.number(COUNT_SESSIONS)? < clients.into() {
            sleep(CONNECTION_POLL);
        }
        sleep(WARM_UP + Duration::from_secs(extra_seconds.into()));
        let round = Round::measure(rig, || {
            let mut next_xid = || session.number("SELECT pg_snapshot_xmax(pg_current_snapshot())");
            let first = next_xid()?;
            sleep(Duration::from_secs(seconds.into()));
            Ok(next_xid()? - first)
        })?;
        let has_lasted = session.number(COUNT_SESSIONS)? >= clients.into();
        load.join().expect("pgbench's thread does not panic")?;
        Ok(has_lasted.then_some(round))
    })
}

pub fn when_idle(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let comparison = Comparison::start(bench, &[], Conditions::default())?;
    settle(&comparison)?;
    let mut profile = Profile::default();
    comparison.measure(figures, "idle_second_cpu", "us", |peer, rig| {
        let round = Round::measure(rig, || {
            sleep(IDLE_ROUND);
            Ok(IDLE_ROUND.as_secs_f64())
        })?;
        Ok(profile.add(peer, round).microseconds())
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
