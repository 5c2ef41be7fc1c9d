//! Starts, continues and cancels operations.
//!
//! An operation is saved in its database's record before it has any effect, and each attempt begins from that record. So the next
//! supervisor continues it, even without this one's directory. Until it is committed, it can fail or be canceled, and the database
//! serves as before. After that, it is repeated until it succeeds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::{Action, DatabaseName, Operation, OperationState, Plan, Problem, ProblemKind, StartOperation};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::VolumeId;
use uuid::Uuid;

use super::Service;
use super::change::require_complete;
use super::database::OPERATION_TIMEOUT;
use super::meter::now_ms;
use crate::lifecycle::{Lifecycle, Pending, Replacement, Work};
use crate::record::Record;
use crate::volumes::{Progress, resolve_time};

/// How often to try an operation that is not committed, and how long to pause between two attempts.
const MAX_ATTEMPTS: u32 = 5;
const PAUSE: Duration = Duration::from_secs(2);

/// The operations for which this supervisor has a task.
#[derive(Default)]
pub(super) struct Runs(Mutex<BTreeMap<Uuid, Arc<Run>>>);

#[derive(Default)]
pub(super) struct Run {
    pub progress: Progress,
    is_canceled: watch::Sender<bool>,
    has_ended: watch::Sender<bool>,
}

impl Run {
    pub async fn unless_canceled<T>(
        &self,
        work: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let mut is_canceled = self.is_canceled.subscribe();
        tokio::select! {
            biased;
            _ = is_canceled.wait_for(|is_canceled| *is_canceled) => Err(Problem::conflict("canceled")),
            outcome = work => outcome,
        }
    }
}

/// An operation that has been checked.
pub(super) struct Planned {
    pub plan: Plan,
    pub work: Work,
}

pub(super) fn ended(operation: &Operation, state: OperationState, problem: Option<Problem>) -> Operation {
    Operation {
        state,
        ended_at_ms: Some(now_ms()),
        problem,
        ..operation.clone()
    }
}

/// Returns the one form of an action, with an absolute time.
fn resolved(name: &DatabaseName, mut action: Action) -> Result<Action, Problem> {
    if let Action::Restore(restore) = &mut action {
        restore.time = restore.time.as_deref().map(resolve_time).transpose()?;
        restore.from.take_if(|from| from == name);
    }
    Ok(action)
}

impl Service {
    /// Checks an operation, and changes nothing.
    pub(crate) async fn plan(&self, name: &DatabaseName, action: Action) -> Result<Plan, Problem> {
        let (record, action) = (self.find(name).await?.record(), resolved(name, action)?);
        if self.repeated_operation(name, None, &action)?.is_some() {
            let effects = vec![format!("This {} has already begun.", action.noun())];
            return Ok(Plan { action, effects });
        }
        Ok(self.check_action(&record, action).await?.plan)
    }

    pub(crate) async fn start_operation(
        &self,
        name: &DatabaseName,
        StartOperation { id, action }: StartOperation,
    ) -> Result<Operation, Problem> {
        let action = resolved(name, action)?;
        self.load().await?;
        // The runner has the name's turn at times, and a rename takes the name away.
        if let Some(known) = self.repeated_operation(name, id, &action)? {
            return Ok(known);
        }
        self.in_turn(name, move |service, name| async move {
            let database = service.find(&name).await?;
            // An earlier request may have failed, and still have saved the operation.
            service.parts.volumes.current_record(database.volume).await?;
            if let Some(known) = service.repeated_operation(&name, id, &action)? {
                return Ok(known);
            }
            let Planned { plan, work } = service.check_action(&database.record(), action).await?;
            let operation = Operation {
                id: id.unwrap_or_else(Uuid::new_v4),
                database: name,
                action: plan.action,
                state: OperationState::Running,
                started_at_ms: now_ms(),
                ended_at_ms: None,
                progress: None,
                problem: None,
                former_state: None,
            };
            let pending = Pending {
                operation: operation.clone(),
                work,
            };
            let begin = |_: &mut Record, lifecycle: &mut Lifecycle| lifecycle.pending = Some(pending);
            service.update_all(&database, begin).await?;
            service.resume_operations();
            Ok(operation)
        })
        .await
    }

    pub(crate) async fn operation(&self, id: Uuid) -> Result<Operation, Problem> {
        self.load().await?;
        self.known_operation(id).ok_or_else(|| {
            Problem::not_found(format!(
                "{id} is neither a running operation nor a database's last one"
            ))
        })
    }

    /// Returns when the operation has ended. It succeeds all the same if it is committed.
    pub(crate) async fn cancel_operation(&self, id: Uuid) -> Result<Operation, Problem> {
        self.discover().await?;
        let run = self.runs.0.lock().get(&id).cloned();
        if let Some(run) = run {
            run.is_canceled.send_replace(true);
            let mut has_ended = run.has_ended.subscribe();
            drop(timeout(OPERATION_TIMEOUT, has_ended.wait_for(|has_ended| *has_ended)).await);
        }
        let operation = self.operation(id).await?;
        let noun = operation.action.noun();
        match operation.state {
            OperationState::Canceled | OperationState::Failed => Ok(operation),
            OperationState::Succeeded => Err(Problem::conflict(format!("the {noun} has already succeeded"))),
            OperationState::Running => Err(Problem::unavailable(format!(
                "the {noun} has not ended yet: {}",
                operation.progress.unwrap_or_default()
            ))),
        }
    }

    /// Returns a database's running operation, or else its last one.
    pub(super) fn operation_of(&self, name: &DatabaseName, lifecycle: &Lifecycle) -> Option<Operation> {
        match self.pending_for(name) {
            Some(pending) => Some(self.with_progress(pending.operation)),
            None => lifecycle.last_operation.clone(),
        }
    }

