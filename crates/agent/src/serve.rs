//! Answers the supervisor's requests. After the server's end, the agent keeps the last report until it is terminated.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use api::Problem;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::messages::{Order, Phase, StartAs};
use crate::protocol::{Reply, Request, receive, send};
use crate::server::{Job, Task};
use crate::status::Status;
use crate::{directory, lifecycle};

/// How long to wait for the first request.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one connection may last.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const MAX_QUEUED_JOBS: usize = 16;

/// Runs a compute in the current directory. Returns after SIGTERM, when the server has stopped.
///
/// # Errors
/// The first request is missing, or is not a start.
pub async fn serve(listener: std::os::unix::net::UnixListener) -> Result<()> {
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let (status, role) = timeout(START_TIMEOUT, await_start(&listener))
        .await
        .context("no start was ordered")??;
    let log = status.log.clone();
    std::panic::set_hook(Box::new(move |panic| {
        log.note(panic);
        std::process::abort();
    }));
    let (jobs, queue) = mpsc::channel(MAX_QUEUED_JOBS);
    tokio::spawn(accept(listener, Arc::clone(&status), jobs));
    let stop_on_signal = async {
        terminate.recv().await;
        status.order_stop();
    };
    tokio::join!(lifecycle::run(&status, role, queue), stop_on_signal);
    Ok(())
}

async fn await_start(listener: &UnixListener) -> Result<(Arc<Status>, StartAs)> {
    let (mut stream, _) = listener.accept().await?;
    let Request::Start(spec, role, placement) = receive(&mut stream).await? else {
        anyhow::bail!("the supervisor has ended before it ordered the start");
    };
    let status = Arc::new(Status::new(*spec, placement));
    send(&mut stream, &Reply::Ok(status.report())).await?;
    Ok((status, role))
}

async fn accept(listener: UnixListener, status: Arc<Status>, jobs: mpsc::Sender<Job>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                tokio::spawn(timeout(
                    REQUEST_TIMEOUT,
                    exchange(stream, Arc::clone(&status), jobs.clone()),
                ));
            }
            Err(_) => sleep(ACCEPT_RETRY).await,
        }
    }
}

async fn exchange(
    mut stream: UnixStream,
    status: Arc<Status>,
    jobs: mpsc::Sender<Job>,
) -> std::io::Result<()> {
    let outcome = handle(receive(&mut stream).await?, &status, &jobs).await;
    send(&mut stream, &outcome.map(|()| status.report())).await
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
