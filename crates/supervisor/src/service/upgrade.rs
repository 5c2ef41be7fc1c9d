//! Major upgrades. An empty helper of the new version lends its programs, disk and limits to the job that fills the new volume.
//!
//! ```text
//! rehearse with a clone ─▶ stop and fence the database ─▶ export its catalogs, pg_upgrade, import, analyze ─▶ switch
//! ```

use std::sync::Arc;

use agent::jobs::messages::{self, Job};
use api::{Action, CopyState, OperationState, Problem, Upgrade};
use types::{PgMajor, VolumeId};

use super::Service;
use super::create::DEFAULT_SUPERUSER;
use super::database::Database;
use super::helpers::{helper_lifecycle, helper_record};
use super::operations::Planned;
use super::replace::discarding;
use super::runs::Attempt;
use crate::lifecycle::{Content, Helper, Pending, Relative, UpgradeStep};
use crate::record::{Record, Stage};
use crate::volumes::Source;

impl Service {
    pub(super) async fn plan_upgrade(&self, record: &Record, upgrade: &Upgrade) -> Result<Planned, Problem> {
        let (name, from) = (&record.name, record.postgres);
        if upgrade.to <= from.into() {
            return Err(Problem::conflict(format!(
                "database {name} has PostgreSQL {from}: expected a later version"
            )));
        }
        self.installed(Some(from.into()))?;
        let to = self.installed(Some(upgrade.to))?;
        self.require_all_nodes(record).await?;
        if upgrade.only_rehearse {
            let effect = format!(
                "The upgrade of {name} to PostgreSQL {to} is tried in a temporary volume. Nothing is changed."
            );
            return Ok(Planned::harmless(
                discarding(
                    Content::Upgrade {
                        to,
                        step: UpgradeStep::Rehearsing,
                    },
                    None,
                ),
                vec![effect],
            ));
        }
        let last = self.parts.volumes.lifecycle(record.volume).last_operation;
        let rehearsal = last.filter(|last| {
            last.state == OperationState::Succeeded
                && matches!(&last.action, Action::Upgrade(it) if it.only_rehearse && it.to == upgrade.to)
        });
        let content = Content::Upgrade {
            to,
            step: if rehearsal.is_some() {
                UpgradeStep::Rehearsed
            } else {
                UpgradeStep::Rehearsing
            },
        };
        let data = format!("its data on PostgreSQL {to}, with fresh statistics");
        let mut planned = self
            .plan_replacement(record, content, &data, upgrade.keep_ms)
            .await?;
        planned.effects[1] =
            "It is unavailable while its catalogs are converted, after a rehearsal.".to_owned();
        planned
            .effects
            .extend(rehearsal.into_iter().flat_map(|rehearsal| rehearsal.notes));
        planned.effects.push("Unlogged tables are empty, and replication slots are gone. Extensions keep their versions until you update them.".to_owned());
        planned.effects.extend(
            (from < PgMajor::V17).then(|| "Subscriptions are disabled, and lose their position.".to_owned()),
        );
        Ok(planned)
    }

    /// The new volume is made on the same nodes.
    async fn require_all_nodes(&self, record: &Record) -> Result<(), Problem> {
        self.parts.volumes.discover().await?;
        let mut copies = self.parts.volumes.storage(record.volume).await?.copies;
        copies.retain(|copy| copy.state == CopyState::Unreachable);
        let silent = Vec::from_iter(
            copies
                .iter()
                .map(|copy| format!("{} ({})", copy.node, copy.address)),
        );
        match silent.is_empty() {
            true => Ok(()),
            false => Err(Problem::conflict(format!(
                "an upgrade needs all nodes of database {}, but these do not answer: {}. Start them, or wait until they are replaced",
                record.name,
                silent.join(", ")
            ))),
        }
    }

