//! Network traffic: log bytes shipped to one segment for each WAL byte written, and messages for each transaction. Also
//! the shared memory that pg_quorum takes.

use anyhow::Result;
use deployment::Server;

use super::figure::Figures;
use super::psql::{number, pgbench, psql};
use super::setup::Bench;

const SEGMENTS: f64 = 6.0;
const POSITION: &str = "SELECT pg_current_wal_lsn() - '0/0'";
const CLIENTS: u32 = 8;

/// Counters of the link worker, over all segments, and the WAL position.
struct Sample {
    /// Bytes of messages with records.
    shipped: f64,
    messages: f64,
    written: f64,
}

impl Sample {
    fn take(server: &Server) -> Result<Sample> {
        // The link worker publishes its counters once a second.
        psql(server, "SELECT pg_sleep(2)")?;
        Ok(Sample {
            shipped: number(server, "SELECT bytes_sent FROM quorum.stat")?,
            messages: number(server, "SELECT messages_sent FROM quorum.stat")?,
            written: number(server, POSITION)?,
        })
    }
}

/// The first scan of a table after its load and a checkpoint sets hint bits. With data checksums, a stock server logs an image
/// of every page for that. `wal_log_hints` has the same effect in the versions that have no checksums by default.
pub fn hint_bits(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    const SCAN: &str = "SELECT count(*), pg_logical_emit_message(true, 'flush', '') FROM loaded";
    let (ours, plain) = (bench.quorum()?, bench.plain()?);
    for rig in [&ours, &plain] {
        rig.restart_with(&[("wal_log_hints", "on"), ("autovacuum", "off")])?;
        psql(&rig.server, "CREATE TABLE loaded AS TABLE pgbench_accounts")?;
        psql(&rig.server, "CHECKPOINT")?;
    }
    let (before, start) = (Sample::take(&ours.server)?, number(&plain.server, POSITION)?);
    psql(&ours.server, SCAN)?;
    psql(&plain.server, SCAN)?;
    let shipped = Sample::take(&ours.server)?.shipped - before.shipped;
    let images = number(&plain.server, POSITION)? - start;
    figures.compare("hint_bits_wire_bytes_to_all_segments", shipped, images, "bytes")
}

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let rig = bench.quorum()?;
    let before = Sample::take(&rig.server)?;
    let run = pgbench(&rig.server, CLIENTS, bench.options.seconds)?;
    let after = Sample::take(&rig.server)?;
    let shipped = (after.shipped - before.shipped) / SEGMENTS;
    let messages = (after.messages - before.messages) / SEGMENTS;
    figures.compare(
        "wire_bytes_per_segment",
        shipped,
        after.written - before.written,
        "bytes",
    )?;
    figures.report(
        "extension_shared_memory",
        number(
            &rig.server,
            "SELECT allocated_size FROM pg_shmem_allocations WHERE name = 'pg_quorum'",
        )? / 1e6,
        "MB",
    )?;
    figures.report(
        "wire_messages_per_transaction_and_segment",
        messages / run.transactions,
        "messages",
    )
}
