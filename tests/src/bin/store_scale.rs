//! Gives one page store the keys and the file counts of a large volume, but values of 64 bytes. Prints its figures as JSON.
//!
//! It uses only what release 0.2.0 has too, so that it can be built there for a comparison.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use serde_json::json;
use storage_service::derived::store::{FjallSettings, FjallStore, PageStore, Space, StoreBatch, VersionKey};
use types::{ForkNumber, Lsn, PageKey, RelFileNode};

/// A value and its header take this many times less than a page, and so must a file.
const SHRINK: u64 = 64;
const VALUE_BYTES: usize = 64;
const PAGES_PER_BATCH: usize = 64;
/// The pages that a round changes when it fills half of the default index.
const PAGES_PER_ROUND: u32 = 500_000;
const DELETIONS_PER_BATCH: usize = 1000;
const RECLAIM_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Parser)]
struct Flags {
    /// A new directory for the store.
    directory: PathBuf,
    #[arg(long)]
    pages: u32,
    /// The engine is that of release 0.2.0: its memtables hold images, and it collects garbage between rounds.
    #[arg(long)]
    earlier_engine: bool,
}

#[derive(Default)]
struct Longest {
    pause: Duration,
    step: Duration,
    step_bytes: u64,
}

struct Run {
    store: FjallStore,
    longest: Mutex<Longest>,
}

fn key(block: u32) -> [u8; types::PAGE_KEY_BYTES] {
    let rel = RelFileNode {
        spc: 1663,
        db: 5,
        rel: 16384,
    };
    PageKey::relation(rel, ForkNumber::Main, block).to_bytes()
}

fn value(block: u32, lsn: Lsn) -> Vec<u8> {
    (u64::from(block) ^ lsn.0).to_le_bytes().repeat(VALUE_BYTES / 8)
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Returns the bytes that `self` or `thread-self` has written.
fn written_bytes(of: &str) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{of}/io"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("wchar: "));
    Ok(line.context("no wchar")?.parse()?)
}

impl Run {
    /// Does something for which a round waits.
    fn in_round<T, E: Into<anyhow::Error>>(&self, work: impl FnOnce() -> Result<T, E>) -> Result<T> {
        let began = Instant::now();
        let outcome = work().map_err(Into::into);
        let mut longest = self.longest.lock();
        longest.pause = longest.pause.max(began.elapsed());
        outcome
    }

    fn reclaim(&self) -> Result<bool> {
        let (began, before) = (Instant::now(), written_bytes("thread-self")?);
        let has_more = self.store.reclaim_space()?;
        let mut longest = self.longest.lock();
        longest.step = longest.step.max(began.elapsed());
        longest.step_bytes = longest.step_bytes.max(written_bytes("thread-self")? - before);
        Ok(has_more)
    }

    fn load(&self, pages: u32) -> Result<()> {
        for first in (0..pages).step_by(PAGES_PER_BATCH) {
            let mut batch = StoreBatch::default();
            for block in (first..pages).take(PAGES_PER_BATCH) {
                batch.put(Space::Pages, &key(block), Lsn(1), value(block, Lsn(1)));
            }
            self.store.commit(batch)?;
        }
        Ok(self.store.flush(Space::Pages)?)
    }

    /// Reads and replaces the pages, as coalescing does.
    fn round(&self, blocks: &[u32], first_lsn: Lsn) -> Result<()> {
        let mut replaced = Vec::new();
        for blocks in blocks.chunks(PAGES_PER_BATCH) {
            let keys = Vec::from_iter(blocks.iter().map(|block| key(*block)));
            let keys = Vec::from_iter(keys.iter().map(|key| &key[..]));
            let images = self.in_round(|| self.store.view().newest_of_each(Space::Pages, &keys, Lsn::MAX))?;
            let mut batch = StoreBatch::default();
            for ((&block, key), image) in blocks.iter().zip(keys).zip(images) {
                let (lsn, image) = image.context("a page is missing")?;
                ensure!(image == value(block, lsn), "page {block} is wrong");
                let new = first_lsn + u64::from(rand::random::<u32>() >> 3);
                batch.put(Space::Pages, key, new, value(block, new));
                let key = key.to_vec();
                replaced.push(VersionKey { key, lsn });
            }
            self.in_round(|| self.store.commit(batch))?;
        }
        self.in_round(|| self.store.flush(Space::Pages))?;
        self.delete(&replaced)?;
        self.in_round(|| self.store.flush(Space::Pages))
    }

    fn delete(&self, versions: &[VersionKey]) -> Result<()> {
        for versions in versions.chunks(DELETIONS_PER_BATCH) {
            let mut batch = StoreBatch::default();
            versions
                .iter()
                .for_each(|version| batch.delete(Space::Pages, version));
            self.in_round(|| self.store.commit(batch))?;
        }
        Ok(())
    }

