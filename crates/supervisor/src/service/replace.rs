//! Restores and resets: a database gets a new volume, and keeps everything else.
//!
//! ```text
//!              old volume                          new volume
//! copy         shop, serving                       shop-next-…, being created
//! try          shop, serving                       gets settings and password; its writer starts and stops
//! commit       shop, names its successor; stops, is fenced
//! switch                                           shop, serving
//! finish       shop-former-…, stopped for good
//! ```
//! Each line saves one record. Gateways hold new clients from the commit to the switch. The name is never free, and no two volumes
//! serve under it, because the old one has stopped before the new one gets it.

use std::sync::Arc;

use api::{
    Action, Bounds, DatabaseName, FormerState, Operation, OperationState, Origin, Plan, Policy, Problem,
    Reset, Restore,
};
use types::VolumeId;

use super::Service;
use super::change::require_complete;
use super::database::Database;
use super::lifecycle::check_period;
use super::meter::now_ms;
use super::operations::{Planned, Run, ended};
use crate::lifecycle::{Lifecycle, Predecessor, Replacement, Work};
use crate::record::{Binding, Record, Stage};

/// As long as an archive reaches back by default.
const DEFAULT_KEEP_MS: u64 = 7 * 86_400_000;
/// How much of a database's name to keep in those of its next and its former state.
const STEM_BYTES: usize = 24;

fn derived_name(record: &Record, word: &str) -> Result<DatabaseName, Problem> {
    let (name, volume) = (record.name.as_str(), record.volume.0.as_fields().0);
    let stem = &name[..name.len().min(STEM_BYTES)];
    format!("{stem}-{word}-{volume:08x}")
        .parse()
        .map_err(Problem::invalid)
}

fn effects(record: &Record, data: &str, replacement: &Replacement) -> Vec<String> {
    let (name, former) = (&record.name, &replacement.former_name);
    let keep = time::Duration::milliseconds(replacement.keep_ms.cast_signed());
    let roles = match record.password_generation {
        0 => "Roles and their passwords are those of that data.",
        _ => "Roles and their passwords are those of that data, except for the password of the URI.",
    };
    vec![
        format!("Database {name} gets {data}. Its URI, policy, settings and quota stay."),
        "All sessions end, and new connections wait for the new writer.".to_owned(),
        match replacement.keep_ms {
            0 => "Its present data is deleted.".to_owned(),
            _ => format!("Its present data is kept for {keep} as {former}, from which it can be restored."),
        },
        roles.to_owned(),
        "Unlogged tables are empty, replication slots are gone, and subscriptions are disabled.".to_owned(),
        "Extensions such as pg_cron cannot reach other servers until you set pg_quorum.allow_workers=on."
            .to_owned(),
    ]
}

impl Service {
    pub(super) async fn plan_restore(&self, record: &Record, restore: Restore) -> Result<Planned, Problem> {
        let Restore { time, from, keep_ms } = restore.clone();
        let (source, data) = match (&from, &time) {
            (None, None) => return Err(Problem::invalid("a restore needs a time, or another database")),
            (None, Some(time)) => (record.clone(), format!("its data of {time}")),
            (Some(from), _) => {
                let source = self.find(from).await?.record();
                require_complete(&source)?;
                let moment = time.as_ref().map(|time| format!(" as of {time}"));
                (
                    source,
                    format!("the data of {from}{}", moment.unwrap_or_default()),
                )
            }
        };
        let source = self.serving_at(source, time.as_deref())?;
        let action = Action::Restore(restore);
        self.plan_replacement(record, action, &data, (&source, time), keep_ms)
            .await
    }

    pub(super) async fn plan_reset(&self, record: &Record, reset: Reset) -> Result<Planned, Problem> {
        let obstacle = |reason: &str| {
            Problem::conflict(format!(
                "database {0} {reason}: use `quorumctl database restore {0} --from DATABASE`",
                record.name
            ))
        };
        let origin = record
            .origin
            .as_ref()
            .ok_or_else(|| obstacle("is not a branch"))?;
        let original = self.of_volume(VolumeId(origin.volume)).map(|it| it.record());
        let original = original.ok_or_else(|| obstacle("is a branch of a deleted database"))?;
        require_complete(&original)?;
        if self
            .parts
            .volumes
            .lifecycle(original.volume)
            .former_state
            .is_some()
        {
            return Err(obstacle("is a branch of a former state"));
        }
        let (data, keep_ms) = (format!("the present data of {}", original.name), reset.keep_ms);
        self.plan_replacement(record, Action::Reset(reset), &data, (&original, None), keep_ms)
            .await
    }

