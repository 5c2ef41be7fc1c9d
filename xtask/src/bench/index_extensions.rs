//! Writes to indexes that log Generic records (pgvector's HNSW, and RUM), and to GIN for comparison.

use anyhow::{Result, ensure};
use deployment::distribution_major;

use super::comparison::Comparison;
use super::figure::Figures;
use super::peers::{Conditions, Peer};
use super::profile::Profile;
use super::psql::{number, psql, seconds_of};
use super::setup::Bench;
use crate::setup::install_extension_packages;

const EXTENSIONS: [&str; 2] = ["vector", "rum"];
/// How many rows an index is built from.
const FIRST_ROWS: u32 = 10_000;
/// How many rows a round inserts, in one statement.
const ROWS: u32 = 2000;
/// 128 dimensions. The reference to `g` makes a new value for each row.
const VECTOR: &str = "(SELECT array_agg(random())::vector(128) FROM generate_series(g, g + 127))";
/// Twenty of 10,000 words, some of which are frequent.
const WORDS: &str = "(SELECT to_tsvector('simple', string_agg('word' || floor(10000 ^ random()), ' ')) \
                     FROM generate_series(g, g + 19))";
/// The access method, its operator class, and the value of a row.
const INDEXES: [(&str, &str, &str); 3] = [
    ("hnsw", "vector_l2_ops", VECTOR),
    ("rum", "rum_tsvector_ops", WORDS),
    ("gin", "tsvector_ops", WORDS),
];

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    ensure!(
        bench.binaries.major == distribution_major(),
        "the extensions are installed only for PostgreSQL {}",
        distribution_major()
    );
    install_extension_packages(|extension| EXTENSIONS.contains(&extension))?;
    let comparison = Comparison::start(bench, &[Peer::Stock, Peer::Receivers], Conditions::default())?;
    for (_, rig) in &comparison.rigs {
        for extension in EXTENSIONS {
            psql(&rig.server, &format!("CREATE EXTENSION {extension}"))?;
        }
    }
    for (method, class, value) in INDEXES {
        let rows = |count| format!("SELECT {value} AS value FROM generate_series(1, {count}) g");
        let create = format!(
            "SELECT setseed(0); CREATE TABLE {method} WITH (autovacuum_enabled = off) AS {}; \
             CREATE INDEX ON {method} USING {method} (value {class})",
            rows(FIRST_ROWS)
        );
        for (_, rig) in &comparison.rigs {
            psql(&rig.server, &create)?;
        }
        let insert = format!("INSERT INTO {method} {}", rows(ROWS));
        measure_insert(bench, &comparison, figures, method, &insert)?;
        measure_vacuum(&comparison, figures, method)?;
    }
    Ok(())
}

fn measure_insert(
    bench: &Bench<'_>,
    comparison: &Comparison,
    figures: &mut Figures,
    method: &str,
    insert: &str,
) -> Result<()> {
    let logged = || {
        number(
            &comparison.rigs[0].1.server,
            "SELECT pg_current_wal_lsn() - '0/0'",
        )
    };
    let (mut profile, before) = (Profile::default(), logged()?);
    comparison.measure(figures, &format!("{method}_insert"), "rows/s", |peer, rig| {
        profile.record_statements(peer, rig, insert, ROWS)
    })?;
    let bytes = (logged()? - before) / f64::from(ROWS * bench.options.rounds);
    figures.report(&format!("{method}_wal_per_row"), bytes, "bytes")?;
    profile.report(figures, &format!("a row, indexed by {method}"))
}

/// Each round deletes as many rows as one has inserted, and times the VACUUM that removes them from the index.
fn measure_vacuum(comparison: &Comparison, figures: &mut Figures, method: &str) -> Result<()> {
    let delete = format!("DELETE FROM {method} WHERE ctid IN (SELECT ctid FROM {method} LIMIT {ROWS})");
    let vacuum = format!("VACUUM (INDEX_CLEANUP ON) {method}");
    comparison
        .measure(figures, &format!("{method}_vacuum"), "rows/s", |_, rig| {
            psql(&rig.server, &delete)?;
            Ok(f64::from(ROWS) / seconds_of(&rig.server, &vacuum)?)
        })
        .map(drop)
}
