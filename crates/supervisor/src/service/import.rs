//! Imports: the writer of the new volume copies another server's database, or loads a dump.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use agent::jobs::messages::{ImportOptions, Job, JobState, Remote};
use api::{Action, Awaited, Cutover, DatabaseName, Import, Operation, Policy, PolicyChange, Problem};
use types::PgMajor;
use uuid::Uuid;

use super::Service;
use super::create::{DEFAULT_SUPERUSER, managed_policy, new_record};
use super::database::Database;
use super::helpers::{helper_lifecycle, helper_record};
use super::operations::Planned;
use super::replace::discarding;
use super::runs::{Attempt, add_notes};
use crate::lifecycle::{Content, Helper, ImportStep, Lifecycle, Pending, Relative};
use crate::record::Record;
use crate::volumes::Source;

fn check(import: &Import) -> Result<(), Problem> {
    import.locale.check()?;
    match import.follow && import.from.is_none() {
        true => Err(Problem::invalid("only a server can be followed, not a dump")),
        false => Ok(()),
    }
}

fn data(import: &Import) -> String {
    let from = import.from.as_ref();
    from.map_or("the content of the dump".to_owned(), |from| {
        format!("the roles and the database of {from}")
    })
}

fn finish_plan(mut planned: Planned, import: &Import) -> Planned {
    if import.only_check {
        planned.effects =
            vec!["The roles and the schema are tried in a temporary volume. Nothing is changed.".to_owned()];
        planned.needs_confirmation = false;
    } else if import.follow {
        planned.effects.push(
            "The source gets a publication and a replication slot until the cutover, and its schema must not change meanwhile.".to_owned(),
        );
    }
    planned
}

/// Returns the name of the slot, the publication and the subscription.
fn slot(pending: &Pending) -> String {
    format!("pg_quorum_job_{}", pending.operation.id.simple())
}

impl Service {
    pub(super) async fn plan_new_import(
        &self,
        name: &DatabaseName,
        import: &Import,
    ) -> Result<Planned, Problem> {
        check(import)?;
        let (postgres, policy) = (
            self.installed(import.postgres)?,
            managed_policy(Policy::default(), &import.policy)?,
        );
        self.require_free_for_placeholder(name).await?;
        self.refuse_lost_name(name).await?;
        let step = ImportStep::Preparing;
        let effects = vec![format!(
            "The new database {name} has PostgreSQL {postgres}, and gets {}.",
            data(import)
        )];
        let planned = Planned {
            new: Some((new_record(name.clone(), postgres, policy), Lifecycle::default())),
            ..Planned::harmless(discarding(Content::Import { postgres, step }, None), effects)
        };
        Ok(finish_plan(planned, import))
    }

    pub(super) async fn plan_import(&self, record: &Record, import: &Import) -> Result<Planned, Problem> {
        check(import)?;
        let name = &record.name;
        if import.policy != PolicyChange::default()
            && record.policy.clone().with(import.policy.clone())? != record.policy
        {
            return Err(Problem::conflict(format!(
                "database {name} exists, and has another policy"
            )));
        }
        if record.password_generation == 0 {
            return Err(Problem::conflict(format!(
                "database {name} has only its own roles, which an import replaces: first run `quorumctl database reset-password {name}`"
            )));
        }
        let postgres = self.installed(import.postgres.or(Some(record.postgres.into())))?;
        let content = Content::Import {
            postgres,
            step: ImportStep::Preparing,
        };
        let data = format!("{}, on PostgreSQL {postgres}", data(import));
        Ok(finish_plan(
            self.plan_replacement(record, content, &data, import.keep_ms)
                .await?,
            import,
        ))
    }

    #[doc(hidden)]
    pub async fn cut_over(&self, id: Uuid, options: Cutover) -> Result<Operation, Problem> {
        let (record, mut pending) = self.running_operation(id).await?;
        let follows = matches!(&pending.operation.action, Action::Import(import) if import.follow && !import.only_check);
        let ask = |pending: &mut Pending| {
            if let Some(step @ ImportStep::Following) = pending.import_mut() {
                *step = ImportStep::CuttingOver(options);
                (pending.operation.awaits, pending.operation.problem) = (None, None);
            }
        };
        match pending.import_mut().filter(|_| follows) {
            None => {
                return Err(Problem::conflict(
                    "only an import that follows its source has a cutover",
                ));
            }
            Some(ImportStep::Preparing | ImportStep::Copying) => {
                return Err(Problem::conflict(
                    "the import is still copying: wait until it follows its source",
                ));
            }
            Some(_) => self.save_step(&record, ask).await?,
        }
        self.operation(id).await
    }

    pub(super) async fn import(
        &self,
        attempt: &Attempt<'_>,
        postgres: PgMajor,
        mut step: ImportStep,
    ) -> Result<Option<Arc<Database>>, Problem> {
        let Action::Import(import) = &attempt.pending.operation.action else {
            return Err(Problem::conflict("the operation is not an import"));
        };
        if step == ImportStep::Preparing {
            self.create_target(attempt, import, postgres).await?;
            step = self
                .save_import_step(attempt, ImportStep::Copying, Vec::new(), None)
                .await?;
        }
        let next = self.find_helper(&attempt.record, Relative::Next);
        let next = next.ok_or_else(|| Problem::conflict("the new volume has been deleted"))?;
        let options = ImportOptions {
            only_check: import.only_check,
            has_own_locale: !import.locale.is_default(),
            exclude_extensions: import.exclude_extensions.clone(),
        };
        let source = import
            .from
            .as_ref()
            .map(|uri| self.remote(attempt, uri))
            .transpose()?;
        while step != ImportStep::Copied {
            step = self
                .advance(
                    attempt,
                    &next,
                    (source.clone(), import.follow, options.clone()),
                    step,
                )
                .await?;
        }
        if import.only_check {
            return Ok(None);
        }
        self.save_notes(attempt, self.release_source(attempt).await?)
            .await?;
        Ok(Some(next))
    }