    /// Returns the record of the volume that has served a database at this absolute time.
    pub(super) fn serving_at(&self, mut record: Record, time: Option<&str>) -> Result<Record, Problem> {
        let Some(time) = time else { return Ok(record) };
        let time_ms = time
            .parse::<jiff::Timestamp>()
            .map_err(Problem::invalid)?
            .as_millisecond();
        while let Some(predecessor) = self.parts.volumes.lifecycle(record.volume).predecessor
            && time_ms < predecessor.until_ms.cast_signed()
        {
            let former = self.of_volume(predecessor.volume).map(|it| it.record());
            record = former.filter(|it| it.stage != Stage::Deleting).ok_or_else(|| {
                Problem::invalid(format!(
                    "cannot go back to {time}: the data of then was replaced, and its former state is deleted. An archive may still have it as volume {}",
                    predecessor.volume
                ))
            })?;
        }
        Ok(record)
    }

    async fn plan_replacement(
        &self,
        record: &Record,
        action: Action,
        data: &str,
        (source, time): (&Record, Option<String>),
        keep_ms: Option<u64>,
    ) -> Result<Planned, Problem> {
        check_period(keep_ms)?;
        if source.postgres != record.postgres {
            return Err(Problem::conflict(format!(
                "database {} has PostgreSQL {}, but that data is of {}",
                record.name, record.postgres, source.postgres
            )));
        }
        self.check_replaceable(record).await?;
        let replacement = Replacement {
            source: source.volume,
            time,
            next_name: derived_name(record, "next")?,
            former_name: derived_name(record, "former")?,
            keep_ms: keep_ms.unwrap_or(DEFAULT_KEEP_MS),
            successor: None,
            outcome: None,
        };
        // A mere volume of that name may be the rest of an earlier attempt, which the copy removes.
        self.require_unknown(&replacement.next_name)?;
        self.require_free(&replacement.former_name, record.volume).await?;
        let effects = effects(record, data, &replacement);
        Ok(Planned {
            plan: Plan { action, effects },
            work: Work::Replace(replacement),
        })
    }

    /// Followers and other people's servers would go on with the former data, and could make it a second primary.
    async fn check_replaceable(&self, record: &Record) -> Result<(), Problem> {
        let (volumes, name) = (&self.parts.volumes, &record.name);
        if !record.policy.is_managed {
            return Err(Problem::conflict(format!(
                "database {name} is not managed: its servers are started and changed by hand"
            )));
        }
        self.installed(Some(record.postgres.into()))?;
        self.require_unprotected(record)?;
        volumes.current_layout(record.volume).await?;
        self.require_primary(record)?;
        if let Some(follower) = volumes.regions(record.volume).followers.first() {
            return Err(Problem::conflict(format!(
                "volume {} follows database {name}, and would keep its present data: delete the follower first, and create it again afterwards",
                follower.volume
            )));
        }
        self.refuse_foreign_servers(record).await
    }

    /// Makes one attempt, from the step that the records show.
    pub(super) async fn replace(
        &self,
        run: &Run,
        old: Record,
        operation: &Operation,
        replacement: &Replacement,
    ) -> Result<(), Problem> {
        let _next_turn = self.turn(&replacement.next_name).await;
        if let Some(successor) = replacement.successor {
            let _turn = self.turn(&old.name).await;
            // The commit may have reached less than a quorum.
            let old = self.parts.volumes.amend(old, |_, _| {}).await?;
            return self
                .switch(run, old.volume, successor, operation, replacement)
                .await;
        }
        let next = run.unless_canceled(self.copy(run, &old, replacement)).await?;
        // Until here, the database's settings and password can change.
        let _turn = self.turn(&old.name).await;
        let database = self.find(&old.name).await?;
        run.unless_canceled(self.try_out(run, &database.record(), &next))
            .await?;
        let commit = |_: &mut Record, lifecycle: &mut Lifecycle| {
            if let Some(undecided) = lifecycle.undecided_replacement() {
                undecided.successor = Some(next.volume);
            }
        };
        self.update_all(&database, commit).await?;
        self.switch(run, old.volume, next.volume, operation, replacement)
            .await
    }

