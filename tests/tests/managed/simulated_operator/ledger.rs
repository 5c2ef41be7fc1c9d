//! The rows that clients have tried to insert into one database, and what they were told.

use std::collections::{BTreeMap, BTreeSet};

pub type Rows = BTreeSet<u64>;

pub fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().unsigned_abs()
}

/// One `INSERT`. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    pub began_ms: u64,
    /// When it was acknowledged, or its row was first seen. Without that, it may have committed or not.
    pub confirmed_ms: Option<u64>,
}

#[derive(Clone, Default)]
pub struct Ledger(pub BTreeMap<u64, Attempt>);

impl Ledger {
    pub fn confirmed(&self) -> Rows {
        let confirmed = self
            .0
            .iter()
            .filter(|(_, attempt)| attempt.confirmed_ms.is_some());
        confirmed.map(|(row, _)| *row).collect()
    }

    /// Returns the ledger of a branch that has the data of a moment between the two times.
    pub fn at(&self, earliest_ms: u64, latest_ms: u64) -> Ledger {
        let mut attempts = self.0.clone();
        attempts.retain(|_, attempt| attempt.began_ms <= latest_ms);
        for attempt in attempts.values_mut() {
            attempt.confirmed_ms = attempt.confirmed_ms.filter(|time| *time < earliest_ms);
        }
        Ledger(attempts)
    }

    /// Makes the outcome of all rows but `kept` unknown, and returns those that were confirmed.
    pub fn doubt_all_but(&mut self, kept: &Rows) -> Rows {
        let doubted = &self.confirmed() - kept;
        for row in &doubted {
            self.0
                .entry(*row)
                .and_modify(|attempt| attempt.confirmed_ms = None);
        }
        doubted
    }

    #[track_caller]
    pub fn assert_attempted(&self, place: &str, found: &Rows) {
        let foreign = Vec::from_iter(found.iter().filter(|row| !self.0.contains_key(row)));
        assert!(
            foreign.is_empty(),
            "{place} has rows that it must not have: {foreign:?}"
        );
    }

    /// Checks the rows of a writer. From now on, they must stay.
    #[track_caller]
    pub fn check(&mut self, place: &str, found: &Rows) {
        self.assert_attempted(place, found);
        let lost = &self.confirmed() - found;
        assert!(lost.is_empty(), "{place} has lost the rows {lost:?}");
        for (_, attempt) in self.0.iter_mut().filter(|(row, _)| found.contains(row)) {
            attempt.confirmed_ms.get_or_insert_with(now_ms);
        }
    }
}
