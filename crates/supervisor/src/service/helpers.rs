//! The temporary databases of an operation, and the jobs that their writers run. The caller has the turn of a helper's name.

use std::sync::Arc;
use std::time::{Duration, Instant};

use agent::jobs::messages::{Job, JobReply, JobRequest, JobState, Remote};
use api::{Bounds, DatabaseName, Origin, Password, Policy, Problem};
use tokio::time::sleep;
use types::{ShareCount, VolumeId};
use uuid::Uuid;

use super::Service;
use super::database::Database;
use super::meter::now_ms;
use super::runs::{Attempt, add_notes};
use crate::lifecycle::{Helper, Lifecycle, Relative};
use crate::record::{Binding, Record, Stage};
use crate::volumes::Source;

/// How often to ask for the state of a job. In between, the pause is a twentieth of the time that it has taken.
const MIN_POLL: Duration = Duration::from_millis(20);
const MAX_POLL: Duration = Duration::from_millis(500);
/// How long its agent may be silent.
const MAX_SILENCE: Duration = Duration::from_secs(30);

/// Returns the record of a helper with the database's version, passwords and limits.
pub(super) fn helper_record(of: &Record, relative: Relative, source: &Source) -> Record {
    Record {
        volume: VolumeId::random(),
        name: relative.of(of),
        created_at_ms: now_ms(),
        // Without an origin, its first writer runs `initdb`.
        origin: source.original().map(|original| Origin {
            name: of.name.clone(),
            volume: original.0,
            time: None,
        }),
        policy: Policy {
            replicas: Bounds { min: 0, max: 0 },
            is_managed: true,
            ..of.policy.clone()
        },
        password_volume: Some(of.password_volume()),
        binding: Binding {
            image: of.binding.image.clone(),
            ..Binding::default()
        },
        ..of.clone()
    }
}

pub(super) fn helper_lifecycle() -> Lifecycle {
    Lifecycle {
        helper: Some(Helper::Idle),
        ..Lifecycle::default()
    }
}

impl Service {
    pub(super) fn find_helper(&self, of: &Record, relative: Relative) -> Option<Arc<Database>> {
        self.get(&relative.of(of))
            .filter(|helper| helper.record().stage == Stage::Creating)
    }

    /// Returns the helper of an earlier attempt, or makes it.
    pub(super) async fn helper(
        &self,
        record: Record,
        lifecycle: Lifecycle,
        source: Source,
        shares: Option<ShareCount>,
    ) -> Result<Arc<Database>, Problem> {
        match self.get(&record.name) {
            Some(helper) if helper.record().stage == Stage::Creating => return Ok(helper),
            Some(_) => self.discard_helper(&record.name).await?,
            None => {}
        }
        Ok(self.insert(
            self.parts
                .volumes
                .establish(record, lifecycle, source, shares)
                .await?,
        ))
    }

    pub(super) async fn discard_helper(&self, name: &DatabaseName) -> Result<(), Problem> {
        if let Some(record) = self.parts.volumes.abandon_creation(name).await? {
            let helper = self
                .of_volume(record.volume)
                .unwrap_or_else(|| self.insert(record));
            self.update(&helper, |record| record.stage = Stage::Deleting)
                .await?;
            self.retire(&helper).await?;
        }
        Ok(())
    }

    pub(super) async fn set_helper(&self, helper: &Database, state: Helper) -> Result<(), Problem> {
        if self.parts.volumes.lifecycle(helper.volume).helper == Some(state) {
            return Ok(());
        }
        self.update_all(helper, |_, lifecycle| lifecycle.helper = Some(state))
            .await
    }

    /// Runs a job until it ends, or until `is_enough` says so. A new writer begins it again.
    pub(super) async fn poll_job(
        &self,
        database: &Database,
        job: Job,
        mut is_enough: impl FnMut(&JobState) -> bool,
    ) -> Result<JobState, Problem> {
        let (began, mut answered_at, mut server) = (Instant::now(), Instant::now(), None);
        loop {
            let (slot, _demand) = database.await_writer().await?;
            let now = database
                .status
                .borrow()
                .computes
                .get(&slot)
                .map(|it| (it.compute, it.pid));
            if *server.get_or_insert(now) != now {
                return Err(Problem::unavailable(format!(
                    "the server has ended during the work: see `quorumctl database logs {}`",
                    database.record().name
                )));
            }
            match self
                .parts
                .driver
                .job(database.volume, slot, JobRequest::Run(Box::new(job.clone())))
                .await
            {
                Ok(state) if is_enough(&state) || state.outcome.is_some() => {
                    return state.outcome.clone().unwrap_or(Ok(())).map(|()| state);
                }
                Ok(_) => answered_at = Instant::now(),
                Err(problem) if answered_at.elapsed() >= MAX_SILENCE || job.is_brief() => {
                    return Err(problem);
                }
                Err(_) => {}
            }
            sleep((began.elapsed() / 20).clamp(MIN_POLL, MAX_POLL)).await;
        }
    }

    /// Like [`Service::poll_job`], with the job's progress as the operation's.
    pub(super) async fn watch_job(
        &self,
        Attempt { run, .. }: &Attempt<'_>,
        helper: &Database,
        job: Job,
        is_enough: impl Fn(&JobState) -> bool,
    ) -> Result<JobState, Problem> {
        self.set_helper(helper, Helper::Working).await?;
        let show = |state: &JobState| {
            state
                .progress
                .clone()
                .into_iter()
                .for_each(|text| run.progress.set(text));
            *run.job.lock() = state.clone();
            is_enough(state)
        };
        self.poll_job(helper, job, show).await
    }

    /// Runs a job to its end, and saves its notes.
    pub(super) async fn run_job(
        &self,
        attempt: &Attempt<'_>,
        helper: &Database,
        job: Job,
    ) -> Result<JobState, Problem> {
        let state = self.watch_job(attempt, helper, job, |_| false).await?;
        self.save_notes(attempt, state.notes.clone())
            .await
            .map(|()| state)
    }

    pub(super) async fn save_notes(&self, attempt: &Attempt<'_>, notes: Vec<String>) -> Result<(), Problem> {
        match notes.is_empty() {
            true => Ok(()),
            false => {
                self.save_step(&attempt.record, |it| add_notes(&mut it.operation, notes))
                    .await
            }
        }
    }

    pub(super) fn remote(&self, Attempt { pending, .. }: &Attempt<'_>, uri: &str) -> Result<Remote, Problem> {
        let sealed = pending.sealed_password.as_ref();
        let password = sealed.map(|sealed| self.parts.keys.unseal(pending.operation.id, sealed));
        Ok(Remote {
            uri: uri.to_owned(),
            password: password.transpose().map_err(Problem::conflict)?.map(Password),
        })
    }

    /// Passes a part of a dump to or from the job of an operation.
    pub(crate) async fn transfer(&self, id: Uuid, request: JobRequest) -> JobReply {
        let (record, _) = self.running_operation(id).await?;
        let mut helpers = Relative::HELPERS
            .into_iter()
            .filter_map(|it| self.find_helper(&record, it));
        let writer = helpers.find_map(|helper| Some((helper.volume, helper.status.borrow().writer?)));
        let (volume, slot) = writer.ok_or_else(|| Problem::conflict("the operation awaits no dump now"))?;
        self.parts.driver.job(volume, slot, request).await
    }
}
