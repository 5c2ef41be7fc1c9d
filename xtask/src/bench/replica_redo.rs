//! The records a second that a replica replays, against a stock standby. Both have buffers for a tenth of pgbench's pages,
//! which lookups have filled. They receive the log of TPC-B while they are paused, and then replay it with nothing else
//! running.

use anyhow::{Context, Result};
use deployment::Settings;

use super::figure::{Figures, median};
use super::psql::{number, pgbench, psql, psql_in, select_only};
use super::setup::Bench;
use super::standby::{QUIET_DATABASE, Standby};
use crate::report;

const CLIENTS: u32 = 4;

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let rigs = [bench.quorum()?, bench.plain()?];
    let standbys = [
        Standby::replica(bench, &rigs[0])?,
        Standby::stock(bench, &rigs[1])?,
    ];
    for standby in &standbys {
        let writer = &standby.rig.server;
        // Commits that do not wait make more log in the same time.
        psql(
            writer,
            "CREATE EXTENSION pg_walinspect; ALTER ROLE postgres SET synchronous_commit = off",
        )?;
        let buffers = psql(
            writer,
            "SELECT pg_total_relation_size('pgbench_accounts') / 8192 / 10",
        )?;
        standby
            .server
            .configure(&Settings::default().with("shared_buffers", buffers))?;
        standby.start()?;
    }
    let (mut ours, mut stock) = (Vec::new(), Vec::new());
    for round in 1..=bench.options.rounds {
        let rates = (
            records_per_second(bench, &standbys[0])?,
            records_per_second(bench, &standbys[1])?,
        );
        report::detail(&format!(
            "round {round}: {:.0} / {:.0} records/s",
            rates.0, rates.1
        ));
        ours.push(rates.0);
        stock.push(rates.1);
    }
    report::detail(&psql(
        &standbys[0].server,
        "SELECT format('%s records passed over, %s replayed in part, %s replayed; %s pages fetched by redo', \
         records_passed_over, records_replayed_in_part, records_replayed, pages_fetched_by_redo) FROM quorum.stat",
    )?);
    figures.compare("replica_redo", median(ours), median(stock), "records/s")
}

fn records_per_second(bench: &Bench<'_>, standby: &Standby<'_>) -> Result<f64> {
    let writer = &standby.rig.server;
    select_only(&standby.server, CLIENTS, bench.options.seconds.div_ceil(2))?;
    standby.pause()?;
    let start = psql(&standby.server, "SELECT pg_last_wal_replay_lsn()")?;
    pgbench(writer, CLIENTS, bench.options.seconds)?;
    let end = standby.flush_writer()?;
    let records = number(
        writer,
        &format!("SELECT sum(count) FROM pg_get_wal_stats('{start}', '{end}')"),
    )?;
    standby.wait_until(&format!("pg_last_wal_receive_lsn() >= '{end}'"))?;
    let replay = format!(
        "SET statement_timeout = '10min'; \
         DO $$ BEGIN \
             PERFORM set_config('bench.start', clock_timestamp()::text, false), pg_wal_replay_resume(); \
             WHILE pg_last_wal_replay_lsn() < '{end}' LOOP PERFORM pg_sleep(0.001); END LOOP; \
             PERFORM set_config('bench.end', clock_timestamp()::text, false); \
         END $$; \
         SELECT extract(epoch FROM current_setting('bench.end')::timestamptz - current_setting('bench.start')::timestamptz)"
    );
    let seconds: f64 = psql_in(&standby.server, QUIET_DATABASE, &replay)?
        .parse()
        .context("read the time of redo")?;
    Ok(records / seconds)
}
