#!/usr/bin/env bash
# fjall 3.1.13 (lsm-tree 3.1.10): with separated values, the compaction work of a nearly ascending load grows with the square of
# its size.
#
# Memtables are measured with their values, but tables without. So one table of 64 MB holds the keys of hundreds of memtables. If each
# memtable repeats one key of the one before, every compaction rewrites that table. A smaller table size avoids this. Here, memtables are
# rotated by hand after 2,000 keys, as values of 8 kB would cause at 16 MB.
#
# Seen, as the keys that compactions have read for each key that was written:
#   default tables, 60 memtables: 7.2
#   default tables, 120 memtables: 14.7
#   small tables, 120 memtables: 5.4
#
# Requires Rust. Builds in a temporary directory, which is removed at the end. Fails if fjall does not behave as described.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat >Cargo.toml <<'END'
[package]
name = "finding"
version = "0.0.0"
edition = "2024"

[dependencies]
fjall = "=3.1.13"
lsm-tree = "=3.1.10"

[profile.release]
opt-level = 1
END
cat >src/main.rs <<'END'
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use fjall::compaction::Leveled;
use fjall::compaction::filter::{CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict};
use fjall::{Database, KeyspaceCreateOptions, KvSeparationOptions};

const KEYS: u32 = 2000;
static COMPACTED: AtomicU32 = AtomicU32::new(0);

struct Counter;

impl Factory for Counter {
    fn name(&self) -> &str {
        "counter"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(Counter)
    }
}

impl CompactionFilter for Counter {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        COMPACTED.fetch_add(1, Relaxed);
        Ok(Verdict::Keep)
    }
}

fn load(name: &str, memtables: u32, strategy: Leveled) -> fjall::Result<f64> {
    let database = Database::builder(format!("{name}{memtables}"))
        .with_compaction_filter_factories(Arc::new(|_| Some(Arc::new(Counter) as Arc<dyn Factory>)))
        .worker_threads(1)
        .open()?;
    let values = database.keyspace("values", || {
        KeyspaceCreateOptions::default()
            .with_kv_separation(Some(KvSeparationOptions::default().separation_threshold(32)))
            .compaction_strategy(Arc::new(strategy))
    })?;
    for memtable in 0..memtables {
        for key in memtable * KEYS..=(memtable + 1) * KEYS {
            values.insert(key.to_be_bytes(), [0; 64])?;
        }
        values.rotate_memtable_and_wait()?;
    }
    drop((values, database));
    let factor = f64::from(COMPACTED.swap(0, Relaxed)) / f64::from(memtables * KEYS);
    println!("{name} tables, {memtables} memtables: {factor:.1}");
    Ok(factor)
}

fn main() -> fjall::Result<()> {
    let short = load("default", 60, Leveled::default())?;
    let long = load("default", 120, Leveled::default())?;
    let small = load("small", 120, Leveled::default().with_table_target_size(1 << 20))?;
    assert!(long > 1.6 * short && long > 2.0 * small, "the behavior has changed");
    Ok(())
}
END
CARGO_TARGET_DIR=target cargo run --quiet --release
