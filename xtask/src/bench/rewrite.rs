//! The disk space of a page store after five times its pages were rewritten, compared with that right after the import.
//!
//! Each round changes another random half of the pages, so that no file of the store becomes garbage as a whole. The
//! table keeps its size. The log is left out, because its size is a setting.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use deployment::ShutdownMode;

use super::figure::Figures;
use super::kernel::{first_number, require_free};
use super::positions::wait_until_applied;
use super::psql::psql;
use super::setup::Bench;
use crate::report;

const ROUNDS: u32 = 10;
/// Rows of about 1 kB, which leave room in their page for another version of one of them.
const ROWS_PER_PAGE: u32 = 6;
const PAGES_PER_MB: u32 = 128;
/// Peak disk space for each byte of the table: the server, and six nodes.
const DISK_SHARE: f64 = 16.0;
/// A store whose size has not changed for this long has collected its garbage.
const SETTLED_AFTER: Duration = Duration::from_secs(5);

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let megabytes = bench.options.rewrite_mb;
    require_free(&bench.root, 2.0 + DISK_SHARE * f64::from(megabytes) / 1e3)?;
    let update = format!("UPDATE t SET n = n + 1 WHERE id % {ROWS_PER_PAGE} = 0");
    let rig = bench.adopted("rewrite", |rig| {
        rig.server.start()?;
        let rows = megabytes * PAGES_PER_MB * ROWS_PER_PAGE;
        let create = format!(
            "CREATE TABLE t WITH (fillfactor = 85, autovacuum_enabled = off) AS SELECT id, 0 AS n, \
             (SELECT string_agg(md5(id || '.' || part), '') FROM generate_series(1, 32) part) AS text \
             FROM generate_series(1, {rows}) id"
        );
        psql(&rig.server, &create)?;
        psql(&rig.server, &update)?;
        rig.server.stop(ShutdownMode::Fast)
    })?;
    rig.server.start()?;
    let live = store_megabytes(&rig.nodes[0].data())?;
    let mut largest: f64 = 0.0;
    for round in 1..=ROUNDS {
        psql(&rig.server, &format!("{update} AND random() < 0.5"))?;
        wait_until_applied(&rig)?;
        let size = settled_megabytes(&rig.nodes[0].data())?;
        report::detail(&format!(
            "round {round}: {size:.0} MB, of which {live:.0} MB are live"
        ));
        largest = largest.max(size);
    }
    figures.compare(
        "rewrite_store",
        settled_megabytes(&rig.nodes[0].data())?,
        live,
        "MB",
    )?;
    figures.compare("rewrite_store_largest", largest, live, "MB")
}

/// Returns the disk space of a directory, apart from the log.
fn store_megabytes(directory: &Path) -> Result<f64> {
    let mut du = Command::new("du");
    du.args(["--summarize", "--block-size=1", "--exclude=log"]);
    du.arg(directory);
    // It fails if a file is removed just then.
    Ok(first_number(&mut du).or_else(|_| first_number(&mut du))? / 1e6)
}

pub fn settled_megabytes(directory: &Path) -> Result<f64> {
    let mut before = 0.0;
    loop {
        let size = store_megabytes(directory)?;
        if (size - before).abs() < 1.0 {
            return Ok(size);
        }
        before = size;
        std::thread::sleep(SETTLED_AFTER);
    }
}