    async fn copy(
        &self,
        run: &Run,
        old: &Record,
        replacement: &Replacement,
    ) -> Result<Arc<Database>, Problem> {
        if let Some(next) = self.next_state(replacement) {
            return Ok(next);
        }
        run.progress.set("copying the data".to_owned());
        let source = self.of_volume(replacement.source).map(|it| it.record());
        let source = source.ok_or_else(|| Problem::conflict("the database to copy has been deleted"))?;
        let record = Record {
            volume: VolumeId::random(),
            name: replacement.next_name.clone(),
            created_at_ms: now_ms(),
            origin: Some(Origin {
                name: source.name,
                volume: source.volume.0,
                time: None,
            }),
            superuser: source.superuser,
            password_volume: Some(old.password_volume()),
            binding: Binding::default(),
            ..old.clone()
        };
        let copied = self
            .parts
            .volumes
            .branch(record, source.volume, replacement.time.clone());
        Ok(self.insert(copied.await?))
    }

    /// Gives the new volume what belongs to the database, and shows that a writer runs on it.
    async fn try_out(&self, run: &Run, old: &Record, next: &Database) -> Result<(), Problem> {
        run.progress.set("trying the new volume".to_owned());
        self.check_replaceable(old).await?;
        next.await_stop().await?;
        self.parts.volumes.copy_settings(old.volume, next.volume).await?;
        let equip = |record: &mut Record| {
            record.policy = Policy {
                replicas: Bounds { min: 0, max: 0 },
                ..old.policy.clone()
            };
            record.binding.image.clone_from(&old.binding.image);
        };
        self.update(next, equip).await?;
        {
            let _writer = next.await_writer().await?;
            if let Some(fallback) = next.status.borrow().fallback() {
                return Err(Problem::conflict(format!("with that data, {fallback}")));
            }
            if old.password_generation > 0 {
                self.set_role(next, old.password_generation).await?;
            }
        }
        next.await_stop().await
    }

    /// The caller has the turns of both names.
    async fn switch(
        &self,
        run: &Run,
        old: VolumeId,
        successor: VolumeId,
        operation: &Operation,
        replacement: &Replacement,
    ) -> Result<(), Problem> {
        run.progress.set("switching to the new volume".to_owned());
        let volumes = &self.parts.volumes;
        let Some(old) = volumes.current_record(old).await? else {
            return Err(Problem::unavailable("the database's volume has been deleted"));
        };
        let inherited = volumes.lifecycle(old.volume);
        if inherited
            .pending
            .as_ref()
            .and_then(|it| it.replacement()?.successor)
            != Some(successor)
        {
            return Err(Problem::unavailable("the switch has not been saved"));
        }
        let Some(new) = volumes.current_record(successor).await? else {
            let problem = Problem::conflict(format!("the new volume {successor} has been deleted"));
            return self
                .give_up(old, ended(operation, OperationState::Failed, Some(problem)))
                .await;
        };
        let present = self.of_volume(old.volume);
        if let Some(present) = &present {
            present.await_stop().await?;
        }
        let is_first_time = volumes.lifecycle(successor).predecessor.is_none();
        if is_first_time {
            volumes.fence(old.volume).await?;
        }
        let succeeded = Operation {
            former_state: (replacement.keep_ms > 0).then(|| replacement.former_name.clone()),
            ..ended(operation, OperationState::Succeeded, None)
        };
        let succeed = |record: &mut Record, lifecycle: &mut Lifecycle| {
            if lifecycle.predecessor.is_none() {
                *record = successor_record(record, &old, &operation.action);
                *lifecycle = Lifecycle {
                    predecessor: Some(Predecessor {
                        volume: old.volume,
                        until_ms: now_ms(),
                    }),
                    pending: None,
                    last_operation: Some(succeeded),
                    ..inherited
                };
            }
        };
        let new = volumes.amend(new, succeed).await?;
        let database = match self.of_volume(successor) {
            Some(database) => database,
            None => self.insert(new.clone()),
        };
        if let Some(present) = present.filter(|_| is_first_time) {
            let usage = present.meter.lock().usage();
            database.meter.lock().continue_from(usage);
        }
        self.publish(&database, new.clone());
        // Jobs must run without a client. A writer that fails now shows as the database's problem.
        if new.stage == Stage::Ready {
            drop(database.await_writer().await);
        }
        self.finish_replacement(run, old, &new, replacement).await
    }

