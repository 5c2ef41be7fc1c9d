//! Asks the nodes for a database's servers while it has clients.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use client::{RunningServers, ServerList};
use tokio::time::{sleep, timeout};

use super::Database;
use super::database::POLL_INTERVAL;
use crate::routes::Routes;

/// How long to pause between lookups while clients are held, and after a failure.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long to keep the view and the connections to the nodes without a client.
const LINGER: Duration = Duration::from_secs(20);

pub async fn until_unused(database: &Database, routes: &Routes) {
    let mut nodes = None;
    let mut asked_at = Instant::now();
    loop {
        let interval = if database.held.get() > 0 {
            Duration::ZERO
        } else {
            POLL_INTERVAL
        };
        let is_demanded = timeout(interval, database.lookup_demand.notified()).await.is_ok();
        if is_demanded || database.has_clients() {
            asked_at = Instant::now();
            let outcome = look_up(database, routes, &mut nodes).await;
            publish(database, &outcome, asked_at);
            sleep(if outcome.is_ok() { MIN_PAUSE } else { RETRY_PAUSE }).await;
        } else if asked_at.elapsed() >= LINGER {
            return;
        }
    }
}

/// The connections to a volume's members.
struct Nodes {
    list: ServerList,
    /// Of the routes whose credentials are in the files that `list` watches.
    version: String,
}

async fn look_up(database: &Database, routes: &Routes, nodes: &mut Option<Nodes>) -> Result<RunningServers> {
    let table = routes.table().context("there are no routes")?;
    let write_config = || {
        let route = table
            .route_of(database.volume)
            .context("the database has been deleted")?;
        routes.store.client_config(&table, route)
    };
    // A monitor's attempts must not keep a sleeper's segments open.
    let is_only_monitored = database.users.get() == 0 && database.view.borrow().writer.is_none();
    if is_only_monitored && ServerList::is_unowned(&write_config()?).await? {
        return Ok(RunningServers::default());
    }
    if let Some(Nodes { list, version }) = nodes {
        if *version != table.source.routes.version {
            version.clone_from(&table.source.routes.version);
            write_config()?;
        }
        if let Ok(servers) = list.running().await {
            return Ok(servers);
        }
        // Members may have been replaced.
        *nodes = None;
    }
    let list = ServerList::locate(&write_config()?).await?;
    let servers = list.running().await.inspect_err(|_| {
        // A follower without a quorum must send writers on to the other region all the same.
        database
            .view
            .send_if_modified(|view| std::mem::replace(&mut view.source, list.source()) != list.source());
    })?;
    *nodes = Some(Nodes {
        list,
        version: table.source.routes.version.clone(),
    });
    Ok(servers)
}

/// After a failure, the last known servers stay in use.
fn publish(database: &Database, outcome: &Result<RunningServers>, asked_at: Instant) {
    let name = &database.name;
    database.view.send_if_modified(|view| {
        let before = view.clone();
        match outcome {
            Ok(running) => view.record(running, asked_at),
            Err(error) => view.lookup_problem = Some(error.to_string().replace('\n', " ")),
        }
        if let (None, Some(problem)) = (&before.lookup_problem, &view.lookup_problem) {
            tracing::warn!("could not look up the servers of {name}: {problem}");
        }
        if let Some(writer) = view.writer.as_ref().filter(|_| view.writer != before.writer) {
            tracing::info!(
                epoch = writer.epoch,
                "the writer of {name} is at {:?}",
                writer.address
            );
        }
        *view != before
    });
    database.looked_up_at.send_replace(Some(asked_at));
}
