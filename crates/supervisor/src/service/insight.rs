//! Observes the computes of a database, and answers questions about its work. Nothing here wakes it or keeps it awake.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use agent::jobs::messages::{JobRequest, Observation, Wanted};
use agent::messages::{Phase, Report};
use api::{DatabaseName, Event, Insight, Interrupt, Parameter, ParameterSource, Problem};
use futures::future::join_all;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::database::{Database, Status, compute_name};
use super::meter::now_ms;
use super::{Parts, Service};
use crate::decide::Slot;

/// How often to count waits while there are clients, and to read the statements or look at an idle compute.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const STATEMENTS_INTERVAL: Duration = Duration::from_secs(15);
/// How long a request waits for a compute.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

fn running(database: &Database) -> Vec<(Slot, Report)> {
    let computes = database.status.borrow().computes.clone().into_iter();
    computes
        .filter(|(_, it)| matches!(it.phase, Phase::Writer | Phase::Replica))
        .collect()
}

/// Asks one compute, and files what the answer has of its past.
pub(super) async fn observe(
    parts: &Parts,
    database: &Database,
    slot: Slot,
    wanted: Wanted,
) -> Result<Observation, Problem> {
    let answer = timeout(
        ANSWER_TIMEOUT,
        parts
            .driver
            .job(database.volume, slot, JobRequest::Observe(wanted)),
    )
    .await;
    let observation = answer
        .map_err(|_| Problem::unavailable("it does not answer"))??
        .observation;
    let mut observation = *observation.unwrap_or_default();
    database.history.lock().add_work(now_ms(), &mut observation);
    for mut crash in observation.crashes.drain(..) {
        crash.message = format!("{}: {}", compute_name(&database.record(), slot), crash.message);
        database.events.lock().insert(crash);
    }
    Ok(observation)
}

/// Runs forever. The first reading of a compute's statements is only a baseline, so it comes right after its start.
pub(super) async fn keep_observing(parts: &Parts, database: &Database) {
    let (mut status, mut rounds) = (database.status.subscribe(), interval(ROUND_INTERVAL));
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // For each compute: when its statements were read, and its process, CPU time and activity in the last round.
    let mut seen = BTreeMap::<Slot, (Instant, Option<u32>, Duration, bool)>::new();
    while status.wait_for(|status| status.ready.is_some()).await.is_ok() {
        rounds.tick().await;
        let (computes, mut due) = (running(database), Vec::new());
        seen.retain(|slot, (_, pid, ..)| {
            computes
                .iter()
                .any(|(other, report)| other == slot && report.pid == *pid)
        });
        for (slot, report) in computes {
            let before = seen.get(&slot).copied();
            // Clients that come and go between two reports show only in the CPU time.
            let has_worked =
                before.is_some_and(|(_, _, cpu_time, _)| report.cpu_time > cpu_time + ROUND_INTERVAL / 20);
            let is_active = !report.awake_reasons.is_empty()
                || has_worked
                || (report.has_had_login && report.idle_for < ROUND_INTERVAL);
            let statements = before.is_none_or(|(at, .., was_active)| {
                at.elapsed() >= STATEMENTS_INTERVAL || (was_active && !is_active)
            });
            let read_at = before
                .filter(|_| !statements)
                .map_or_else(Instant::now, |(at, ..)| at);
            seen.insert(slot, (read_at, report.pid, report.cpu_time, is_active));
            due.extend((is_active || statements).then_some((
                slot,
                is_active,
                Wanted {
                    statements,
                    ..Wanted::default()
                },
            )));
        }
        let began_ms = now_ms();
        if due.iter().any(|(_, is_active, _)| *is_active) {
            database.history.lock().begin_round(began_ms);
        }
        let count = async |(slot, is_active, wanted)| {
            if let (Ok(observation), true) = (observe(parts, database, slot, wanted).await, is_active) {
                database.history.lock().add_waits(now_ms(), &observation);
            }
        };
        join_all(due.into_iter().map(count)).await;
        if database.status.borrow().ready.is_none() {
            rounds.reset_immediately();
        }
    }
}

