//! Commits and starts of a volume that has had 100,000 epochs, compared with one that has had one.
//!
//! Real starts would take hours. So empty epochs are put before the history in the stopped nodes' metadata, like epochs whose log
//! has been trimmed. The first start after that shortens the history, and is reported by itself.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use deployment::ShutdownMode;
use quorum::segment::{decode_meta, encode_meta};
use types::{Epoch, History, HistoryEntry};

use super::BenchOptions;
use super::figure::Figures;
use super::psql::{fill, pgbench};
use super::setup::{Bench, Rig};
use super::start::seconds_to_answer;

const EPOCHS: u64 = 100_000;
/// How many short rounds to make for each one of `--rounds`.
const SHORT_ROUNDS: u32 = 4;
/// The distance between the ports of the two volumes.
const PORT_DISTANCE: u16 = 20;
const QUERY: &str = "SELECT count(*) FROM pgbench_branches";

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let options = BenchOptions {
        port_base: bench.options.port_base + PORT_DISTANCE,
        ..bench.options.clone()
    };
    let beside = Bench {
        options: &options,
        root: bench.root.clone(),
        ..bench.clone()
    };
    let (old, first_old) = prepare(bench, "many-epochs", EPOCHS)?;
    let (new, first_new) = prepare(&beside, "one-epoch", 1)?;
    figures.compare("epochs_first_start", first_old, first_new, "s")?;

    let (mut starts, mut commits) = ([vec![], vec![]], [vec![], vec![]]);
    for round in 0..(SHORT_ROUNDS * bench.options.rounds) as usize {
        for side in [round % 2, 1 - round % 2] {
            let server = &[&old, &new][side].server;
            starts[side].push(seconds_to_answer(server, QUERY)?);
            commits[side].push(1000.0 / pgbench(server, 1, 1)?.tps);
            server.stop(ShutdownMode::Fast)?;
        }
    }
    figures.compare_rounds("epochs_start", &starts[0], &starts[1], "s")?;
    figures.compare_rounds("epochs_commit", &commits[0], &commits[1], "ms")
}

/// Returns a stopped server whose volume has had this many epochs, and the seconds of its first start with them.
fn prepare(bench: &Bench<'_>, name: &str, epochs: u64) -> Result<(Rig, f64)> {
    let mut rig = bench.adopted(name, |_| Ok(()))?;
    rig.server.start()?;
    fill(&rig.server, 1)?;
    rig.server.stop(ShutdownMode::Fast)?;
    for index in 0..rig.nodes.len() {
        rig.kill_node(index)?;
        add_epochs(&rig.nodes[index].segment_dir().join("segment.meta"), epochs - 1)?;
    }
    for index in 0..rig.nodes.len() {
        rig.start_node(index, &[])?;
    }
    let seconds = seconds_to_answer(&rig.server, QUERY)?;
    rig.server.stop(ShutdownMode::Fast)?;
    Ok((rig, seconds))
}

/// The log's frames name their epochs, which therefore keep their numbers. The added ones differ in their writers.
fn add_epochs(path: &Path, count: u64) -> Result<()> {
    let stored = fs::read(path).with_context(|| format!("read {}", path.display()))?;
    // The file ends with the length of a copy. A node also reads a file that has only one.
    let length = u32::from_le_bytes(*stored.last_chunk().context("empty metadata")?);
    let mut meta = decode_meta(stored.get(..length as usize).context("short metadata")?)?;
    let first = *meta
        .history
        .entries()
        .first()
        .context("a node has missed the import")?;
    let added = (1..=count).map(|writer| HistoryEntry {
        epoch: Epoch {
            writer: uuid::Uuid::from_u128(writer.into()),
            ..first.epoch
        },
        ..first
    });
    meta.history = History::new(added.chain(meta.history.entries().iter().copied()).collect())?;
    Ok(fs::write(path, encode_meta(&meta))?)
}
