//! The benchmarks `clone` and `heal` on a large volume. Its pages are mostly empty, so that six copies fit on one small disk.

use anyhow::Result;

use super::figure::Figures;
use super::kernel::{bytes_below, require_free};
use super::psql::{number, psql};
use super::setup::Bench;
use super::{clone, heal};
use crate::report;

const PAGES_PER_GB: u32 = 1_000_000_000_u32.div_ceil(8192);
/// Disk space for each GB of such pages: seven copies, and the log that they are made from.
const DISK_SHARE: f64 = 0.6;

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let gigabytes = bench.options.large_gb;
    require_free(&bench.root, 8.0 + DISK_SHARE * f64::from(gigabytes))?;
    let mut rig = bench.quorum()?;
    rig.restart_with(&[("pg_quorum.cache_size", "1GB")])?;
    psql(
        &rig.server,
        "CREATE TABLE sparse (random text, padding text) WITH (fillfactor = 10, autovacuum_enabled = off)",
    )?;
    for gigabyte in 1..=gigabytes {
        // Two rows exceed a tenth of a page. The one digest in each is what compression leaves.
        let insert = format!(
            "INSERT INTO sparse SELECT encode(sha512(int4send(g)), 'hex'), repeat(' ', 260) FROM generate_series(1, {PAGES_PER_GB}) g"
        );
        psql(&rig.server, &insert)?;
        if gigabyte % 10 == 0 {
            report::detail(&format!("{gigabyte} of {gigabytes} GB written"));
        }
    }
    let bytes = number(&rig.server, "SELECT pg_database_size(current_database())")?;
    figures.report("large_volume", bytes / 1e9, "GB")?;
    clone::measure(bench, &rig, "large_clone", figures)?;
    figures.report(
        "large_volume_on_a_node",
        bytes_below(&rig.nodes[0].data())? / 1e9,
        "GB",
    )?;
    heal::measure(bench, &mut rig, "large_heal", figures)
}
