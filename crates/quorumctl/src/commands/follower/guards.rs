//! The errors and warnings of other commands for a follower, or a volume that is followed.
//!
//! They say nothing if the nodes do not answer, which each command reports by itself. Safety depends on none of them.

use anyhow::{Result, bail};
use client::{ClientConfig, locate_volume, observe_volume};
use quorum::follow::is_handed_over;
use types::VolumeId;

/// Returns the volume that the configured one follows.
pub async fn source_of(config: &ClientConfig) -> Option<VolumeId> {
    let observed = observe_volume(config).await.ok()?;
    Some(observed.membership.source()?.volume)
}

/// Fails with `advice` if the configured volume is a follower.
pub async fn refuse_follower(config: &ClientConfig, advice: &str) -> Result<()> {
    match source_of(config).await {
        Some(source) => bail!("the volume follows volume {source}: {advice}"),
        None => Ok(()),
    }
}

/// Warns of what depends on a volume whose log is about to end for good.
pub async fn warn_of_followers(config: &ClientConfig, advice: &str) {
    let Ok(located) = locate_volume(config).await else {
        return;
    };
    for listing in located.followers() {
        eprintln!(
            "quorumctl: volume {} follows this one, and will get no more log: {advice}",
            listing.report.volume
        );
    }
    if is_handed_over(located.volume, &located.membership) {
        eprintln!(
            "quorumctl: the volume was the last primary that it knows of; if a switchover was interrupted, it may have the only copy of the last commits"
        );
    }
}
