//! The guarantees of sites. Progress is checked in `world.rs`, and that no applier stops in `applier.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use sites::{Change, Changes, Content, Entry, Position, Token};
use testkit::history::{self, Outcome, Transaction};
use testkit::seeds::violation;

use crate::context::SITES;
use crate::journal::Record;
use crate::site::{CHILDREN, LIST_COUNT, LISTS, PARENTS, Rows, Site, children, decode};
use crate::workload::read;

pub const EQUAL_SITES: &str = "sites are equal at equal positions";
pub const APPLIERS: &str = "no applier stops";
pub const DURABILITY: &str = "no acknowledged commit is lost";
pub const ABORTS: &str = "40001 means that nothing has committed";
pub const CONSTRAINTS: &str = "constraints hold";
pub const SEQUENCES: &str = "no number is drawn twice";
pub const ISOLATION: &str = "snapshot isolation";
pub const OWN_COMMITS: &str = "a site shows the commits that it has acknowledged";
pub const PROGRESS: &str = "progress after the faults";

#[derive(Default)]
pub struct Checkers {
    /// The rows of the first site that has reached each position.
    rows_at: BTreeMap<Position, Rc<Rows>>,
    /// For each site, the last position that one of its sessions has committed.
    pub acknowledged: [Position; SITES],
    /// What the client was told of each transaction whose request has left.
    pub reported: Vec<(Token, Outcome)>,
    pub history: Vec<Transaction>,
}

impl Checkers {
    /// Checks rows that a snapshot could see.
    pub fn check_rows(&mut self, site: usize, position: Position, rows: &Rc<Rows>) {
        let first = self.rows_at.entry(position).or_insert_with(|| rows.clone());
        if first != rows {
            violation(
                EQUAL_SITES,
                format!("at {position:?}, site {site} has {rows:?} instead of {first:?}"),
            );
        }
        let mut names = BTreeSet::new();
        for child in children(rows) {
            if !rows.contains_key(&(PARENTS, child[1])) || !names.insert(child[2]) {
                violation(
                    CONSTRAINTS,
                    format!("at {position:?}, site {site} has the child {child:?} in {rows:?}"),
                );
            }
        }
    }

    /// Checks a site at which a transaction begins, even with a local snapshot.
    pub fn check_admission(&self, site: &Site) {
        let (number, acknowledged) = (site.number, self.acknowledged[site.number]);
        if site.applied < acknowledged {
            violation(
                OWN_COMMITS,
                format!("site {number} is at {:?}, below {acknowledged:?}", site.applied),
            );
        }
    }

    /// Compares the journal's final log with what clients were told.
    pub fn check_log(&self, log: &[Record]) {
        let (mut logged, mut numbers) = (BTreeSet::new(), BTreeSet::new());
        for (position, bytes) in log {
            let entry = Entry::decode(bytes).expect("an entry is valid");
            let Content::Commit { token, changes, .. } = entry.content else {
                continue;
            };
            logged.insert(token);
            for change in Changes::new(changes) {
                if let Ok(Change::Insert { table, row }) = change
                    && table.name == [CHILDREN]
                    && !numbers.insert(decode(row)[0])
                {
                    violation(
                        SEQUENCES,
                        format!("the entry at {position:?} inserts {:?}", decode(row)),
                    );
                }
            }
        }
        for (token, outcome) in &self.reported {
            match (outcome, logged.contains(token)) {
                (Outcome::Committed(_), false) => {
                    violation(DURABILITY, format!("the journal lacks {token:?}"))
                }
                (Outcome::Aborted, true) => violation(ABORTS, format!("the journal has {token:?}")),
                _ => {}
            }
        }
    }

    /// Ends the history with a read of all lists, and checks it.
    pub fn check_history(&mut self, rows: &Rows, now: Duration) {
        self.history.push(Transaction {
            operations: (0..LIST_COUNT)
                .map(|list| read(list, &rows[&(LISTS, list)]))
                .collect(),
            outcome: Outcome::Committed(now),
            began: Some(now),
        });
        if let Err(anomaly) = history::check(&self.history) {
            violation(ISOLATION, format!("{anomaly:?}"));
        }
    }
}
