//! Carries out the supervisor's requests, however they arrive.

use std::sync::Arc;
use std::time::Duration;

use api::Problem;
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};

use crate::jobs::messages::JobRequest;
use crate::messages::{Order, Phase};
use crate::protocol::{Reply, Request};
use crate::server::{Job, Task};
use crate::status::Status;
use crate::{directory, handover};

/// How long a request may take to arrive and be answered.
pub const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);
const MAX_QUEUED_JOBS: usize = 16;

#[derive(Clone)]
pub struct Handler {
    pub status: Arc<Status>,
    jobs: mpsc::Sender<Job>,
}

/// Requests for jobs came after the release of [`Request`], and have a reply of their own.
#[derive(Deserialize)]
#[serde(untagged)]
pub enum Incoming<R> {
    Job(JobRequest),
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
}

async fn handle(request: Request, status: &Status, jobs: &mpsc::Sender<Job>) -> Result<(), Problem> {
    let phase = status.report().phase;
    let is_running = matches!(phase, Phase::Writer | Phase::Replica);
    match request {
        Request::Start(..) => return Err(Problem::conflict("the compute has already started")),
        Request::Configure(spec) if *spec != status.spec() => {
            directory::write_local_files(&spec, &status.placement).map_err(Problem::unavailable)?;
            status.spec.send_replace(*spec);
        }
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
        Request::Report | Request::Configure(_) | Request::Order(_) => {}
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
