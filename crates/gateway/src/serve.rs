//! Starts the gateway, and hands each new connection to a thread.
//!
//! Each such thread has a runtime of its own, so a message never passes from one thread to another. The main thread accepts
//! connections, and talks to the supervisor and the nodes.

use std::io::{self, Write};
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use crate::databases::Databases;
use crate::encryption::Encryption;
use crate::limits::{Count, HalfOpen, fit_descriptors};
use crate::metrics::{self, Counters};
use crate::options::Options;
use crate::pool::Poolers;
use crate::protocol::{Refusal, sqlstate};
use crate::routes::Routes;
use crate::session::{self, CancelKeys, Gateway};

const BACKLOG: u32 = 4096;
/// How long to pause after an error of a listener, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

struct Worker {
    runtime: Handle,
    connections: Count,
}

impl Worker {
    fn start() -> io::Result<Worker> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let worker = Worker {
            runtime: runtime.handle().clone(),
            connections: Count::default(),
        };
        std::thread::Builder::new()
            .name("sessions".into())
            .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(worker)
    }
}

/// Serves clients until SIGTERM or SIGINT.
///
/// # Errors
/// An address, the data directory or a certificate cannot be used.
pub async fn serve(options: Options) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let supervisor = api::Client::new(
        &options.supervisor,
        &options.token_file,
        options.supervisor_ca.as_deref(),
    )?;
    let routes = Arc::new(Routes::open(
        &options.data_dir,
        supervisor.clone(),
        options.listen.first().map_or("", String::as_str),
    )?);
    let gateway = Arc::new(Gateway {
        limits: fit_descriptors(options.limits),
        peers: options.peers,
        discover_peers: options.discover_peers,
        encryption: Encryption::new(options.tls_cert.zip(options.tls_key))?,
        databases: Databases::new(Arc::clone(&routes), supervisor.clone()),
        poolers: Poolers::new(options.pgbouncer, &options.data_dir)?,
        routes: Arc::clone(&routes),
        cancel_keys: CancelKeys::default(),
        half_open: HalfOpen::default(),
        connections: Count::default(),
        counters: Counters::default(),
        is_ending: Arc::default(),
    });
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let workers = (0..options.threads.unwrap_or(cores.div_ceil(2))).map(|_| Worker::start());
    let workers: Arc<[Worker]> = workers
        .collect::<io::Result<_>>()
        .context("could not start a thread")?;

    let mut tasks = JoinSet::new();
    tasks.spawn(routes.follow());
    tasks.spawn(Arc::clone(&gateway.poolers).follow_orders(supervisor));
    if let Some(address) = &options.metrics {
        tasks.spawn(metrics::serve(
            listen(address, false).await?,
            Arc::clone(&gateway),
        ));
    }
    for address in &options.listen {
        let listener = listen(address, shares_port_with_ipv4(address, &options.listen)).await?;
        tracing::info!("listening on {}", listener.local_addr()?);
        tasks.spawn(accept(listener, Arc::clone(&gateway), Arc::clone(&workers)));
    }
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
        ended = tasks.join_next() => bail!("a task has ended: {ended:?}"),
    }
    if let Some(limit) = options.drain_timeout {
        tokio::select! {
            () = session::ending::drain(&gateway, limit) => {}
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    }
    tracing::info!("stopping, which ends {} connections", gateway.connections.get());
    Ok(())
}

/// Whether one of `all` is an IPv4 address with the same port. By default, `[::]` would take that too.
fn shares_port_with_ipv4(address: &str, all: &[String]) -> bool {
    let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
    all.iter()
        .any(|other| other.parse::<SocketAddrV4>().is_ok() && port(other) == port(address))
}

/// Listens on the first of a host's addresses.
async fn listen(address: &str, leaves_ipv4: bool) -> Result<TcpListener> {
    let listening = async {
        let address = lookup_host(address)
            .await?
            .next()
            .ok_or(io::ErrorKind::AddrNotAvailable)?;
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        if leaves_ipv4 && address.is_ipv6() {
            rustix::net::sockopt::set_ipv6_v6only(&socket, true)?;
        }
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    listening
        .await
        .with_context(|| format!("could not listen on {address}"))
}

async fn accept(listener: TcpListener, gateway: Arc<Gateway>, workers: Arc<[Worker]>) {
    loop {
        match listener.accept().await.and_then(|(socket, _)| socket.into_std()) {
            Ok(socket) => dispatch(socket, Arc::clone(&gateway), &workers),
            Err(error) => {
                tracing::warn!("could not accept a connection: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

fn dispatch(mut socket: std::net::TcpStream, gateway: Arc<Gateway>, workers: &[Worker]) {
    let Some(ticket) = gateway
        .half_open
        .admit(gateway.limits.max_half_open, Instant::now())
    else {
        let refusal = Refusal::new(
            sqlstate::TOO_MANY_CONNECTIONS,
            "too many half-open connections to the gateway",
        )
        .with_hint("Try again, or raise the gateway's --max-half-open.");
        gateway.counters.count_refusal(&refusal);
        // The socket does not block, and its buffer is empty.
        drop(socket.write_all(&refusal.encode()));
        return;
    };
    let worker = workers
        .iter()
        .min_by_key(|worker| worker.connections.get())
        .expect("there is a thread");
    let slot = worker.connections.add();
    worker.runtime.spawn(async move {
        let served = async { session::run(gateway, TcpStream::from_std(socket)?, ticket).await };
        if let Err(error) = served.await {
            tracing::debug!("a connection has ended: {error}");
        }
        drop(slot);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_listener_leaves_ipv4_alone_if_both_are_given() {
        let all = ["0.0.0.0:7432", "[::]:7432", "[::]:7433"].map(str::to_owned);
        assert!(shares_port_with_ipv4(&all[1], &all));
        assert!(!shares_port_with_ipv4(&all[2], &all));
    }
}
