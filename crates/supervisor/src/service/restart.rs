//! Gives a database's computes their new parameters or their new minor release: by a planned failover where that is possible, and
//! else by stopping and starting all of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use agent::jobs::messages::Wanted;
use agent::messages::{NEW_RELEASE, Order, Phase};
use api::{EventKind, Problem};
use quorum::succession::STANDBY_LIMITS;
use tokio::sync::Mutex;

use super::Service;
use super::database::{Database, OPERATION_TIMEOUT, Status};
use super::insight::observe;
use super::meter::now_ms;
use crate::decide::Slot;

/// Like the [`STANDBY_LIMITS`], these must agree between the writer and its replicas for a failover.
const SHARED_PARAMETERS: [&str; 4] = [
    "max_replication_slots",
    "track_commit_timestamp",
    "wal_level",
    "wal_log_hints",
];
/// How long to wait before patching a database again, if the last time has not helped.
const RETRY_INTERVAL: Duration = Duration::from_hours(6);

fn pending(status: &Status) -> BTreeSet<String> {
    status
        .computes
        .values()
        .flat_map(|report| report.pending_restart.clone())
        .collect()
}

/// Ends the replacement of computes when it is dropped.
pub(super) struct Marks<'a>(pub &'a Database);

impl Drop for Marks<'_> {
    fn drop(&mut self) {
        self.0.outdated.lock().clear();
        self.0.events.lock().retract(EventKind::Failover);
    }
}

impl Service {
    /// The caller has the database's turn. `cause` completes "because …".
    pub(super) async fn renew_computes(&self, database: &Database, cause: &str) -> Result<(), Problem> {
        let outcome = self.try_renewal(database, cause).await;
        let failure = outcome
            .as_ref()
            .err()
            .map(|problem| format!("the restart has failed: {problem}"));
        if let Some(failure) = &failure {
            database.events.lock().add(EventKind::Restart, failure.clone());
        }
        *database.restart_failure.lock() = failure;
        outcome
    }

    async fn try_renewal(&self, database: &Database, cause: &str) -> Result<(), Problem> {
        let (writer, _demand) = database.await_writer().await?;
        let status = database
            .wait(OPERATION_TIMEOUT, |status| Some(status.clone()))
            .await;
        let (pending, record) = (
            status.as_ref().map(pending).unwrap_or_default(),
            database.record(),
        );
        let is_shared = |name: &String| {
            STANDBY_LIMITS
                .iter()
                .chain(&SHARED_PARAMETERS)
                .any(|it| it == name)
        };
        let keeps_rows = async || {
            let observation = observe(
                &self.parts,
                database,
                writer,
                Wanted {
                    restart: true,
                    ..Wanted::default()
                },
            )
            .await;
            observation.is_ok_and(|it| !it.has_unlogged_rows)
        };
        // Without replicas, a restart keeps the cache. But only a replica shows whether a new program starts.
        let has_successor = record.policy.replicas.min > 0
            || self.parts.regions_of(record.volume).usable(&record).len() > 1
            || pending.contains(NEW_RELEASE);
        let is_follower = self.parts.volumes.source(database.volume).is_some();
        if is_follower || (has_successor && !pending.iter().any(is_shared) && keeps_rows().await) {
            database.events.lock().add(
                EventKind::Restart,
                format!("replacing its computes one by one, because {cause}"),
            );
            return self.replace_computes(database, cause).await;
        }
        database
            .events
            .lock()
            .add(EventKind::Restart, format!("restarting, because {cause}"));
        database.planner.lock().restart();
        let _writer = database.await_writer().await?;
        let fallback = database.status.borrow().fallback();
        fallback.map_or(Ok(()), |fallback| Err(Problem::conflict(fallback)))
    }

