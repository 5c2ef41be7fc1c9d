//! What the manual promises, given the steps so far. Choosing a step must not depend on ledgers or times, which differ between runs.

use std::collections::BTreeMap;

use api::{Access, Policy};

use super::clients::Outcome;
use super::ledger::{Ledger, Rows};

/// 0 is the east, and 1 the west.
pub type Region = usize;

/// A failure that lasts until the step `Recover`. There is one at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trouble {
    Zone(Region, &'static str),
    Supervisor(Region),
    Region(Region),
    Link,
}

/// A database in one region.
#[derive(Clone)]
pub struct Side {
    /// As it was printed last.
    pub access: Access,
    pub policy: Policy,
    pub shares: u32,
    /// Whether the checks leave it alone.
    pub may_sleep: bool,
}

/// What is set in the primary's region, and must hold in both.
#[derive(Clone, PartialEq, Debug)]
pub struct Settings {
    pub work_mem_mb: u32,
    /// `track_commit_timestamp`, which needs a restart.
    pub tracks_commits: bool,
    pub quota_gb: Option<u64>,
}

/// The former primary after a promotion that could not reach it.
#[derive(Clone)]
pub struct Superseded {
    /// The acknowledged rows that the new primary may lack.
    pub stranded: Rows,
    /// Whether it still has a writer that does not know of the promotion.
    pub may_commit: bool,
}

#[derive(Clone)]
pub struct Database {
    pub primary: Region,
    pub sides: [Option<Side>; 2],
    pub settings: Settings,
    /// The primary's.
    pub ledger: Ledger,
    /// The rows that the follower's replica has shown.
    pub replicated: Rows,
    /// When the volume became the primary. Branches go back no further.
    pub primary_since_ms: u64,
    /// When the last restore had ended. A commit that began before may be in the former state.
    pub restored_at_ms: u64,
    pub superseded: Option<Superseded>,
    /// A follower that was deleted while it could not tell its source.
    pub missed_follower: Option<uuid::Uuid>,
}

impl Database {
    pub fn new(region: Region, side: Side, settings: Settings, ledger: Ledger) -> Database {
        let mut sides = [None, None];
        sides[region] = Some(side);
        Database {
            primary: region,
            sides,
            settings,
            ledger,
            replicated: Rows::new(),
            primary_since_ms: super::ledger::now_ms(),
            restored_at_ms: 0,
            superseded: None,
            missed_follower: None,
        }
    }

    pub fn side(&mut self, region: Region) -> &mut Side {
        self.sides[region].as_mut().expect("a side in this region")
    }

    pub fn is_in_both_regions(&self) -> bool {
        self.sides.iter().all(Option::is_some)
    }

    pub fn has_follower(&self) -> bool {
        self.is_in_both_regions() && self.superseded.is_none()
    }
}

#[derive(Default)]
pub struct Model {
    pub databases: BTreeMap<String, Database>,
    pub trouble: Option<Trouble>,
    pub acknowledged: usize,
}

impl Model {
    pub fn database(&mut self, name: &str) -> &mut Database {
        self.databases.get_mut(name).expect("a database of this name")
    }

    pub fn sides_mut(&mut self) -> impl Iterator<Item = &mut Side> {
        let sides = self
            .databases
            .values_mut()
            .flat_map(|database| &mut database.sides);
        sides.flatten()
    }

    /// Whether the region takes commands.
    pub fn is_up(&self, region: Region) -> bool {
        ![Trouble::Supervisor(region), Trouble::Region(region)]
            .map(Some)
            .contains(&self.trouble)
    }

    /// Whether all of the region's processes run.
    pub fn is_whole(&self, region: Region) -> bool {
        self.is_up(region) && !matches!(self.trouble, Some(Trouble::Zone(hit, _)) if hit == region)
    }

    /// Whether the regions cannot reach each other's nodes.
    pub fn is_parted(&self) -> bool {
        matches!(self.trouble, Some(Trouble::Region(_) | Trouble::Link))
    }

    /// Whether a follower in this region receives its source's log.
    pub fn relays_to(&self, region: Region) -> bool {
        self.is_up(region) && !self.is_parted()
    }

    pub fn record(&mut self, outcomes: Vec<Outcome>) {
        for outcome in outcomes {
            let Some(database) = self.databases.get_mut(&outcome.database) else {
                continue;
            };
            let mut attempt = outcome.attempt;
            self.acknowledged += usize::from(outcome.writer.is_some());
            if let Some(superseded) = &mut database.superseded
                && outcome.writer == Some(1 - database.primary)
            {
                assert!(
                    superseded.may_commit,
                    "the former primary has acknowledged {outcome:?}"
                );
                superseded.stranded.insert(outcome.row);
                attempt.confirmed_ms = None;
            }
            if attempt.began_ms <= database.restored_at_ms {
                attempt.confirmed_ms = None;
            }
            database.ledger.0.insert(outcome.row, attempt);
        }
    }
}