impl Service {
    pub(crate) async fn insight(
        &self,
        name: &DatabaseName,
        minutes: u32,
        shows_queries: bool,
    ) -> Result<Insight, Problem> {
        let database = self.find(name).await?;
        let record = database.record();
        let wanted = Wanted {
            statements: true,
            sessions: true,
            restart: false,
        };
        let ask = async |(slot, _)| {
            (
                compute_name(&record, slot),
                observe(&self.parts, &database, slot, wanted).await,
            )
        };
        let answers = join_all(running(&database).into_iter().map(ask)).await;
        let mut insight = database.history.lock().describe(minutes);
        if let Some(last) = insight.load.last_mut() {
            last.time_ms = last.time_ms.min(now_ms());
        }
        for (compute, answer) in answers {
            match answer {
                Ok(mut observation) => {
                    observation
                        .sessions
                        .iter_mut()
                        .for_each(|it| it.compute.clone_from(&compute));
                    insight.sessions.append(&mut observation.sessions);
                    insight.notes.append(&mut observation.notes);
                }
                Err(problem) => insight.notes.push(format!(
                    "cannot look at {compute}, which may be of an earlier release: {problem}"
                )),
            }
        }
        if !record.policy.is_managed {
            insight
                .notes
                .push("its servers are run by hand, so the supervisor does not observe them".to_owned());
        }
        insight.notes.dedup();
        if !shows_queries {
            insight.statements.iter_mut().for_each(|it| it.query = None);
            insight.sessions.iter_mut().for_each(|it| it.query = None);
        }
        Ok(insight)
    }

    pub(crate) async fn interrupt(&self, name: &DatabaseName, request: Interrupt) -> Result<(), Problem> {
        let database = self.find(name).await?;
        let (record, ready) = (database.record(), database.status.borrow().ready);
        let slot = match &request.compute {
            None => ready,
            Some(wanted) => running(&database)
                .iter()
                .map(|(slot, _)| *slot)
                .find(|slot| compute_name(&record, *slot) == *wanted),
        };
        let slot = slot.ok_or_else(|| {
            let names = Vec::from_iter(
                running(&database)
                    .iter()
                    .map(|(slot, _)| compute_name(&record, *slot)),
            );
            Problem::not_found(match names.is_empty() {
                true => format!("database {name} has no sessions, because it is not awake"),
                false => format!("no such compute: expected {}", names.join(" or ")),
            })
        })?;
        self.parts
            .driver
            .job(database.volume, slot, JobRequest::Interrupt(request))
            .await
            .map(drop)
    }

    pub(crate) async fn events(&self, name: &DatabaseName) -> Result<Vec<Event>, Problem> {
        Ok(self.find(name).await?.events.lock().all.clone().into())
    }

    pub(crate) async fn parameters(&self, name: &DatabaseName) -> Result<Vec<Parameter>, Problem> {
        let database = self.find(name).await?;
        let (policy, ready) = (database.record().policy, database.status.borrow().ready);
        let saved = self.parts.volumes.settings(database.volume).await?;
        let source = |name: &String| match saved.overrides.contains_key(name) {
            true => ParameterSource::Set,
            false => ParameterSource::Initial,
        };
        let mut all = BTreeMap::from_iter(
            saved
                .effective()
                .into_iter()
                .map(|(name, value)| (name.clone(), (source(&name), Some(value)))),
        );
        if policy.is_managed {
            let sized = agent::parameters_of_policy(&policy, &saved).into_iter();
            all.extend(sized.map(|(name, value)| (name, (ParameterSource::Policy, Some(value)))));
        }
        let mut running_values = BTreeMap::new();
        // A new compute reports its fallback before the parameters that it concerns.
        let differs = |status: &Status| status.fallback().is_some() || !status.pending_restart().is_empty();
        if let Some(slot) = ready.filter(|_| differs(&database.status.borrow())) {
            let wanted = Wanted {
                restart: true,
                ..Wanted::default()
            };
            running_values = observe(&self.parts, &database, slot, wanted)
                .await?
                .running_values;
        }
        for name in running_values.keys() {
            all.entry(name.clone())
                .or_insert((ParameterSource::Default, None));
        }
        let describe = |(name, (source, value))| Parameter {
            running_value: running_values.remove(&name),
            name,
            value,
            source,
        };
        Ok(all.into_iter().map(describe).collect())
    }
}