    /// The planner does the work. If a new compute fails, the remaining ones stay as they are.
    async fn replace_computes(&self, database: &Database, cause: &str) -> Result<(), Problem> {
        let (_marks, before) = (Marks(database), database.status.borrow().clone());
        database.outdated.lock().extend(before.computes.keys());
        database.events.lock().expect(EventKind::Failover, cause);
        let next_step = |status: &Status| -> Option<Result<Option<Slot>, String>> {
            let outdated = database.outdated.lock();
            let mut new = status
                .computes
                .iter()
                .filter(|(slot, _)| !outdated.contains(slot));
            let has_failed = status.replica_problem != before.replica_problem;
            let failure = new.find_map(|(_, report)| report.fallback.clone());
            let is_drained = |slot: &&Slot| {
                status
                    .computes
                    .get(slot)
                    .is_some_and(|it| it.is_draining && it.phase == Phase::Replica)
            };
            match failure.or_else(|| status.replica_problem.clone().filter(|_| has_failed)) {
                Some(failure) => Some(Err(failure)),
                None if outdated.is_empty() => status.ready.map(|_| Ok(None)),
                None => outdated.iter().find(is_drained).map(|slot| Ok(Some(*slot))),
            }
        };
        loop {
            let step = database.wait(OPERATION_TIMEOUT, next_step).await;
            let step = step.unwrap_or_else(|| Err("no new compute has become ready to take over".to_owned()));
            let kept = |failure| {
                Problem::conflict(format!(
                    "the running computes have been kept, because a new one has failed: {failure}"
                ))
            };
            let Some(drained) = step.map_err(kept)? else {
                return Ok(());
            };
            // Its clients could stay for minutes.
            let pause = self.pools.pause(&database.record().name).await;
            let outcome = self
                .parts
                .driver
                .order(database.volume, drained, Order::Stop)
                .await;
            drop(pause);
            // The planner also stops it once it is idle, and may have been faster.
            let is_running = |status: &Status| {
                Some(
                    status
                        .computes
                        .get(&drained)
                        .is_some_and(|it| it.phase == Phase::Replica),
                )
            };
            if outcome.is_err() && database.wait(OPERATION_TIMEOUT, is_running).await != Some(false) {
                return outcome;
            }
        }
    }

    /// Returns whether the present is in the database's maintenance window, if it has one.
    pub(super) fn is_in_window(&self, database: &Database) -> Option<bool> {
        self.parts
            .volumes
            .lifecycle(database.volume)
            .is_in_window(now_ms())
    }

    /// Patches one database for which that is due. A sleeping one gets everything at its next wake, and a follower by itself.
    pub(super) fn begin_maintenance(&self) {
        static TURN: Mutex<()> = Mutex::const_new(());
        let due = |database: &Arc<Database>| {
            let pending = Some(database.status.borrow())
                .filter(|it| it.writer.is_some())
                .map(|it| pending(&it))?;
            if pending.is_empty() {
                (*database.patched.lock(), *database.restart_failure.lock()) = (None, None);
            }
            let has_failed = database
                .patched
                .lock()
                .as_ref()
                .is_some_and(|(names, at)| pending.is_subset(names) && at.elapsed() < RETRY_INTERVAL);
            // A restart would end the old computes before a new image is known to start.
            let is_due = !pending.is_empty()
                && !has_failed
                && !self.parts.driver.has_outdated(database.volume)
                && self
                    .is_in_window(database)
                    .unwrap_or_else(|| pending.contains(NEW_RELEASE));
            let record = is_due.then(|| database.record())?;
            super::require_running(&record)
                .and_then(|()| self.refuse_during_operation(&record.name))
                .ok()?;
            Some((self.try_turn(&record.name)?, Arc::clone(database)))
        };
        if let Ok(machine_turn) = TURN.try_lock()
            && let Some((turn, database)) = self.all().iter().find_map(due)
        {
            let service = self.clone();
            tokio::spawn(async move {
                let _turns = (machine_turn, turn);
                // The last status may have had a compute that is gone by now.
                let names = database.wait(OPERATION_TIMEOUT, |it| Some(pending(it))).await;
                let Some(pending) = names.filter(|names| !names.is_empty()) else {
                    return;
                };
                let cause = describe(&pending);
                *database.patched.lock() = Some((pending, Instant::now()));
                drop(service.renew_computes(&database, &cause).await);
            });
        }
    }
}

/// Completes "because …" for the entries of `pending_restart`.
pub(super) fn describe<'a>(pending: impl IntoIterator<Item = &'a String>) -> String {
    let (release, names): (Vec<&str>, _) = pending
        .into_iter()
        .map(String::as_str)
        .partition(|name| *name == NEW_RELEASE);
    let causes = [
        (!release.is_empty()).then(|| "a new release of PostgreSQL is installed".to_owned()),
        (!names.is_empty()).then(|| format!("parameters have changed ({})", names.join(", "))),
    ];
    Vec::from_iter(causes.into_iter().flatten()).join(", and ")
}