    pub(super) async fn upgrade(
        &self,
        attempt: &Attempt<'_>,
        to: PgMajor,
        step: UpgradeStep,
    ) -> Result<Option<Arc<Database>>, Problem> {
        let Attempt {
            run,
            record: old,
            pending,
        } = attempt;
        run.progress.set(format!("starting PostgreSQL {to}"));
        let record = Record {
            postgres: to,
            superuser: DEFAULT_SUPERUSER.to_owned(),
            ..helper_record(old, Relative::Work, &Source::Scratch)
        };
        let _turn = self.turn(&record.name).await;
        let worker = self
            .helper(record, helper_lifecycle(), Source::Scratch, None)
            .await?;
        self.set_helper(&worker, Helper::Working).await?;
        worker.await_writer().await?;
        if step == UpgradeStep::Rehearsing {
            let source = Source::ScratchClone(old.volume);
            let record = helper_record(old, Relative::Copy, &source);
            let _turn = self.turn(&record.name).await;
            let copy = self
                .helper(record, helper_lifecycle(), source, None)
                .await?
                .volume;
            let (_, seconds) = self.fill(attempt, &worker, to, copy).await?;
            let note = format!(
                "By the rehearsal, the upgrade makes the database unavailable for about {:.0} s.",
                seconds.ceil()
            );
            self.save_notes(attempt, vec![note]).await?;
            if matches!(&pending.operation.action, Action::Upgrade(it) if it.only_rehearse) {
                return Ok(None);
            }
            for relative in [Relative::Next, Relative::Copy] {
                self.discard_helper(&relative.of(old)).await?;
            }
        }
        if step != UpgradeStep::Stopped {
            self.require_all_nodes(old).await?;
        }
        self.stop_for_upgrade(attempt, to).await?;
        Ok(Some(self.fill(attempt, &worker, to, old.volume).await?.0))
    }

    async fn stop_for_upgrade(
        &self,
        Attempt { run, record: old, .. }: &Attempt<'_>,
        to: PgMajor,
    ) -> Result<(), Problem> {
        run.progress.set("stopping the database".to_owned());
        let _turn = self.turn(&old.name).await;
        let database = self.find(&old.name).await?;
        self.check_replaceable(&database.record()).await?;
        let stop = |pending: &mut Pending| {
            if let Some(replacement) = pending.replacement_mut() {
                replacement.content = Content::Upgrade {
                    to,
                    step: UpgradeStep::Stopped,
                };
            }
        };
        self.save_step(old, stop).await?;
        database.await_stop().await?;
        // A job of an earlier attempt may be reading the volume, which a new epoch would fail.
        match self.find_helper(old, Relative::Next) {
            Some(_) => Ok(()),
            None => self.parts.volumes.fence(old.volume).await,
        }
    }

    /// Upgrades the database's volume, or for a rehearsal another one. Returns the new volume, and the seconds that it has taken.
    async fn fill(
        &self,
        attempt: &Attempt<'_>,
        worker: &Database,
        to: PgMajor,
        from: VolumeId,
    ) -> Result<(Arc<Database>, f64), Problem> {
        let old = &attempt.record;
        let source = match from == old.volume {
            true => Source::Beside(from),
            false => Source::ScratchBeside(from),
        };
        let record = Record {
            postgres: to,
            ..helper_record(old, Relative::Next, &source)
        };
        let next = self.helper(record, helper_lifecycle(), source, None).await?;
        let token = |volume| {
            self.parts
                .keys
                .credentials_of(volume, self.parts.generations(volume).secrets)
                .map(|it| it.token)
                .map_err(Problem::unavailable)
        };
        let job = Job::Upgrade(messages::Upgrade {
            old: from,
            new: next.volume,
            tokens: token(from)?.zip(token(next.volume)?).map(Into::into),
            old_bin_directory: self.parts.driver.bin_directory(old.postgres),
        });
        match self.run_job(attempt, worker, job).await {
            Ok(state) => {
                // A compute's token does not permit this.
                let volumes = &self.parts.volumes;
                if let Some(quota_bytes) = volumes.current_layout(old.volume).await?.quota_bytes {
                    volumes.set_quota(next.volume, quota_bytes).await?;
                }
                Ok((next, state.seconds))
            }
            // The job's programs may still run, and the volume may have a part of the data.
            Err(problem) => {
                for relative in Relative::HELPERS {
                    self.discard_helper(&relative.of(old)).await?;
                }
                Err(problem)
            }
        }
    }

    /// Wakes a database whose upgrade has failed after its stop, because jobs must run without a client.
    pub(super) async fn resume_after_upgrade(&self, Attempt { record, pending, .. }: &Attempt<'_>) {
        if matches!(
            pending.content(),
            Some(Content::Upgrade {
                step: UpgradeStep::Stopped,
                ..
            })
        ) && record.stage == Stage::Ready
            && let Some(database) = self.of_volume(record.volume)
        {
            drop(database.await_writer().await);
        }
    }
}