    /// Changes 40 % of the pages at random, and returns their number.
    fn rewrite(&self, flags: &Flags) -> Result<u64> {
        let mut changed = 0;
        for round in 1.. {
            let mut blocks = Vec::from_iter((0..PAGES_PER_ROUND).map(|_| rand::random_range(0..flags.pages)));
            blocks.sort_unstable();
            blocks.dedup();
            self.round(&blocks, Lsn(round << 29))?;
            if flags.earlier_engine {
                self.in_round(|| self.reclaim())?;
            }
            changed += blocks.len() as u64;
            if changed * 10 >= u64::from(flags.pages) * 4 {
                break;
            }
        }
        Ok(changed)
    }

    fn drop_pages(&self, blocks: std::ops::Range<u32>) -> Result<()> {
        for first in blocks.clone().step_by(50_000) {
            let (from, to) = (key(first), key(blocks.end.min(first + 50_000)));
            let versions: Result<Vec<_>, _> = self.store.view().versions(Space::Pages, &from, &to).collect();
            self.delete(&versions?)?;
        }
        Ok(self.store.flush(Space::Pages)?)
    }

    /// Runs `work` beside a thread that collects garbage, and then collects the rest.
    fn collecting<T>(&self, flags: &Flags, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let is_done = AtomicBool::new(flags.earlier_engine);
        let collect = || {
            while !is_done.load(Ordering::Relaxed) {
                if !self.reclaim()? {
                    std::thread::sleep(RECLAIM_INTERVAL);
                }
            }
            anyhow::Ok(())
        };
        let outcome = std::thread::scope(|scope| {
            let collector = scope.spawn(collect);
            let outcome = work();
            is_done.store(true, Ordering::Relaxed);
            collector.join().expect("the collector ends").and(outcome)
        })?;
        while match flags.earlier_engine {
            true => self.in_round(|| self.reclaim())?,
            false => self.reclaim()?,
        } {}
        self.wait_for_merges();
        Ok(outcome)
    }

    fn wait_for_merges(&self) {
        let mut before = 0.0;
        while cpu_seconds() - before > 0.01 {
            before = cpu_seconds();
            std::thread::sleep(Duration::from_secs(1));
        }
    }

    /// Returns the share of a core that a round of one page in ten seconds takes, with the checks for garbage.
    fn trickle(&self) -> Result<f64> {
        let (began, before) = (Instant::now(), cpu_seconds());
        for turn in 0..20 {
            if turn % 5 == 0 {
                self.round(&[turn], Lsn(u64::from(1000 + turn) << 32))?;
            }
            self.reclaim()?;
            std::thread::sleep(RECLAIM_INTERVAL);
        }
        Ok((cpu_seconds() - before) / began.elapsed().as_secs_f64())
    }
}

fn main() -> Result<()> {
    let (flags, mut settings) = (Flags::parse(), FjallSettings::default());
    ensure!(!flags.directory.exists(), "the directory exists");
    settings.value_file_bytes /= SHRINK;
    if flags.earlier_engine {
        settings.pages_memtable_bytes /= SHRINK;
    }
    let open = |longest| {
        let store = FjallStore::open(&flags.directory, &settings)?;
        anyhow::Ok(Run { store, longest })
    };
    let run = open(Mutex::default())?;
    run.load(flags.pages)?;
    run.wait_for_merges();
    let bytes_per_page = run.store.disk_bytes() as f64 / f64::from(flags.pages);
    eprintln!("loaded in {:.0} s of CPU time", cpu_seconds());

    let (cpu_before, written_before) = (cpu_seconds(), written_bytes("self")?);
    let changed = run.collecting(&flags, || run.rewrite(&flags))? as f64;
    let (cpu, written) = (
        cpu_seconds() - cpu_before,
        written_bytes("self")? - written_before,
    );
    eprintln!("rewritten in {cpu:.0} s of CPU time");

    let Run { store, longest } = run;
    drop(store);
    let began = Instant::now();
    let run = open(longest)?;
    let opening = began.elapsed();
    run.wait_for_merges();
    let upkeep = run.trickle()?;

    let third = flags.pages / 3;
    run.collecting(&flags, || run.drop_pages(third..2 * third))?;
    let longest = run.longest.lock();
    let figures = json!({
        "longest_pause_seconds": longest.pause.as_secs_f64(),
        "longest_step_seconds": longest.step.as_secs_f64(),
        "files_written_in_a_step": longest.step_bytes as f64 / settings.value_file_bytes as f64,
        "cpu_microseconds_per_page": cpu * 1e6 / changed,
        "written_bytes_per_page": written as f64 / changed,
        "opening_seconds": opening.as_secs_f64(),
        "upkeep_percent": 100.0 * upkeep,
        "stored_per_live_byte": run.store.disk_bytes() as f64 / (bytes_per_page * f64::from(flags.pages - third)),
    });
    println!("{figures}");
    Ok(())
}
