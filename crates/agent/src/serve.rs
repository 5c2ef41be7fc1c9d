//! Answers the supervisor's requests. After the server's end, the agent keeps the last report until it is terminated.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use crate::lifecycle;
use crate::messages::StartAs;
use crate::protocol::{Reply, SetupRequest, receive, send};
use crate::requests::{Handler, Incoming, REQUEST_TIMEOUT};
use crate::status::Status;

/// How long to wait for the first request.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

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
    let (handler, jobs) = Handler::new(status);
    tokio::spawn(accept(listener, handler.clone()));
    let stop_on_signal = async {
        terminate.recv().await;
        handler.status.order_stop();
    };
    tokio::join!(lifecycle::run(&handler.status, role, jobs), stop_on_signal);
    Ok(())
}

async fn await_start(listener: &UnixListener) -> Result<(Status, StartAs)> {
    let (mut stream, _) = listener.accept().await?;
    let SetupRequest::Start(setup, role, placement) = receive(&mut stream).await? else {
        anyhow::bail!("the supervisor has ended before it ordered the start");
    };
    let status = Status::new(*setup, *placement);
    send(&mut stream, &Reply::Ok(status.report())).await?;
    Ok((status, role))
}

async fn accept(listener: UnixListener, handler: Handler) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                tokio::spawn(timeout(REQUEST_TIMEOUT, exchange(stream, handler.clone())));
            }
            Err(_) => sleep(ACCEPT_RETRY).await,
        }
    }
}

async fn exchange(mut stream: UnixStream, handler: Handler) -> std::io::Result<()> {
    match receive(&mut stream).await? {
        Incoming::Job(request) => send(&mut stream, &handler.job(request).await).await,
        Incoming::Setup(request) => send(&mut stream, &handler.set_up(request)).await,
        Incoming::Other(request) => send(&mut stream, &handler.reply(request).await).await,
    }
}
