//! PgBouncer's connections to servers, each of which the gateway places like a client.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::pgbouncer::{PgBouncer, SERVER_LIFETIME_S};
use super::pooler::{Load, Pool, Pooler};
use crate::databases::Visit;
use crate::protocol::Packet;
use crate::session::hold::{self, Placement};
use crate::session::stream::{self, Stream};
use crate::session::{Gateway, Purpose, cancel, converse, frontend};

/// A pool may have this part of `max_connections`. So the pools of two gateways leave a fifth to other clients.
const POOL_DIVISOR: u32 = 5;
/// How long to pause after a refused login while the pool has other connections, and after an error of the listener.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Starts the database's PgBouncer unless it runs, and fits its pools to the server's limit.
pub async fn start<'a>(
    gateway: &Arc<Gateway>,
    pooler: &'a Arc<Pooler>,
    max_connections: u32,
) -> Result<&'a PgBouncer> {
    let started = pooler.pgbouncer.get_or_try_init(async || {
        let (pgbouncer, mut child, listener) = gateway.poolers.start_pgbouncer(2 * gateway.limits.max_connections).await?;
        let (gateway, pooler) = (Arc::clone(gateway), Arc::clone(pooler));
        tokio::spawn(async move {
            let mut is_over = pooler.is_over.subscribe();
            tokio::select! {
                _ = is_over.wait_for(|is_over| *is_over) => {}
                status = child.wait() => tracing::warn!("the PgBouncer of {} has ended: {status:?}", pooler.name),
                Err(error) = follow_pauses(&pooler) => tracing::warn!("ending the PgBouncer of {}: {error}", pooler.name),
                never = accept(&gateway, &pooler, listener) => match never {},
            }
            gateway.poolers.remove(&pooler);
        });
        anyhow::Ok(pgbouncer)
    });
    let (pgbouncer, pool_size) = (started.await?, (max_connections / POOL_DIVISOR).max(1) as usize);
    if pooler.load.borrow().pool_size != pool_size {
        pgbouncer
            .run(&format!("SET default_pool_size = {pool_size}"))
            .await?;
        pooler.load.send_modify(|load| load.pool_size = pool_size);
    }
    Ok(pgbouncer)
}

/// Without a lifetime, each connection closes at the end of its transaction.
async fn follow_pauses(pooler: &Pooler) -> io::Result<Infallible> {
    let (mut load, mut is_paused) = (pooler.load.subscribe(), false);
    loop {
        drop(
            load.wait_for(|load| load.is_paused != is_paused && load.pool_size > 0)
                .await,
        );
        is_paused = !is_paused;
        let seconds = if is_paused { 0 } else { SERVER_LIFETIME_S };
        let pgbouncer = pooler
            .pgbouncer
            .get()
            .expect("the pools have a size after its start");
        pgbouncer.run(&format!("SET server_lifetime = {seconds}")).await?;
    }
}

async fn accept(gateway: &Arc<Gateway>, pooler: &Arc<Pooler>, listener: UnixListener) -> Infallible {
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((socket, _)) => drop(connections.spawn(serve(
                Arc::clone(gateway),
                Arc::clone(pooler),
                stream::plain(socket),
            ))),
            Err(_) => sleep(RETRY_PAUSE).await,
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn serve(gateway: Arc<Gateway>, pooler: Arc<Pooler>, mut pgbouncer: Stream) -> io::Result<()> {
    let pool = match frontend::read_packet(usize::MAX, &mut pgbouncer).await? {
        Ok(Packet::Cancel(key)) => return cancel::for_peer(&gateway, key, true).await.map(drop),
        Ok(Packet::Startup(startup)) => startup.get("database").and_then(|alias| pooler.find(alias)),
        _ => None,
    };
    let Some(pool) = pool.filter(|pool| pool.end.borrow().is_none()) else {
        return Ok(());
    };
    let Some((placement, visit, _counted)) = Box::pin(connect(&gateway, &pooler, &pool)).await else {
        return Ok(());
    };
    pool.compare_defaults(reported_parameters(&placement.backend.greeting));
    let _slot = pool.servers.add();
    converse(&gateway, pgbouncer, placement, visit).await
}

/// Returns `None` if the pool has ended, because it has no connection and cannot get one.
async fn connect<'a>(
    gateway: &'a Gateway,
    pooler: &'a Pooler,
    pool: &Pool,
) -> Option<(Placement, Visit, Counted<'a>)> {
    let (purpose, mut load) = (Purpose::Pool(pool.identity.keys.clone()), pooler.load.subscribe());
    loop {
        let has_room = |load: &Load| load.servers < 2 * load.pool_size || pool.servers.get() == 0;
        drop(load.wait_for(|load| !load.is_paused && has_room(load)).await);
        let origin = pool.origin.lock().clone();
        let error = match hold::place(gateway, &origin, &pool.identity.startup, &purpose).await {
            Ok((placement, _)) if placement.backend.greeting.starts_with(b"E") => placement.backend.greeting,
            Ok((placement, visit)) => match Counted::unless_paused(gateway, pooler) {
                Some(counted) => return Some((placement, visit, counted)),
                None => continue,
            },
            Err(refusal) => refusal.encode(),
        };
        if pool.servers.get() == 0 && !load.borrow().is_paused {
            tracing::info!("ending the pool {}, which cannot connect", pool.alias);
            pool.finish(error);
            return None;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// A connection for which a pause waits.
struct Counted<'a>(&'a Gateway, &'a Pooler);

impl<'a> Counted<'a> {
    fn unless_paused(gateway: &'a Gateway, pooler: &'a Pooler) -> Option<Counted<'a>> {
        let is_counted = pooler.load.send_if_modified(|load| {
            load.servers += usize::from(!load.is_paused);
            !load.is_paused
        });
        is_counted.then(|| Counted(gateway, pooler))
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        let Counted(gateway, pooler) = self;
        pooler.load.send_modify(|load| load.servers -= 1);
        if let Load {
            is_paused: true,
            servers: 0,
            ..
        } = *pooler.load.borrow()
        {
            gateway.poolers.changed.notify_one();
        }
    }
}

/// Returns the `ParameterStatus` messages of a greeting, apart from the one in which a replica differs from the writer.
fn reported_parameters(mut greeting: &[u8]) -> Vec<u8> {
    let mut reported = Vec::new();
    while let Some([kind, length @ ..]) = greeting.first_chunk::<5>()
        && let Some((message, rest)) = greeting.split_at_checked(1 + u32::from_be_bytes(*length) as usize)
    {
        if *kind == b'S' && !message[5..].starts_with(b"in_hot_standby\0") {
            reported.extend(message);
        }
        greeting = rest;
    }
    reported
}