    async fn finish_replacement(
        &self,
        run: &Run,
        old: Record,
        new: &Record,
        replacement: &Replacement,
    ) -> Result<(), Problem> {
        run.progress.set("putting the former state aside".to_owned());
        let volumes = &self.parts.volumes;
        self.parts.driver.forget(old.volume).await?;
        volumes.align_name(old.volume, &replacement.former_name).await?;
        volumes.align_name(new.volume, &new.name).await?;
        self.redirect_branches(old.volume, new).await;
        let until_ms = volumes
            .lifecycle(new.volume)
            .predecessor
            .map_or_else(now_ms, |it| it.until_ms);
        let retire = |record: &mut Record, lifecycle: &mut Lifecycle| {
            (record.name, record.stage) = (replacement.former_name.clone(), Stage::Stopped);
            (record.origin, record.binding) = (None, Binding::default());
            *lifecycle = Lifecycle {
                expires_at_ms: Some(until_ms + replacement.keep_ms),
                predecessor: lifecycle.predecessor,
                former_state: Some(FormerState {
                    of: new.name.clone(),
                    until_ms,
                }),
                ..Lifecycle::default()
            };
        };
        let _former_turn = self.turn(&replacement.former_name).await;
        let former = volumes.amend(old, retire).await?;
        if self.of_volume(former.volume).is_none() {
            self.insert(former);
        }
        Ok(())
    }

    /// Makes the branches of a volume those of its successor. One that is left out cannot be reset, and says so.
    pub(super) async fn redirect_branches(&self, from: VolumeId, to: &Record) {
        let pending = self.parts.volumes.pending();
        let replacements = || pending.iter().filter_map(|(_, pending)| pending.replacement());
        for branch in self.all().iter().map(|database| database.record()) {
            let is_branch = |record: &Record| record.origin.as_ref().is_some_and(|it| it.volume == from.0);
            // Another operation has the turn of its new volume's name, and could be waiting for this one.
            if !is_branch(&branch) || replacements().any(|it| it.next_name == branch.name) {
                continue;
            }
            let (name, volume) = (to.name.clone(), to.volume.0);
            let redirect = move |record: &mut Record| {
                if let Some(origin) = record.origin.as_mut().filter(|it| it.volume == from.0) {
                    (origin.name, origin.volume) = (name, volume);
                }
            };
            if let Err(problem) = self.amend(&branch.name, redirect).await {
                tracing::warn!(database = %branch.name, %problem, "cannot note the new volume or name of its original");
            }
        }
    }

    pub(super) async fn abandon_replacement(
        &self,
        run: &Run,
        old: Record,
        outcome: &Operation,
        next_name: &DatabaseName,
    ) -> Result<(), Problem> {
        run.progress.set("deleting the new volume".to_owned());
        let _next_turn = self.turn(next_name).await;
        let unfinished = self.parts.volumes.abandon_creation(next_name).await?;
        let next = unfinished.map(|record| {
            self.of_volume(record.volume)
                .unwrap_or_else(|| self.insert(record))
        });
        if let Some(next) = next {
            self.update(&next, |record| record.stage = Stage::Deleting)
                .await?;
            self.retire(&next).await?;
        }
        self.give_up(old, outcome.clone()).await
    }

    fn next_state(&self, replacement: &Replacement) -> Option<Arc<Database>> {
        self.get(&replacement.next_name)
            .filter(|next| next.record().stage == Stage::Creating)
    }
}

/// Returns the old record for the new volume. After a reset, the branch is as new.
fn successor_record(new: &Record, old: &Record, action: &Action) -> Record {
    let mut record = Record {
        volume: new.volume,
        superuser: new.superuser.clone(),
        password_volume: Some(old.password_volume()),
        ..old.clone()
    };
    if let (Action::Reset(_), Some(origin)) = (action, &mut record.origin) {
        (origin.time, record.created_at_ms) = (None, new.created_at_ms);
    }
    record
}
