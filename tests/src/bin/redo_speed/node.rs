//! Replays a whole log from its files to page images, with indexing and rounds as a node runs them.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use pg_quorum_tests::lone_node::LoneNode;
use pg_quorum_tests::wal_files::WalFiles;
use serde::Serialize;
use storage_service::derived::{DerivedSettings, RedoThreads};
use types::Lsn;
use wal::{Record, RedoContext, effects};

use crate::{Wal, cpu_seconds};

/// How long the whole replay may take before the node counts as stuck.
const PATIENCE: Duration = Duration::from_secs(600);

/// The printed result.
#[derive(Serialize)]
struct Replayed {
    records: u64,
    page_changes: u64,
    /// Pages that were written. A page that changes often is written only once per round.
    images: u64,
    rounds: u64,
    wal_bytes: u64,
    seconds: f64,
    /// The part of `seconds` until the whole log was indexed.
    indexed_seconds: f64,
    /// CPU time of all threads.
    cpu_seconds: f64,
    /// Peak memory of index and metadata, and its limit.
    memory_peak: u64,
    memory_limit: u64,
}

pub fn run(wal: &Wal, cores: usize, index_bytes: usize) -> Result<()> {
    let settings = DerivedSettings {
        index_bytes,
        redo_threads: RedoThreads::new(NonZeroUsize::new(cores).context("no cores")?),
        ..DerivedSettings::default()
    };
    let memory_limit = settings.index_bytes as u64;
    let scratch = tempfile::tempdir_in(&wal.scratch)?;
    let node = LoneNode::on_wal_files(wal.source(scratch.path()), settings)?;
    let material = Material::of(&node.wal)?;

    // Requests the index up to the end in advance, so that the indexing thread never lets records gather.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    runtime.block_on(node.derived.wait_indexed(material.end, Duration::ZERO));

    let begin = Instant::now();
    let cpu_before = cpu_seconds();
    node.give_log(material.end);
    let mut memory_peak = 0;
    let mut indexed_seconds = None;
    while node.derived.applied_lsn() < material.end {
        if indexed_seconds.is_none() && node.derived.indexed_lsn() == material.end {
            indexed_seconds = Some(begin.elapsed().as_secs_f64());
            node.derived.request_coalescing();
        }
        std::thread::sleep(Duration::from_micros(500));
        let stats = node.derived.stats();
        memory_peak = memory_peak.max(stats.memory_bytes);
        if stats.stalled.is_some() || begin.elapsed() > PATIENCE {
            bail!("it stands still at {}: {:?}", stats.applied, stats.stalled);
        }
    }
    let seconds = begin.elapsed().as_secs_f64();
    let cpu_seconds = cpu_seconds() - cpu_before;
    let stats = node.derived.stats();
    let replayed = Replayed {
        records: material.records,
        page_changes: material.page_changes,
        images: stats.images_written,
        rounds: stats.rounds,
        wal_bytes: material.end.bytes_since(node.start),
        seconds,
        indexed_seconds: indexed_seconds.unwrap_or(seconds),
        cpu_seconds,
        memory_peak,
        memory_limit,
    };
    println!("{}", serde_json::to_string(&replayed)?);
    Ok(())
}

/// The extent of the log. Computing it also brings the files into the page cache.
struct Material {
    end: Lsn,
    records: u64,
    page_changes: u64,
}

impl Material {
    fn of(wal: &WalFiles) -> Result<Material> {
        let mut material = Material {
            end: wal.start,
            records: 0,
            page_changes: 0,
        };
        for raw in wal.records().map_while(Result::ok) {
            let record = Record::decode(&raw, wal.facts.pg_major)?;
            let effects = effects(&record, &RedoContext::default())?;
            material.end = raw.end;
            material.records += 1;
            material.page_changes += effects.pages.len() as u64;
        }
        Ok(material)
    }
}
