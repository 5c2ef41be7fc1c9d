//! Makes a running replica the volume's writer.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use client::{ServerList, observe_volume};
use quorum::succession::{Readiness, ServerReport};
use types::VolumeId;

use crate::Context;
use crate::failure::Refusal;
use crate::text::address;

/// How often to check whether the replica has become the writer.
const POLL: Duration = Duration::from_millis(50);
/// How long a server that has just started may take to be listed, and a writer that has just died may stay listed.
const LISTING_PATIENCE: Duration = Duration::from_secs(2);
/// How long a replica may run without a claim before its order counts as not carried out.
const CLAIM_PATIENCE: Duration = Duration::from_secs(5);

/// Returns whether the volume has a fit successor, or whether the replica `name` is one.
pub async fn check(context: Context<'_>, name: Option<&str>) -> Result<Readiness> {
    let (list, source) = server_list(context).await?;
    let began = Instant::now();
    let readiness = loop {
        if let Some(source) = source {
            break follower_readiness(source);
        }
        let servers = list.servers().await?;
        let readiness = match name.map(|name| find(&servers, name)) {
            None => Ok(Readiness::of(&servers)),
            Some(Ok(server)) if !server.is_replica() => Err(anyhow!("{} is already the writer", server.name)),
            Some(found) => found.map(Readiness::of_order),
        };
        match readiness {
            Ok(readiness) if readiness.fit == Some(true) => break readiness,
            _ if began.elapsed() < LISTING_PATIENCE => tokio::time::sleep(POLL).await,
            last => break last?,
        }
    };
    Ok(readiness)
}

/// Returns the server `name` once it is the writer.
pub async fn hand_over(
    context: Context<'_>,
    name: &str,
    allow_unfit: bool,
    timeout: Duration,
) -> Result<ServerReport> {
    let (list, source) = server_list(context).await?;
    if let Some(source) = source {
        bail!(Refusal(follower_reason(source)));
    }
    let began = Instant::now();
    let mut server = loop {
        match find(&list.servers().await?, name) {
            // A replica that has just started, or been corrected, has yet to check itself.
            Ok(server) if server.is_fit() == Some(true) => break server.clone(),
            _ if began.elapsed() < LISTING_PATIENCE => tokio::time::sleep(POLL).await,
            found => break found?.clone(),
        }
    };
    if server.is_replica() {
        if server.is_fit() == Some(false) && !allow_unfit {
            bail!(Refusal(format!(
                "{name} is not fit to become the writer:\n  {}\nNothing was changed. To order the failover anyway, add --allow-unfit",
                server.obstacles().join("\n  ")
            )));
        }
        for warning in server.warnings() {
            context.warn(format!("warning: {warning}"));
        }
        list.order_handover(server.compute).await?;
        let Ok(outcome) = tokio::time::timeout(timeout, wait_until_writer(&list, &server)).await else {
            bail!(
                "{name} has not become the writer within {} s, but may still do so: see its log",
                timeout.as_secs_f64()
            );
        };
        server = outcome?;
    }
    Ok(server)
}

/// Connects to the nodes of the volume, which list its servers. Also returns the volume that it follows.
pub async fn server_list(context: Context<'_>) -> Result<(ServerList, Option<VolumeId>)> {
    let config = context.config()?;
    let volume = observe_volume(&config).await?;
    let source = volume.membership.source().map(|source| source.volume);
    Ok((ServerList::new(volume, &config.transport)?, source))
}

/// Returns the verdict on a follower of `source`, none of whose replicas takes over.
pub fn follower_readiness(source: VolumeId) -> Readiness {
    Readiness {
        fit: Some(false),
        successors: Vec::new(),
        reasons: vec![follower_reason(source)],
        warnings: Vec::new(),
    }
}

pub fn follower_reason(source: VolumeId) -> String {
    format!(
        "the volume is a follower of volume {source}: to make it the primary, use quorumctl follower switchover"
    )
}

pub fn find<'a>(servers: &'a [ServerReport], name: &str) -> Result<&'a ServerReport> {
    let is_meant = |server: &&ServerReport| {
        server.name == name || address(server) == name || server.compute.to_string() == name
    };
    let meant: Vec<&ServerReport> = servers.iter().filter(is_meant).collect();
    let describe = |server: &ServerReport| format!("{} ({})", server.name, address(server));
    let all = servers.iter().map(describe).collect::<Vec<_>>().join(", ");
    match meant[..] {
        [server] => Ok(server),
        [] if servers.is_empty() => bail!("no server of the volume is running"),
        [] => bail!("no running server is named \"{name}\": expected one of {all}"),
        _ => bail!("several servers are named \"{name}\": give the address of one of {all}"),
    }
}

async fn wait_until_writer(list: &ServerList, replica: &ServerReport) -> Result<ServerReport> {
    let mut last_progress = Instant::now();
    loop {
        tokio::time::sleep(POLL).await;
        // The order is on its way, so a lack of nodes only means that there is no news.
        let mut servers = list.servers().await.unwrap_or_default().into_iter();
        match servers.find(|server| server.compute == replica.compute) {
            Some(server) if !server.is_replica() => return Ok(server),
            Some(server) if server.claim.is_none() => {}
            // It has claimed the volume, or is silent while it restarts.
            _ => last_progress = Instant::now(),
        }
        if last_progress.elapsed() >= CLAIM_PATIENCE {
            bail!(
                "{} is still a replica: see its log. It needs four storage nodes, and a token that allows writing",
                replica.name
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use quorum::succession::ServerState;
    use types::ComputeId;

    use super::*;

    /// Debian names every cluster `15/main`.
    #[test]
    fn servers_of_the_same_name_are_told_apart_by_address_or_compute() {
        let servers = ["db1", "db2"].map(|host| ServerReport {
            name: "15/main".to_owned(),
            host: Some(host.to_owned()),
            port: 5432,
            ..ServerReport::new(ComputeId::random(), ServerState::Streaming)
        });
        let said = find(&servers, "15/main").unwrap_err().to_string();
        assert!(said.contains("several") && said.contains("db2:5432"), "{said}");
        assert_eq!(find(&servers, "db2:5432").unwrap(), &servers[1]);
        assert_eq!(
            find(&servers, &servers[0].compute.to_string()).unwrap(),
            &servers[0]
        );
    }
}