    pub(super) fn refuse_during_operation(&self, name: &DatabaseName) -> Result<(), Problem> {
        match self.pending_for(name) {
            Some(pending) => Err(Problem::conflict(format!(
                "a {} of database {name} is running: see `quorumctl database wait {name}` or `cancel {name}`",
                pending.operation.action.noun()
            ))),
            None => Ok(()),
        }
    }

    /// Starts a task for each saved operation that has none. The records must have come from the nodes.
    pub(super) fn resume_operations(&self) {
        // With the lock, an operation cannot end between these two looks.
        let mut runs = self.runs.0.lock();
        for (record, pending) in self.parts.volumes.pending() {
            let id = pending.operation.id;
            runs.entry(id).or_insert_with(|| {
                let run = Arc::new(Run::default());
                tokio::spawn(self.clone().drive(record.volume, id, Arc::clone(&run)));
                run
            });
        }
    }

    /// Saves the end of an operation that has changed nothing.
    pub(super) async fn give_up(&self, record: Record, ended: Operation) -> Result<(), Problem> {
        let end = |_: &mut Record, lifecycle: &mut Lifecycle| {
            (lifecycle.pending, lifecycle.last_operation) = (None, Some(ended));
        };
        self.parts.volumes.amend(record, end).await.map(drop)
    }

    async fn check_action(&self, record: &Record, action: Action) -> Result<Planned, Problem> {
        require_complete(record)?;
        self.refuse_during_operation(&record.name)?;
        self.require_serving(record)?;
        self.require_unprotected(record)?;
        match action {
            Action::Restore(restore) => self.plan_restore(record, restore).await,
            Action::Reset(reset) => self.plan_reset(record, reset).await,
            Action::Rename(rename) => self.plan_rename(record, rename).await,
        }
    }

    fn repeated_operation(
        &self,
        name: &DatabaseName,
        id: Option<Uuid>,
        action: &Action,
    ) -> Result<Option<Operation>, Problem> {
        match id.and_then(|id| self.known_operation(id)) {
            Some(known) if known.database == *name && known.action == *action => Ok(Some(known)),
            Some(known) => Err(Problem::conflict(format!(
                "{} is the ID of another {} of database {}: choose a new ID",
                known.id,
                known.action.noun(),
                known.database
            ))),
            None => Ok(self
                .pending_for(name)
                .filter(|pending| pending.operation.action == *action)
                .map(|pending| self.with_progress(pending.operation))),
        }
    }

    fn pending_for(&self, name: &DatabaseName) -> Option<Pending> {
        let mut all = self.parts.volumes.pending().into_iter();
        all.find(|(record, _)| record.name == *name)
            .map(|(_, pending)| pending)
    }

    fn known_operation(&self, id: Uuid) -> Option<Operation> {
        self.parts
            .volumes
            .operation(id)
            .map(|operation| self.with_progress(operation))
    }

    fn with_progress(&self, operation: Operation) -> Operation {
        let run = self.runs.0.lock().get(&operation.id).cloned();
        let run = run.filter(|_| operation.state == OperationState::Running);
        Operation {
            progress: run.and_then(|run| run.progress.get()),
            ..operation
        }
    }

    async fn drive(self, volume: VolumeId, id: Uuid, run: Arc<Run>) {
        let saved = || {
            let mut all = self.parts.volumes.pending().into_iter();
            all.find(|(record, pending)| record.volume == volume && pending.operation.id == id)
        };
        let (mut attempts, mut fatal) = (0, None);
        while let Some((record, pending)) = saved() {
            let (name, noun) = (record.name.clone(), pending.operation.action.noun());
            let is_canceled = *run.is_canceled.borrow();
            let attempt = async {
                match (&pending.work, fatal.clone()) {
                    (Work::Rename { to }, _) => self.rename(&run, record, &pending.operation, to).await,
                    (
                        Work::Replace(Replacement {
                            outcome: Some(outcome),
                            next_name,
                            ..
                        }),
                        _,
                    ) => self.abandon_replacement(&run, record, outcome, next_name).await,
                    (Work::Replace(_), problem)
                        if !pending.is_committed() && (is_canceled || problem.is_some()) =>
                    {
                        let outcome = match is_canceled {
                            true => ended(&pending.operation, OperationState::Canceled, None),
                            false => ended(&pending.operation, OperationState::Failed, problem),
                        };
                        let decide = |_: &mut Record, lifecycle: &mut Lifecycle| {
                            if let Some(undecided) = lifecycle.undecided_replacement() {
                                undecided.outcome = Some(Box::new(outcome));
                            }
                        };
                        self.parts.volumes.amend(record, decide).await.map(drop)
                    }
                    (Work::Replace(replacement), _) => {
                        self.replace(&run, record, &pending.operation, replacement).await
                    }
                }
            };
            let Err(problem) = run.progress.scope(attempt).await else {
                continue;
            };
            attempts += 1;
            if !is_canceled && *run.is_canceled.borrow() {
                continue;
            }
            tracing::warn!(database = %name, problem = ?problem.message, "an attempt at the {noun} has failed");
            if fatal.is_none() && (problem.kind != ProblemKind::Unavailable || attempts >= MAX_ATTEMPTS) {
                fatal = Some(problem);
            } else {
                run.progress.set(format!("trying again: {problem}"));
                sleep(PAUSE).await;
            }
        }
        self.follow_volumes();
        if let Some(database) = self.of_volume(volume) {
            database.changed.notify_one();
        }
        if let Some(Operation {
            database,
            action,
            state,
            ..
        }) = self.parts.volumes.operation(id)
        {
            tracing::info!(%database, ?state, "the {} has ended", action.noun());
        }
        self.runs.0.lock().remove(&id);
        run.has_ended.send_replace(true);
    }
}
