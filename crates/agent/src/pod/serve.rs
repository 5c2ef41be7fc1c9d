//! Answers the operator, which alone has a client certificate of its authority.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tls::{Connection, Tls};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::launch::{self, AGENT_PORT, UID_VARIABLE};
use super::wire::{Addressed, PodRequest, PodSetup, receive, send};
use crate::messages::Phase;
use crate::requests::{Handler, Incoming, REQUEST_TIMEOUT};
use crate::status::Status;
use crate::{handover, lifecycle};

/// How much of the pod's grace period to leave to the operator, which starts a successor, and to spend on a handover without it.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(60);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a standby operator may take to begin.
const OPERATOR_SILENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

/// The time of the operator's last request.
type LastHeard = Arc<Mutex<Instant>>;

/// Runs a compute in the current directory. Returns after SIGTERM, when the server has stopped.
///
/// # Errors
/// The pod lacks a variable, a file or a program.
pub async fn serve() -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let (setup, role, placement) = launch::read()?;
    let (uid, tls) = (launch::variable(UID_VARIABLE)?, Tls::load(launch::tls_files())?);
    let listener = TcpListener::bind((placement.host.as_str(), AGENT_PORT))
        .await
        .with_context(|| format!("cannot listen on {}", placement.host))?;
    let mut status = Status::new(setup, placement);
    (status.log.copies_to_stdout, status.is_pod) = (true, true);
    let cores = std::thread::available_parallelism().ok();
    status.update(|report| report.cores = cores.map(|cores| cores.get() as u32));
    let (handler, jobs) = Handler::new(status);
    let last_heard = Arc::new(Mutex::new(Instant::now()));
    tokio::spawn(accept(listener, tls, uid, handler.clone(), last_heard.clone()));
    let stop_on_signal = async {
        terminate.recv().await;
        leave(&handler.status, &last_heard).await;
    };
    tokio::join!(lifecycle::run(&handler.status, role, jobs), stop_on_signal);
    Ok(())
}

async fn leave(status: &Status, last_heard: &LastHeard) {
    let began = Instant::now();
    while matches!(status.report().phase, Phase::Writer | Phase::Replica)
        && last_heard.lock().elapsed() < OPERATOR_SILENCE
        && began.elapsed() < REPLACEMENT_TIMEOUT
    {
        sleep(POLL).await;
    }
    if status.report().phase == Phase::Writer {
        status
            .log
            .note(match timeout(HANDOVER_TIMEOUT, handover::resign(status)).await {
                Ok(Ok(successor)) => format!("handed the volume over to {successor}"),
                Ok(Err(error)) => format!("stopping without a handover: {error:#}"),
                Err(_) => "stopping before the handover is complete".to_owned(),
            });
    }
    status.order_stop();
}

async fn accept(listener: TcpListener, tls: Tls, uid: String, handler: Handler, last_heard: LastHeard) {
    let mut incoming = tls::incoming(listener, Some(tls));
    while let Some(mut accepted) = incoming.recv().await {
        let (uid, handler, last_heard) = (uid.clone(), handler.clone(), last_heard.clone());
        tokio::spawn(async move {
            let connection = &mut accepted.connection;
            while let Ok(Ok(())) = timeout(REQUEST_TIMEOUT, exchange(connection, &uid, &handler)).await {
                *last_heard.lock() = Instant::now();
            }
        });
    }
}

async fn exchange(connection: &mut Connection, uid: &str, handler: &Handler) -> io::Result<()> {
    let Addressed { pod_uid, request } = receive(connection).await?;
    match request {
        _ if pod_uid != uid => Err(io::Error::other("the request is for another pod")),
        Incoming::Job(request) => send(connection, &handler.job(request).await).await,
        Incoming::Setup(PodSetup::Compute(request)) => send(connection, &handler.set_up(request)).await,
        Incoming::Other(PodRequest::Compute(request)) => {
            send(connection, &handler.reply(*request).await).await
        }
        Incoming::Other(PodRequest::Log(count)) => {
            let log = handler.status.log.clone();
            send(
                connection,
                &tokio::task::spawn_blocking(move || log.tail(count)).await?,
            )
            .await
        }
    }
}
