//! The use of a database: totals in a file, and recent samples in memory.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::Duration;

use agent::messages::Report;
use api::{Sample, Usage};
use quorum::Monotonic;
use quorum::succession::ServerReport;
use serde::{Deserialize, Serialize};

use super::database::Status;
use crate::decide::Slot;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// An hour of being awake.
const MAX_SAMPLES: usize = 1800;
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    usage: Usage,
    is_asleep: bool,
}

/// The growth of the counters since the last sample.
#[derive(Default)]
struct Window {
    length: Duration,
    cpu_time: BTreeMap<Slot, Duration>,
    commits: u64,
    commit_wait: Duration,
}

#[derive(Default)]
pub(super) struct Meter {
    path: PathBuf,
    stored: Stored,
    saved_at: Monotonic,
    last: Option<(Monotonic, BTreeMap<Slot, Report>)>,
    window: Window,
    pub cpu_cores: BTreeMap<Slot, f64>,
    pub samples: VecDeque<Sample>,
}

pub(crate) fn now_ms() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or_default()
}

impl Meter {
    /// Without a readable file, the totals begin at zero. `is_awake` is from another supervisor, which may have woken the database.
    pub fn load(path: PathBuf, is_awake: Option<bool>) -> Meter {
        let stored = std::fs::read(&path)
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let mut stored = stored.unwrap_or(Stored {
            is_asleep: is_awake.is_some(),
            ..Stored::default()
        });
        stored.is_asleep &= is_awake != Some(true);
        Meter {
            path,
            stored,
            ..Meter::default()
        }
    }

    pub fn remove(&self) {
        // The file is missing if it could never be saved.
        let _ = std::fs::remove_file(&self.path);
    }

    pub fn was_awake(&self) -> bool {
        !self.stored.is_asleep
    }

    pub fn usage(&self) -> Usage {
        self.stored.usage.clone()
    }

    /// Takes over the totals of the database's former volume.
    pub fn continue_from(&mut self, usage: Usage) {
        self.stored.usage = usage;
    }

    pub fn record(&mut self, now: Monotonic, status: &Status, servers: &[ServerReport]) {
        if let Some((then, before)) = self.last.replace((now, status.computes.clone())) {
            self.count(then.until(now), &before, &status.computes);
        }
        if self.window.length >= SAMPLE_INTERVAL {
            self.sample(&status.computes, servers);
        }
        let is_asleep = !status.is_awake && status.computes.is_empty();
        // A wake is saved when it is complete, so that it waits for no disk.
        let is_due = self.stored.is_asleep != is_asleep || self.saved_at.until(now) >= SAVE_INTERVAL;
        if is_due && (is_asleep || status.writer.is_some()) {
            (self.stored.is_asleep, self.saved_at) = (is_asleep, now);
            let content = serde_json::to_vec(&self.stored).expect("numbers have a JSON form");
            if let Err(error) = pgdata::write_atomically(&self.path, &content) {
                tracing::warn!(%error, "cannot save a database's usage");
            }
        }
    }

    fn count(
        &mut self,
        elapsed: Duration,
        before: &BTreeMap<Slot, Report>,
        computes: &BTreeMap<Slot, Report>,
    ) {
        let (usage, window) = (&mut self.stored.usage, &mut self.window);
        if before.is_empty() {
            usage.wakes += u64::from(!computes.is_empty());
            return;
        }
        usage.awake_seconds += elapsed.as_secs_f64();
        window.length += elapsed;
        for (slot, report) in computes {
            usage.memory_byte_seconds += report.memory_bytes as f64 * elapsed.as_secs_f64();
            // A compute that does not answer has no counters, so they jump when it does again.
            if let Some(before) = before.get(slot).filter(|before| before.phase == report.phase) {
                let cpu_time = report.cpu_time.saturating_sub(before.cpu_time);
                usage.cpu_seconds += cpu_time.as_secs_f64();
                *window.cpu_time.entry(*slot).or_default() += cpu_time;
                window.commits += report.commits.saturating_sub(before.commits);
                window.commit_wait += report.commit_wait.saturating_sub(before.commit_wait);
            }
        }
    }

    fn sample(&mut self, computes: &BTreeMap<Slot, Report>, servers: &[ServerReport]) {
        let window = std::mem::take(&mut self.window);
        let cores = window
            .cpu_time
            .iter()
            .map(|(slot, time)| (*slot, time.div_duration_f64(window.length)));
        self.cpu_cores = cores.collect();
        if self.samples.len() == MAX_SAMPLES {
            self.samples.pop_front();
        }
        let commits = window.commits as f64;
        self.samples.push_back(Sample {
            time_ms: now_ms(),
            cpu_cores: self.cpu_cores.values().sum(),
            memory_bytes: computes.values().map(|report| report.memory_bytes).sum(),
            connections: computes.values().map(|report| report.connections).sum(),
            commits_per_second: commits / window.length.as_secs_f64(),
            commit_latency_ms: (window.commits > 0)
                .then(|| window.commit_wait.as_secs_f64() * 1000.0 / commits),
            lag_ms: servers
                .iter()
                .filter(|server| server.is_replica())
                .map(ServerReport::lag_ms)
                .reduce(f64::max),
        });
    }
}
