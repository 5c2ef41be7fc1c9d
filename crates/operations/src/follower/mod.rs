//! Volumes that follow one in another region, and the changes of their roles.

pub mod checks;
pub mod rejoin;
pub mod seed;
pub mod switchover;

use std::time::Duration;

use anyhow::{Context as _, Result};
use client::{ClientConfig, DeleteError, Deleted, HeldVolume, LocatedVolume, delete_volume, locate_volume};
use quorum::follow::Taker;
use types::{Owner, SourceVolume, VolumeId};

use crate::Context;

/// How long a deletion tries to take a follower from its relay.
const TAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns how to reach a source.
pub fn source_config(context: Context<'_>, source: &SourceVolume) -> Result<ClientConfig> {
    let config = context
        .caller
        .elsewhere(&source.nodes)
        .config(Some(source.volume));
    config.with_context(|| format!("the source {}", source.volume))
}

/// Returns the owner of this process's epochs.
pub fn owner(context: Context<'_>, command: &str) -> Owner {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let (program, host, process) = (context.caller.program(), host.trim(), std::process::id());
    HeldVolume::owner(format!("{program} {command} on {host}, process {process}"))
}

/// Deletes a volume. A follower is taken first, or its relay would replace the segments that go first.
pub async fn delete_unhealed(
    context: Context<'_>,
    config: &ClientConfig,
    volume: VolumeId,
) -> Result<Deleted, DeleteError> {
    let located = locate_volume(config).await;
    let is_relayed = located.is_ok_and(|it| it.membership.source().is_some() && it.has_write_quorum());
    if !is_relayed {
        return delete_volume(config, volume).await;
    }
    let owner = owner(context, "delete");
    let taking = HeldVolume::take(config, &owner, Taker::Tool, true);
    let held = tokio::time::timeout(TAKE_TIMEOUT, taking).await;
    let mut deleted = delete_volume(config, volume).await?;
    // Without its members the relay heals no further, so a second pass finds all that it has made.
    if !matches!(held, Ok(Ok(_)))
        && let Ok(again) = delete_volume(config, volume).await
    {
        deleted.segments += again.segments;
        deleted.remaining.extend(again.remaining);
        deleted.remaining.sort();
        deleted.remaining.dedup();
    }
    Ok(deleted)
}

/// Returns a volume's name, or else its UUID.
pub fn label(located: &LocatedVolume) -> String {
    located
        .name()
        .map_or_else(|| located.volume.to_string(), ToString::to_string)
}

pub fn system_identifier(located: &LocatedVolume) -> Option<u64> {
    located.holders().find_map(|(_, status)| status.system_identifier)
}
