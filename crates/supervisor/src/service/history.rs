//! The waits and statements of a database's last hour of work, in memory. No I/O.

use std::collections::{BTreeMap, VecDeque};

use agent::jobs::messages::Observation;
use api::{Insight, LoadSample, Statement};

/// The time that a sample of the load covers, and one list of statements.
const SAMPLE_MS: u64 = 5000;
const MINUTE_MS: u64 = 60_000;
const KEPT_MS: u64 = Insight::MAX_MINUTES as u64 * MINUTE_MS;
/// A compute's superuser can make it report anything, and these become labels of metrics.
const WAIT_TYPES: [&str; 9] = [
    "BufferPin",
    "CPU",
    "Client",
    "Extension",
    "IO",
    "IPC",
    "LWLock",
    "Lock",
    "Timeout",
];
const MAX_WAITS: usize = 30;
const MAX_STATEMENTS: usize = 20;
/// A statement that looks at this many pages for each call and for each row probably scans a table.
const SCAN_PAGES: u64 = 100;

#[derive(Default)]
pub(super) struct History {
    /// With sums in place of means, and `seconds` as the number of rounds.
    load: VecDeque<LoadSample>,
    /// By the minute since 1970.
    statements: VecDeque<(u64, Vec<Statement>)>,
    /// Since this supervisor's start: the seconds that sessions have spent in each type of wait, and the pages from the nodes.
    pub wait_seconds: BTreeMap<String, u64>,
    pub cache_misses: u64,
}

impl History {
    /// Begins a second in which each compute is observed once.
    pub fn begin_round(&mut self, now_ms: u64) {
        self.sample(now_ms).seconds += 1.0;
    }

    fn sample(&mut self, now_ms: u64) -> &mut LoadSample {
        let time_ms = (now_ms + 1).next_multiple_of(SAMPLE_MS);
        if self.load.back().is_none_or(|last| last.time_ms != time_ms) {
            // The clock may have been set back.
            self.load
                .retain(|it| it.time_ms < time_ms && time_ms - it.time_ms < KEPT_MS);
            self.load.push_back(LoadSample {
                time_ms,
                ..LoadSample::default()
            });
        }
        self.load.back_mut().expect("there is one")
    }

    /// Counts the waits of an observation that belongs to a round.
    pub fn add_waits(&mut self, now_ms: u64, observation: &Observation) {
        for (wait, count) in &observation.waits {
            let waits = &mut self.sample(now_ms).waits;
            let name = if waits.len() < MAX_WAITS || waits.contains_key(wait) {
                wait
            } else {
                "Other"
            };
            *waits.entry(name.to_owned()).or_default() += f64::from(*count);
            let kind = WAIT_TYPES
                .into_iter()
                .find(|kind| wait.split(':').next() == Some(kind));
            let kind = kind.unwrap_or("Other");
            *self.wait_seconds.entry(kind.to_owned()).or_default() += u64::from(*count);
        }
    }

    /// Counts the rest of any observation.
    pub fn add_work(&mut self, now_ms: u64, observation: &mut Observation) {
        if observation.cache_hits + observation.cache_misses > 0 {
            let sample = self.sample(now_ms);
            sample.cache_hits += observation.cache_hits;
            sample.cache_misses += observation.cache_misses;
            self.cache_misses += observation.cache_misses;
        }
        let minute = now_ms / MINUTE_MS;
        if !observation.statements.is_empty() {
            let earlier = self.statements.pop_back_if(|(last, _)| *last == minute);
            let all = earlier
                .into_iter()
                .flat_map(|(_, all)| all)
                .chain(observation.statements.drain(..));
            self.statements
                .retain(|(other, _)| *other < minute && minute - other < KEPT_MS / MINUTE_MS);
            self.statements.push_back((minute, heaviest(all)));
        }
    }

    /// Describes this much time before the last work, which may be long ago.
    pub fn describe(&self, minutes: u32) -> Insight {
        let last_statement_ms = self.statements.back().map(|(minute, _)| minute * MINUTE_MS);
        let end_ms = self
            .load
            .back()
            .map(|last| last.time_ms)
            .max(last_statement_ms)
            .unwrap_or(0);
        let start_ms = end_ms.saturating_sub(u64::from(minutes) * MINUTE_MS);
        let mut load = Vec::from_iter(self.load.iter().filter(|it| it.time_ms > start_ms).cloned());
        for sample in &mut load {
            sample.seconds = sample.seconds.max(1.0);
            sample.waits.values_mut().for_each(|sum| *sum /= sample.seconds);
        }
        let lists = self
            .statements
            .iter()
            .filter(|(minute, _)| *minute >= start_ms / MINUTE_MS);
        let mut statements = heaviest(lists.flat_map(|(_, all)| all.iter().cloned()));
        statements.iter_mut().for_each(|it| it.hint = hint(it));
        Insight {
            load,
            statements,
            ..Insight::default()
        }
    }
}

fn heaviest(all: impl Iterator<Item = Statement>) -> Vec<Statement> {
    let mut sums = Vec::<Statement>::new();
    for one in all {
        let Some(sum) = sums
            .iter_mut()
            .find(|it| it.id == one.id && it.dbname == one.dbname)
        else {
            sums.push(one);
            continue;
        };
        sum.calls += one.calls;
        sum.total_ms += one.total_ms;
        sum.rows += one.rows;
        sum.pages += one.pages;
        sum.pages_read += one.pages_read;
        sum.temporary_pages += one.temporary_pages;
    }
    sums.sort_by(|one, other| other.total_ms.total_cmp(&one.total_ms));
    sums.truncate(MAX_STATEMENTS);
    sums
}

fn hint(statement: &Statement) -> Option<String> {
    let pages = statement.pages / statement.calls.max(statement.rows).max(1);
    let query = statement.query.as_deref().unwrap_or_default().to_lowercase();
    let has_condition = query
        .split_whitespace()
        .any(|word| ["where", "join", "limit"].contains(&word));
    if pages >= SCAN_PAGES && has_condition && !query.trim_start().starts_with("create") {
        Some(format!(
            "it looks at {pages} pages for each row: an index may be missing"
        ))
    } else {
        (statement.temporary_pages > 0)
            .then(|| "it writes temporary files: work_mem may be too small".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_work_leaves_an_hour_of_means_and_sums() {
        let mut history = History::default();
        for second in 0..86_400 {
            let statement = |id: u64| Statement {
                id: id.to_string(),
                calls: 1,
                total_ms: 1.0 / id as f64,
                ..Statement::default()
            };
            let mut observation = Observation {
                waits: [("CPU".to_owned(), 3)].into(),
                statements: vec![statement(1), statement(2 + second)],
                ..Observation::default()
            };
            history.begin_round(second * 1000);
            history.add_waits(second * 1000, &observation);
            history.add_work(second * 1000, &mut observation);
        }
        let Insight { load, statements, .. } = history.describe(Insight::MAX_MINUTES);
        assert_eq!((history.load.len(), history.statements.len()), (720, 60));
        assert!(
            load.iter()
                .all(|sample| (sample.waits["CPU"] - 3.0).abs() < 0.001)
        );
        assert_eq!((statements.len(), statements[0].calls), (MAX_STATEMENTS, 3600));
    }
}
