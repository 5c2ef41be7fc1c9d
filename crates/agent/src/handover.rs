//! Planned failovers. The agent only leaves the order with the nodes, and the servers carry it out.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use client::ServerList;
use quorum::succession::{ServerReport, ServerState};
use tokio::time::sleep;

use crate::directory::client_config;
use crate::messages::Phase;
use crate::status::Status;

/// How long a replica that has just started may take to become fit.
const FITNESS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a writer waits for a successor before it chooses again, in case that has ended.
const ORDER_INTERVAL: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(100);

/// Orders this replica to become the writer, and does not wait for that.
pub async fn promote(status: &Status) -> Result<()> {
    let own = status.report().compute;
    order(status, |server| Some(server.compute) == own)
        .await
        .map(drop)
}

/// Orders the best replica to succeed this writer, and returns the new writer's name. The caller limits the wait.
pub async fn resign(status: &Status) -> Result<String> {
    let own = status.report().compute;
    let is_other = |server: &ServerReport| Some(server.compute) != own;
    let (mut list, mut ordered_at) = (order(status, is_other).await?, Instant::now());
    loop {
        sleep(POLL).await;
        if ordered_at.elapsed() >= ORDER_INTERVAL && status.report().phase == Phase::Writer {
            (list, ordered_at) = (order(status, is_other).await?, Instant::now());
        }
        let mut servers = list.running_servers().await.into_iter().flatten();
        if let Some(writer) = servers.find(|server| is_other(server) && !server.is_replica()) {
            return Ok(writer.name);
        }
    }
}

async fn order(status: &Status, is_candidate: impl Fn(&ServerReport) -> bool) -> Result<ServerList> {
    let list = ServerList::locate(&client_config(&status.spec())?).await?;
    let began = Instant::now();
    loop {
        let mut replicas = list.servers().await?;
        replicas.retain(|server| server.is_replica() && is_candidate(server));
        ensure!(
            !replicas.is_empty(),
            "the storage nodes list no replica that could take over"
        );
        let best = replicas
            .iter()
            .filter(|server| server.state == ServerState::Streaming && server.is_fit() == Some(true))
            .max_by_key(|server| server.rank());
        if let Some(best) = best {
            list.order_handover(best.compute).await?;
            return Ok(list);
        }
        ensure!(
            began.elapsed() < FITNESS_TIMEOUT,
            "no replica is fit to become the writer{}",
            String::from_iter(replicas.iter().flat_map(obstacles))
        );
        sleep(POLL).await;
    }
}

fn obstacles(replica: &ServerReport) -> impl Iterator<Item = String> {
    let reasons = replica
        .obstacles()
        .iter()
        .map(String::as_str)
        .chain(replica.waiting_reason());
    reasons.map(|reason| format!("; {}: {reason}", replica.name))
}
