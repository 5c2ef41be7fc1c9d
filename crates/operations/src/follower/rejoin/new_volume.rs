//! The volumes that a rejoin creates. Their UUIDs follow from the old volume's, so a repeated command finds them on any machine.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use client::{ClientConfig, LocatedVolume, VolumeList, delete_volume, locate_volume, probe};
use quorum::follow::rejoin;
use quorum::segment::SegmentState;
use quorum::shares::is_enough_for_new_volume;
use token::TokenFile;
use types::{Lsn, VolumeId};

use super::Request;
use crate::follower::system_identifier;
use crate::{Context, volume_tokens};

/// How long the segments of an interrupted clone may take to get their log from each other.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(200);

/// Returns the volume of a token that the user has given, or else the derived one.
fn chosen(token: Option<&Path>, derived: VolumeId) -> Result<VolumeId> {
    Ok(match token {
        Some(path) => TokenFile::new(path.to_owned()).volume()?,
        None => derived,
    })
}

/// Returns the follower that replaces `old`.
pub fn successor_of(old: VolumeId, request: &Request) -> Result<VolumeId> {
    chosen(request.new_token.as_deref(), rejoin::successor(old))
}

/// A volume that may not exist yet.
pub struct NewVolume {
    pub volume: VolumeId,
    pub system_identifier: u64,
    /// What it has instead if release 0.2.0 began the rejoin.
    earlier_identifier: Option<u64>,
    /// Names the volume, and has its token.
    pub config: ClientConfig,
}

impl NewVolume {
    /// Returns the follower that replaces `old`.
    pub fn successor(old: &LocatedVolume, context: Context<'_>, request: &Request) -> Result<NewVolume> {
        let volume = successor_of(old.volume, request)?;
        ensure!(volume != old.volume, "--new-token must be for a new volume");
        let cluster = system_identifier(old).context("the volume has no content")?;
        NewVolume::new(
            volume,
            cluster,
            context,
            request.new_token.as_deref(),
            "--new-token",
        )
    }

    /// Returns the clone with the log of `old` up to `end`. A longer log gets another clone.
    pub fn lost(old: VolumeId, end: Lsn, context: Context<'_>, request: &Request) -> Result<NewVolume> {
        let token = request.clone_token.as_deref();
        let (volume, cluster) = rejoin::lost(old, end);
        Ok(NewVolume {
            earlier_identifier: Some(rejoin::earlier_lost_identifier(old, end)),
            ..NewVolume::new(chosen(token, volume)?, cluster, context, token, "--clone-token")?
        })
    }

    fn new(
        volume: VolumeId,
        system_identifier: u64,
        context: Context<'_>,
        given: Option<&Path>,
        flag: &str,
    ) -> Result<NewVolume> {
        let mut config = context.with_volume(volume).config()?;
        config.transport.token = match (given, &config.transport.token) {
            (Some(path), _) => Some(TokenFile::new(std::path::absolute(path)?)),
            (None, Some(own)) if own.volume()? == volume => Some(own.clone()),
            (None, Some(own)) => Some(volume_tokens::find_or_issue(own, volume).with_context(|| {
                format!("a new volume needs a token of its own: create one with `quorumctl pki token --name NAME`, and pass it with {flag}")
            })?),
            (None, None) => None,
        };
        Ok(NewVolume {
            volume,
            system_identifier,
            earlier_identifier: None,
            config,
        })
    }

    /// Returns the volume if any node has a segment of it.
    pub async fn find(&self) -> Result<Option<LocatedVolume>> {
        let listed = VolumeList::of(&probe(&self.config).await?);
        if listed.0.iter().all(|listed| listed.volume != self.volume) {
            return Ok(None);
        }
        let located = locate_volume(&self.config).await?;
        let is_own = |found| found == self.system_identifier || Some(found) == self.earlier_identifier;
        ensure!(
            system_identifier(&located).is_some_and(is_own),
            "volume {} already exists: --new-token and --clone-token must each be for a new volume",
            self.volume
        );
        Ok(Some(located))
    }

    /// Returns the volume if enough of its segments have the log up to `end`. It deletes the remains of an interrupted clone.
    pub async fn find_complete(&self, context: Context<'_>, end: Lsn) -> Result<Option<LocatedVolume>> {
        let began = Instant::now();
        while let Some(located) = self.find().await? {
            if has_log(&located, end) {
                return Ok(Some(located));
            }
            if began.elapsed() >= CATCH_UP_TIMEOUT {
                self.delete_remains(context, &located).await?;
                break;
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(None)
    }

    async fn delete_remains(&self, context: Context<'_>, located: &LocatedVolume) -> Result<()> {
        let volume = self.volume;
        // A node that is down may make it complete, and would keep a segment under the UUID of the next attempt.
        let has_answered = |address: &str| {
            located
                .reports
                .iter()
                .any(|report| report.address == address && report.outcome.is_ok())
        };
        ensure!(
            located
                .membership
                .all_members()
                .all(|member| has_answered(&member.address)),
            "volume {volume} is incomplete, and not all of its nodes answer: start them"
        );
        context.warn(format!("deleting the incomplete volume {volume}"));
        let remaining = delete_volume(&self.config, volume).await?.remaining;
        ensure!(
            remaining.is_empty(),
            "could not delete the incomplete volume {volume}: {}",
            remaining.join("; ")
        );
        Ok(())
    }
}

/// Whether the volume has as many segments with the log up to `end` as a new volume needs.
pub fn has_log(located: &LocatedVolume, end: Lsn) -> bool {
    is_enough_for_new_volume(&located.membership, |segment| {
        located.status(segment).is_some_and(|status| {
            !status.state.is_unusable()
                && status.state != SegmentState::Unassigned
                && status.base.is_some()
                && status.scl >= end
        })
    })
}
