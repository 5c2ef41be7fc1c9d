//! Carries out the supervisor's requests, however they arrive.

use std::sync::Arc;
use std::time::Duration;

use api::Problem;
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};

use crate::jobs::messages::{JobReply, JobRequest, JobState};
use crate::messages::{Order, Phase, Setup};
use crate::protocol::{Reply, Request, SetupRequest};
use crate::server::{Job, Task};
use crate::status::Status;
use crate::{directory, handover};

/// How long a request may take to arrive and be answered.
pub const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);
const MAX_QUEUED_JOBS: usize = 16;
const HAS_STARTED: &str = "the compute has already started";

#[derive(Clone)]
pub struct Handler {
    pub status: Arc<Status>,
    jobs: mpsc::Sender<Job>,
}

/// The first two came after the release of [`Request`]. Jobs have a reply of their own.
#[derive(Deserialize)]
#[serde(untagged)]
pub enum Incoming<S, R> {
    Job(JobRequest),
    Setup(S),
    Other(R),
}

impl Handler {
    /// Also returns the queue for the server's monitor. From now on, a panic is logged and ends the agent.
    pub fn new(status: Status) -> (Handler, mpsc::Receiver<Job>) {
        let log = status.log.clone();
        std::panic::set_hook(Box::new(move |panic| {
            log.note(panic);
            std::process::abort();
        }));
        let (status, (jobs, queue)) = (Arc::new(status), mpsc::channel(MAX_QUEUED_JOBS));
        (Handler { status, jobs }, queue)
    }

    pub async fn reply(&self, request: Request) -> Reply {
        handle(request, &self.status, &self.jobs).await?;
        Ok(self.status.report())
    }

    pub async fn job(&self, request: JobRequest) -> JobReply {
        let (sender, mut observation) = oneshot::channel();
        let task = match request {
            JobRequest::Observe(wanted) => Task::Observe(wanted, sender),
            JobRequest::Interrupt(interrupt) => Task::Interrupt(interrupt),
            other => return crate::jobs::reply(&self.status, other).await,
        };
        if !matches!(self.status.report().phase, Phase::Writer | Phase::Replica) {
            return Err(Problem::unavailable("the server accepts no queries now"));
        }
        submit(&self.jobs, task).await?;
        Ok(JobState {
            observation: observation.try_recv().ok().map(Box::new),
            ..JobState::default()
        })
    }

    pub fn set_up(&self, request: SetupRequest) -> Reply {
        match request {
            SetupRequest::Start(..) => Err(Problem::conflict(HAS_STARTED)),
            SetupRequest::Configure(setup) => configure(&self.status, *setup).map(|()| self.status.report()),
        }
    }
}

fn configure(status: &Status, setup: Setup) -> Result<(), Problem> {
    if *status.setup.borrow() != setup {
        directory::write_local_files(&setup, &status.placement).map_err(Problem::unavailable)?;
        status.setup.send_replace(setup);
    }
    Ok(())
}

async fn handle(request: Request, status: &Status, jobs: &mpsc::Sender<Job>) -> Result<(), Problem> {
    let phase = status.report().phase;
    let is_running = matches!(phase, Phase::Writer | Phase::Replica);
    match request {
        Request::Start(..) => return Err(Problem::conflict(HAS_STARTED)),
        Request::Configure(spec) => configure(status, (*spec).into())?,
        Request::Order(Order::Stop) => status.order_stop(),
        Request::Order(Order::StopIfIdle(period)) if is_running => {
            submit(jobs, Task::StopIfIdle(period)).await?
        }
        Request::Order(Order::Drain) if is_running => submit(jobs, Task::Drain).await?,
        Request::Order(Order::Promote) if phase == Phase::Replica => {
            handover::promote(status).await.map_err(Problem::unavailable)?
        }
        Request::Alter(alteration) if phase == Phase::Writer => submit(jobs, Task::Alter(alteration)).await?,
        Request::Alter(_) => return Err(Problem::unavailable("the compute is not a running writer")),
        Request::Report | Request::Order(_) => {}
    }
    Ok(())
}

async fn submit(jobs: &mpsc::Sender<Job>, task: Task) -> Result<(), Problem> {
    let (done, outcome) = oneshot::channel();
    jobs.try_send(Job { task, done })
        .map_err(|_| Problem::unavailable("the compute is busy"))?;
    outcome
        .await
        .map_err(|_| Problem::unavailable("the server is stopping or restarting"))?
}
