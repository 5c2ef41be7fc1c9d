//! Redo of single records, by kind: each is decoded and applied to the page as it was before the record.
//!
//! Records and pages come from a real log. The samples of each kind are spread over it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use pg_quorum_tests::volume::Volume;
use pg_quorum_tests::wal_files::WalFiles;
use serde::Serialize;
use types::{PageKey, PgMajor};
use wal::{Page, PageEffect, RawRecord, Record, RedoContext, apply, effects};

use crate::Wal;

/// How many page changes to sample from a family at most. A family with fewer than `LEAST` is left out.
const MOST: u64 = 500;
const LEAST: u64 = 100;
/// Passes over a family; the median counts.
const PASSES: usize = 5;

/// The printed result.
#[derive(Serialize)]
struct Families {
    families: BTreeMap<String, Family>,
}

#[derive(Serialize)]
struct Family {
    changes: usize,
    seconds: f64,
}

/// One record's change of one page.
struct Change {
    raw: RawRecord,
    key: PageKey,
    before: Box<Page>,
}

pub fn run(wal: &Wal) -> Result<()> {
    let files = WalFiles::since_stop(&wal.base, &wal.wal);
    let ctx = RedoContext {
        hint_bits_logged: files.facts.data_checksums,
        track_commit_timestamp: false,
    };
    let mut families = BTreeMap::new();
    for (name, changes) in sample(wal, &files, &ctx)? {
        let seconds = measure(&changes, files.facts.pg_major, &ctx)?;
        let changes = changes.len();
        families.insert(name, Family { changes, seconds });
    }
    println!("{}", serde_json::to_string(&Families { families })?);
    Ok(())
}

/// Returns a name such as `heap_insert_init`. Changes that restore a page image are a family of their own.
fn family(record: &Record<'_>, effect: &PageEffect) -> String {
    let has_image = match effect.key {
        PageKey::Relation { rel, block } => record
            .block_of(rel, block)
            .is_some_and(|block| block.applied_image().is_some()),
        PageKey::Slru { .. } => false,
    };
    if has_image {
        return "image".to_owned();
    }
    let name = format!("{}_{}", record.rmgr, record.kind_name()).to_lowercase();
    name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_")
}

fn sample(wal: &Wal, files: &WalFiles, ctx: &RedoContext) -> Result<BTreeMap<String, Vec<Change>>> {
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    each_change(wal, files, ctx, |_, record, effect, _| {
        *counts.entry(family(record, effect)).or_default() += 1;
    })?;
    counts.retain(|_, count| *count >= LEAST);
    let mut seen: BTreeMap<String, u64> = BTreeMap::new();
    let mut changes: BTreeMap<String, Vec<Change>> = BTreeMap::new();
    each_change(wal, files, ctx, |raw, record, effect, before| {
        let name = family(record, effect);
        let Some(count) = counts.get(&name) else { return };
        let number = seen.entry(name.clone()).or_default();
        if number.is_multiple_of(count.div_ceil(MOST)) {
            changes.entry(name).or_default().push(Change {
                raw: raw.clone(),
                key: effect.key,
                before: Box::new(*before),
            });
        }
        *number += 1;
    })?;
    Ok(changes)
}

/// Replays the log and calls `show` for each page change that applies, with the page as it was before.
fn each_change(
    wal: &Wal,
    files: &WalFiles,
    ctx: &RedoContext,
    mut show: impl FnMut(&RawRecord, &Record<'_>, &PageEffect, &Page),
) -> Result<()> {
    let mut volume = Volume::load(&wal.base);
    for raw in files.records().map_while(Result::ok) {
        let record = Record::decode(&raw, files.facts.pg_major)?;
        let effects = effects(&record, ctx)?;
        for change in &effects.meta {
            volume.change(change);
        }
        for effect in &effects.pages {
            let Some(page) = volume.page_of(effect) else {
                continue;
            };
            let before = *page;
            apply(&record, &effect.key, page, ctx)?;
            show(&raw, &record, effect, &before);
        }
    }
    Ok(())
}

/// Returns the median time to apply all changes, in seconds.
fn measure(changes: &[Change], pg_major: PgMajor, ctx: &RedoContext) -> Result<f64> {
    let mut pages: Vec<Box<Page>> = changes.iter().map(|change| change.before.clone()).collect();
    let mut passes: Vec<Duration> = Vec::new();
    for _ in 0..PASSES {
        for (page, change) in pages.iter_mut().zip(changes) {
            page.copy_from_slice(&change.before[..]);
        }
        let begin = Instant::now();
        for (page, change) in pages.iter_mut().zip(changes) {
            apply(&Record::decode(&change.raw, pg_major)?, &change.key, page, ctx)?;
        }
        passes.push(begin.elapsed());
    }
    passes.sort_unstable();
    Ok(passes[PASSES / 2].as_secs_f64())
}
