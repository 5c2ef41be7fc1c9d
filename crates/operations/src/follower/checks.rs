//! The conditions under which a switchover begins. They keep it short, and its result usable; durability depends on none of them.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::{ClientConfig, LocatedVolume, NodeReport, ServerList, load_slots, observe_volume, read_wal};
use quorum::follow::FollowerState;
use token::Role;

use crate::Context;
use crate::archive::health::archive_health;

/// The most lag with which to begin, because the database has no writer until the follower has caught up.
const MAX_LAG: Duration = Duration::from_secs(5);

/// Checks that the follower is current.
pub fn check_relay(follower: &LocatedVolume) -> Result<()> {
    let relay = follower
        .relay_report()
        .filter(quorum::follow::FollowerListing::is_current);
    let relay = relay.context("the follower has no running relay: start quorumctl follower run")?;
    let report = &relay.report;
    ensure!(
        report.state == FollowerState::Streaming,
        "the follower is {}: {}",
        report.state.name(),
        report.message
    );
    ensure!(
        relay.lag() <= MAX_LAG,
        "the follower is {} s behind its source, and at most {} s are allowed: wait until it has caught up",
        relay.lag().as_secs(),
        MAX_LAG.as_secs()
    );
    Ok(())
}

/// Checks that the follower could protect the data by itself.
pub fn check_archive(context: Context<'_>, follower: &LocatedVolume) -> Result<()> {
    let health = archive_health(follower);
    ensure!(
        health.is_restorable == Some(true),
        "the follower has no archive from which it could be restored: see quorumctl archive status, with --wait if the follower is new"
    );
    if let Some(problem) = health.problem {
        context.warn(format!("warning: the follower's archive: {problem}"));
    }
    Ok(())
}

/// Checks that the source can become a follower, and that the follower has the log of its replication slots.
pub async fn check_source(
    source: &LocatedVolume,
    config: &ClientConfig,
    follower: &ClientConfig,
) -> Result<()> {
    tokio::try_join!(check_support(source, config), check_slots(config, follower)).map(drop)
}

/// Checks that the source's nodes and servers know followers, and that this program may write to it.
pub async fn check_support(source: &LocatedVolume, config: &ClientConfig) -> Result<()> {
    let mut nodes = source.reports.iter().filter_map(NodeReport::status);
    if let Some(old) = nodes.find(|node| !node.knows_followers && !node.segments.is_empty()) {
        bail!(
            "node {} of the source is too old for followers: upgrade its quorumd",
            old.node
        );
    }
    if let Some(token) = &config.transport.token {
        ensure!(
            token.claims()?.role != Role::Reader,
            "the token in {} does not allow writing to the source",
            token.path().display()
        );
    }
    check_servers(config).await
}

async fn check_servers(source: &ClientConfig) -> Result<()> {
    let servers = ServerList::locate(source).await?.running_servers().await?;
    match servers.iter().find(|server| server.release().is_none()) {
        Some(old) => bail!(
            "the source's server {} is too old for followers: upgrade its pg_quorum",
            old.name
        ),
        None => Ok(()),
    }
}

async fn check_slots(source: &ClientConfig, follower: &ClientConfig) -> Result<()> {
    let slots = load_slots(&observe_volume(source).await?, &source.transport)
        .await?
        .slots;
    let needs = slots
        .iter()
        .filter_map(|(name, slot)| Some((slot.restart_lsn?, name)));
    let (Some((lsn, name)), volume) = (needs.min(), observe_volume(follower).await?) else {
        return Ok(());
    };
    let mut transport = follower.transport.clone();
    // Log that is not kept does not come back.
    transport.timeouts.quorum = Duration::ZERO;
    ensure!(
        lsn >= volume.vdl || read_wal(&volume, lsn, lsn + 1, &transport)?.next().await.is_ok(),
        "the replication slot \"{name}\" needs the log from {lsn} on, which is older than the follower: let its reader catch up, or drop it"
    );
    Ok(())
}
