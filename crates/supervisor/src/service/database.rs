//! The state that a database's task shares with the operations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use agent::messages::Report;
use api::Problem;
use parking_lot::Mutex;
use quorum::succession::ServerReport;
use tokio::sync::{Notify, watch};
use types::VolumeId;

use super::Parts;
use super::events::Events;
use super::history::History;
use super::meter::Meter;
use crate::decide::{Planner, Slot};
use crate::record::Record;

/// How long an operation waits for computes to start or stop.
pub(super) const OPERATION_TIMEOUT: Duration = Duration::from_secs(120);
/// An operation gives up after this many failed starts.
const MAX_FAILED_STARTS: u32 = 3;

/// The input and the result of a decision.
#[derive(Clone, Default)]
pub(super) struct Status {
    pub round: u64,
    pub may_run: bool,
    pub is_awake: bool,
    pub computes: BTreeMap<Slot, Report>,
    pub writer: Option<Slot>,
    /// The compute that a wake waits for: the writer, or a replica of a follower.
    pub ready: Option<Slot>,
    pub sleeps_in: Option<Duration>,
    pub failures: u32,
    /// Whether another server has kept the writer from starting for a while.
    pub is_held_elsewhere: bool,
    /// The reason why there is no writer, unless it is an ordinary start.
    pub problem: Option<String>,
    pub replica_problem: Option<String>,
    /// Whether all computes have their present description.
    pub is_configured: bool,
}

impl Status {
    /// Returns the explanation if the writer has not started with its new parameters.
    pub fn fallback(&self) -> Option<String> {
        self.computes[&self.writer?].fallback.clone()
    }

    pub fn pending_restart(&self) -> Vec<String> {
        self.writer
            .map(|slot| self.computes[&slot].pending_restart.clone())
            .unwrap_or_default()
    }
}

pub(super) struct Database {
    pub volume: VolumeId,
    record: Mutex<Record>,
    pub planner: Mutex<Planner>,
    pub meter: Mutex<Meter>,
    pub events: Mutex<Events>,
    pub history: Mutex<History>,
    /// The computes that are to be replaced now. Each is removed when it has ended.
    pub outdated: Mutex<BTreeSet<Slot>>,
    /// What the last maintenance was for, until no restart is pending.
    pub patched: Mutex<Option<(BTreeSet<String>, Instant)>>,
    pub restart_failure: Mutex<Option<String>>,
    /// The nodes' last answer while the database is awake.
    pub servers: Mutex<Option<Result<Vec<ServerReport>, Problem>>>,
    pub status: watch::Sender<Status>,
    /// The number of rounds that have begun.
    pub rounds: AtomicU64,
    pub writer_demand: Demand,
    pub replica_demand: Demand,
    pub changed: Notify,
    pub retired: Notify,
}

/// Counts those who need something.
#[derive(Default)]
pub(super) struct Demand(AtomicUsize);

pub(super) struct DemandGuard<'a>(&'a Demand);

impl Demand {
    pub fn add(&self) -> DemandGuard<'_> {
        self.0.fetch_add(1, SeqCst);
        DemandGuard(self)
    }

    pub fn exists(&self) -> bool {
        self.0.load(SeqCst) > 0
    }
}

impl Drop for DemandGuard<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, SeqCst);
    }
}

pub(super) fn compute_name(record: &Record, slot: Slot) -> String {
    format!("{}-{slot}", record.name)
}

impl Database {
    pub fn new(record: Record, parts: &Parts) -> Database {
        let path = parts.usage_dir.join(format!("{}.json", record.volume));
        let is_awake = parts.awake.as_ref().map(|awake| awake.contains(&record.volume));
        let events = Events::load(path.with_extension("events"));
        let meter = Meter::load(path, is_awake);
        Database {
            volume: record.volume,
            record: Mutex::new(record),
            planner: Mutex::new(Planner::new(meter.was_awake())),
            status: watch::Sender::new(Status {
                is_awake: meter.was_awake(),
                ..Status::default()
            }),
            meter: Mutex::new(meter),
            events: Mutex::new(events),
            history: Mutex::default(),
            outdated: Mutex::default(),
            patched: Mutex::default(),
            restart_failure: Mutex::default(),
            servers: Mutex::default(),
            rounds: AtomicU64::default(),
            writer_demand: Demand::default(),
            replica_demand: Demand::default(),
            changed: Notify::new(),
            retired: Notify::new(),
        }
    }

    pub fn record(&self) -> Record {
        self.record.lock().clone()
    }

    pub fn set_record(&self, record: Record) {
        *self.record.lock() = record;
        self.changed.notify_one();
    }

    /// Returns the servers that the nodes have listed last.
    pub fn listed_servers(&self) -> Vec<ServerReport> {
        self.servers
            .lock()
            .clone()
            .and_then(Result::ok)
            .unwrap_or_default()
    }

    /// Returns the first result of `find` for a round that begins after this call. So no earlier command is still under way, and
    /// the round knows the caller's demand.
    pub async fn wait<T>(&self, timeout: Duration, mut find: impl FnMut(&Status) -> Option<T>) -> Option<T> {
        let (begun, mut status, mut found) = (self.rounds.load(SeqCst), self.status.subscribe(), None);
        self.changed.notify_one();
        let waiting = status.wait_for(|status| {
            found = (status.round > begun).then(|| find(status)).flatten();
            found.is_some()
        });
        drop(tokio::time::timeout(timeout, waiting).await);
        found
    }

    /// Wakes the database for an operation, and keeps it awake as long as the guard lives. A follower has only a replica.
    pub async fn await_writer(&self) -> Result<(Slot, DemandGuard<'_>), Problem> {
        let (demand, failures) = (self.writer_demand.add(), self.status.borrow().failures);
        let is_settled = |status: &Status| {
            status.ready.is_some()
                || status.is_held_elsewhere
                || status.failures >= failures + MAX_FAILED_STARTS
        };
        let writer = self
            .wait(OPERATION_TIMEOUT, |status| {
                is_settled(status).then_some(status.ready)
            })
            .await;
        let writer = writer.flatten().ok_or_else(|| self.no_writer())?;
        self.planner.lock().note_use();
        Ok((writer, demand))
    }

    pub async fn await_stop(&self) -> Result<(), Problem> {
        let stopped = self
            .wait(OPERATION_TIMEOUT, |status| {
                status.computes.is_empty().then_some(())
            })
            .await;
        stopped.ok_or_else(|| Problem::unavailable("the computes are still stopping: repeat the request"))
    }

    pub fn no_writer(&self) -> Problem {
        let name = self.record().name;
        Problem::unavailable(match &self.status.borrow().problem {
            Some(problem) => format!("database {name} cannot start: {problem}"),
            None => format!("database {name} is still starting"),
        })
    }
}
