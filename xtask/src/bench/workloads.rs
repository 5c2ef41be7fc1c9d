//! Loads other than TPC-B, on the disk: pgbench's other scripts, sysbench, index builds, DDL and COPY.

use std::process::Command;

use anyhow::{Context, Result};
use deployment::{Server, capture};

use super::comparison::{Comparison, in_turns, keep_awake, lineup};
use super::figure::Figures;
use super::kernel::require_free;
use super::peers::{Conditions, Peer};
use super::profile::Profile;
use super::psql::{psql, script, seconds_of};
use super::setup::Bench;
use super::start::{Reaper, last_line, seconds_to_answer};
use crate::report;

const CLIENTS: u32 = 8;
/// Rows of pgbench's largest table, and of sysbench's, for each unit of scale.
const PGBENCH_ROWS: u32 = 100_000;
const SYSBENCH_ROWS: u32 = 10_000;
const TABLES: u32 = 3000;
/// The size of a row of COPY's input: a number of 7 digits, 96 random hexadecimal digits, and two separators.
const ROW_BYTES: u32 = 105;
/// The size of that input. It is loaded repeatedly.
const INPUT_MB: u32 = 100;
/// Disk space for each byte of input: six copies, the server's WAL, and its table.
const DISK_SHARE: f64 = 10.0;

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    crate::setup::install_tools(&["sysbench"])?;
    let options = bench.options;
    let comparison = Comparison::filled(
        bench,
        &[Peer::Stock, Peer::Receivers, Peer::Standbys],
        Conditions::default(),
    )?;
    for builtin in ["simple-update", "select-only"] {
        comparison.measure_throughput(figures, &builtin.replace('-', "_"), CLIENTS, |server, seconds| {
            Ok(script(server, builtin, CLIENTS, seconds)?.tps)
        })?;
    }
    for (_, rig) in &comparison.rigs {
        sysbench(bench, &rig.server, "oltp_read_write", &["prepare"])?;
    }
    for test in ["oltp_write_only", "oltp_read_write", "oltp_point_select"] {
        comparison.measure_throughput(figures, test, CLIENTS, |server, seconds| {
            let output = sysbench(bench, server, test, &[&format!("--time={seconds}"), "run"])?;
            transactions_per_second(&output).with_context(|| format!("sysbench printed {output}"))
        })?;
    }
    comparison
        .measure(figures, "index_build", "rows/s", |_, rig| {
            let seconds = seconds_of(
                &rig.server,
                "CREATE INDEX built ON pgbench_accounts (abalance, aid)",
            )?;
            psql(&rig.server, "DROP INDEX built")?;
            Ok(f64::from(options.scale * PGBENCH_ROWS) / seconds)
        })
        .map(drop)
}

/// Creates tables with a primary key, each in a transaction of its own.
pub fn ddl(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let mut comparison = Comparison::start(bench, &[Peer::Stock], Conditions::default())?;
    for (_, rig) in &mut comparison.rigs {
        keep_awake(rig)?;
    }
    let create = format!(
        "DO $$ BEGIN FOR i IN 1..{TABLES} LOOP \
         EXECUTE format('CREATE TABLE t%s (id int PRIMARY KEY, value text)', txid_current()); COMMIT; END LOOP; END $$"
    );
    let mut profile = Profile::default();
    comparison.measure(figures, "ddl", "tables/s", |peer, rig| {
        profile.record_statements(peer, rig, &create, TABLES)
    })?;
    profile.report(figures, "a new table")
}

/// Each load goes to a new deployment, so that the disk holds one at a time.
pub fn copy(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let peers = lineup(bench, &[Peer::Receivers]);
    let name = format!("copy_{}_mb", bench.options.copy_mb);
    let mut profile = Profile::default();
    in_turns(&peers, bench.options.rounds, figures, &name, "MB/s", |index| {
        let rig = peers[index].start(bench, Conditions::default())?;
        let (load, megabytes) = prepare_load(bench, &rig.server)?;
        profile.record_statements(peers[index], &rig, &load, megabytes)
    })?;
    profile.report(figures, "1 MB of COPY")
}

/// Measures the time from a SIGKILL at the end of a load to the first answer.
pub fn restart_after_copy(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let peers = lineup(bench, &[]);
    let name = format!("restart_after_copy_{}_mb", bench.options.copy_mb);
    in_turns(&peers, bench.options.rounds, figures, &name, "s", |index| {
        let reaper = Reaper::begin()?;
        let rig = peers[index].start(bench, Conditions::default())?;
        psql(&rig.server, &prepare_load(bench, &rig.server)?.0)?;
        let seconds_to_die = reaper.kill(&rig.server)?;
        let seconds = seconds_to_die + seconds_to_answer(&rig.server, "TABLE loaded LIMIT 1")?;
        report::detail(&last_line(&rig.server, "attached to volume")?);
        Ok(seconds)
    })
    .map(drop)
}

/// Creates a table and a file of rows. Returns a transaction that loads them, and the size of its input in MB.
fn prepare_load(bench: &Bench<'_>, server: &Server) -> Result<(String, u32)> {
    require_free(
        &bench.root,
        f64::from(bench.options.copy_mb) / 1000.0 * DISK_SHARE,
    )?;
    let input = server.pgdata.with_file_name("rows");
    let (input, rows) = (input.display(), INPUT_MB * 1_000_000 / ROW_BYTES);
    psql(
        server,
        &format!(
            "CREATE TABLE loaded (id int, text text); \
         COPY (SELECT 1000000 + g, encode(sha384(int4send(g)), 'hex') FROM generate_series(1, {rows}) g) TO '{input}'"
        ),
    )?;
    let times = bench.options.copy_mb.div_ceil(INPUT_MB);
    let copies = format!("COPY loaded FROM '{input}';").repeat(times as usize);
    Ok((format!("BEGIN; {copies} COMMIT"), times * INPUT_MB))
}

fn sysbench(bench: &Bench<'_>, server: &Server, test: &str, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new("sysbench");
    command.args([
        test,
        "--db-driver=pgsql",
        "--pgsql-host=127.0.0.1",
        "--pgsql-user=postgres",
        "--pgsql-db=postgres",
    ]);
    // The default distribution makes deadlocks, each of which takes a second.
    command.arg("--rand-type=uniform").args([
        format!("--pgsql-port={}", server.port),
        format!("--table-size={}", bench.options.scale * SYSBENCH_ROWS),
        format!("--threads={CLIENTS}"),
    ]);
    capture(command.args(arguments))
}

/// Reads the line `transactions: 5000 (999.50 per sec.)`.
fn transactions_per_second(output: &str) -> Option<f64> {
    let line = output
        .lines()
        .find_map(|line| line.trim().strip_prefix("transactions:"))?;
    line.split_once('(')?.1.split(' ').next()?.parse().ok()
}