    /// Makes a new cluster with the database's settings, which its extensions may need.
    async fn create_target(
        &self,
        Attempt { run, record: old, .. }: &Attempt<'_>,
        import: &Import,
        postgres: PgMajor,
    ) -> Result<(), Problem> {
        run.progress.set("creating the new volume".to_owned());
        let (volumes, source) = (
            &self.parts.volumes,
            if import.only_check {
                Source::Scratch
            } else {
                Source::Empty
            },
        );
        let record = Record {
            postgres,
            superuser: DEFAULT_SUPERUSER.to_owned(),
            ..helper_record(old, Relative::Next, &source)
        };
        let lifecycle = Lifecycle {
            locale: import.locale.clone(),
            ..helper_lifecycle()
        };
        let next = self
            .helper(
                record,
                lifecycle,
                source,
                Some(volumes.share_count(old.volume).await?),
            )
            .await?;
        match self.set_role(&next, old.password_generation).await {
            Err(problem) if problem.message.contains("initdb has failed") => {
                return Err(Problem::invalid(problem));
            }
            started => started?,
        }
        if volumes.lifecycle(old.volume).is_placeholder {
            return self.set_helper(&next, Helper::Working).await;
        }
        next.await_stop().await?;
        volumes.copy_settings(old.volume, next.volume).await
    }

    /// Runs the job of a step, and returns the next step.
    async fn advance(
        &self,
        attempt: &Attempt<'_>,
        next: &Database,
        (source, follows, options): (Option<Remote>, bool, ImportOptions),
        step: ImportStep,
    ) -> Result<ImportStep, Problem> {
        let slot = slot(&attempt.pending);
        let job = match (source, step) {
            (None, _) => Job::Load(options),
            (Some(source), ImportStep::CuttingOver(options)) => {
                let outcome = self
                    .watch_job(
                        attempt,
                        next,
                        Job::Cutover {
                            source,
                            slot,
                            options,
                        },
                        |_| false,
                    )
                    .await;
                return match outcome {
                    Ok(state) => {
                        self.save_import_step(attempt, ImportStep::Copied, state.notes, None)
                            .await
                    }
                    Err(problem) => {
                        self.save_import_step(attempt, ImportStep::Following, Vec::new(), Some(problem))
                            .await
                    }
                };
            }
            (Some(source), _) => Job::Import {
                source,
                slot: follows.then_some(slot),
                options,
            },
        };
        let saved_step = || {
            self.parts
                .volumes
                .lifecycle(attempt.record.volume)
                .pending?
                .import_mut()
                .copied()
        };
        let is_enough = |state: &JobState| {
            let is_following = state.awaits == Some(Awaited::Cutover);
            if is_following {
                // It may follow for weeks.
                attempt.run.failed_attempts.store(0, Ordering::Relaxed);
            }
            is_following && saved_step() != Some(ImportStep::Following)
        };
        let state = self.watch_job(attempt, next, job, is_enough).await?;
        match saved_step() {
            Some(asked @ ImportStep::CuttingOver(_)) => Ok(asked),
            _ if state.outcome.is_some() => {
                self.save_import_step(attempt, ImportStep::Copied, state.notes, None)
                    .await
            }
            _ => {
                self.save_import_step(attempt, ImportStep::Following, state.notes, None)
                    .await
            }
        }
    }

    /// `refusal` is the reason why a cutover has failed.
    async fn save_import_step(
        &self,
        attempt: &Attempt<'_>,
        step: ImportStep,
        notes: Vec<String>,
        refusal: Option<Problem>,
    ) -> Result<ImportStep, Problem> {
        let save = |pending: &mut Pending| {
            pending.import_mut().into_iter().for_each(|saved| *saved = step);
            pending.operation.awaits = (step == ImportStep::Following).then_some(Awaited::Cutover);
            pending.operation.problem = refusal;
            add_notes(&mut pending.operation, notes);
        };
        self.save_step(&attempt.record, save).await?;
        attempt.run.job.lock().notes.clear();
        Ok(step)
    }

    /// Removes what an import has made at its source. Returns notes on what may remain.
    pub(super) async fn release_source(&self, attempt: &Attempt<'_>) -> Result<Vec<String>, Problem> {
        let Action::Import(import) = &attempt.pending.operation.action else {
            return Ok(Vec::new());
        };
        let (next, slot) = (
            self.find_helper(&attempt.record, Relative::Next),
            slot(&attempt.pending),
        );
        let has_started = |next: &Arc<Database>| self.parts.volumes.is_working(next.volume);
        let (Some(uri), Some(next)) = (&import.from, next.filter(has_started).filter(|_| import.follow))
        else {
            return Ok(Vec::new());
        };
        let job = Job::Release {
            source: self.remote(attempt, uri)?,
            slot: slot.clone(),
        };
        match self.watch_job(attempt, &next, job, |_| false).await {
            Ok(state) => Ok(state.notes),
            Err(problem) if attempt.pending.outcome.is_some() => Ok(vec![format!(
                "If the source has the slot {slot}, that keeps its WAL: drop it there, and the publication of the same name. {problem}"
            )]),
            Err(problem) => Err(problem),
        }
    }
}
