//! Makes a volume follow the primary of another region.
//!
//! ```text
//!  fence ─┬─ its log ends at or below the fork ─▶ done
//!         └─ clone the lost log ─▶ seed a successor at the fork ─▶ name it ─▶ delete the old volume
//! ```
//! Nothing is rewound: the old pages are past the fork, and the old archive has the lost WAL under the names that new WAL needs.
//! Each step begins only when the one before is complete, so the nodes tell a repeated command where to continue.
//!
//! * `new_volume`: the UUIDs and tokens of the volumes that it creates
//! * `replace`: the steps for a volume whose log has diverged
//! * `lost_commits`: what the source lacks

mod lost_commits;
mod new_volume;
mod replace;

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use client::{ClientConfig, HeldVolume, LocatedVolume, Switchover, locate_volume, observe_volume};
use quorum::follow::{Taker, demoted};
use serde::Serialize;
use types::{Lineage, Lsn, VolumeId, VolumeName};

use self::lost_commits::LostCommits;
pub use self::new_volume::successor_of;
use self::replace::Replacement;
use super::{label, owner};
use crate::Context;
use crate::archive::source::Source;
use crate::failure::Refusal;
use crate::followed::{Followed, check_nodes};

#[derive(Default)]
pub struct Request {
    /// Accept a source that was the primary before this volume.
    pub undo_promotion: bool,
    pub archive: Source,
    /// The tokens of the follower and of the clone, if the log has diverged. Without them, the caller's are used, or new ones.
    pub new_token: Option<PathBuf>,
    pub clone_token: Option<PathBuf>,
}

#[derive(Serialize, Debug)]
pub struct Rejoined {
    /// The volume that follows the source now.
    pub volume: VolumeId,
    pub name: Option<VolumeName>,
    pub source: VolumeId,
    /// The volume that it has replaced, and the nodes that may still keep that one.
    pub replaced: Option<VolumeId>,
    pub remaining: Vec<String>,
    /// `None` if nothing is lost, or if an earlier command has begun to delete the old volume.
    pub lost: Option<Lost>,
}

/// The clone with the log that the source lacks.
#[derive(Serialize, Debug)]
pub struct Lost {
    pub volume: VolumeId,
    pub name: Option<VolumeName>,
    pub fork_lsn: String,
    pub bytes: u64,
    /// `None` if that log could not be read.
    pub commits: Option<LostCommits>,
}

/// The log of a fenced volume.
#[derive(Clone, Copy)]
struct Fenced {
    end: Lsn,
    /// The end of what it has in common with the source's.
    fork: Lsn,
}

/// Rejoins the volume of `context`.
pub async fn run(context: Context<'_>, request: &Request, source: &Followed) -> Result<Rejoined> {
    let replacement = Replacement::of(context, request, source).await?;
    if let Some(rejoined) = replacement.finish_deletion().await? {
        return Ok(rejoined);
    }
    let Some(fenced) = replacement.fence().await? else {
        return Ok(Rejoined {
            volume: replacement.old.volume,
            name: replacement.old.name().cloned(),
            source: source.located.volume,
            replaced: None,
            remaining: Vec::new(),
            lost: None,
        });
    };
    let replace = async {
        let (successor, lost) = replacement.prepare(fenced).await?;
        replacement.take_over(&successor, Some(lost)).await
    };
    replace
        .await
        .context("the volume is fenced, but does not follow its source yet; repeat the command")
}

/// Checks that the volume may follow this source, and changes nothing.
pub async fn check(context: Context<'_>, request: &Request, source: &Followed) -> Result<()> {
    Replacement::of(context, request, source)
        .await?
        .check()
        .await
        .map(drop)
}

/// Like [`run`], but leaves the name and the deletion to the caller. Returns the successor and the clone, if the log has diverged.
pub async fn prepare(
    context: Context<'_>,
    request: &Request,
    source: &Followed,
) -> Result<Option<(VolumeId, Lost)>> {
    let replacement = Replacement::of(context, request, source).await?;
    let Some(fenced) = replacement.fence().await? else {
        return Ok(None);
    };
    let (successor, lost) = replacement.prepare(fenced).await?;
    client::copy_quota(&replacement.old, &successor.config).await?;
    Ok(Some((successor.volume, lost)))
}

impl<'a> Replacement<'a> {
    async fn of(context: Context<'a>, request: &'a Request, source: &'a Followed) -> Result<Replacement<'a>> {
        let config = context.config()?;
        let old = locate_volume(&config).await?;
        check_nodes(&old.reports)?;
        Ok(Replacement {
            context,
            request,
            old,
            config,
            source,
        })
    }

    /// Returns the source's lineage.
    async fn check(&self) -> Result<Lineage> {
        let lineage = primary_lineage(self.context, self.source).await?;
        check_lineage(&self.old, &lineage, self.request.undo_promotion)?;
        Ok(lineage)
    }

    /// Returns `None` if the source has all of the volume's log.
    async fn fence(&self) -> Result<Option<Fenced>> {
        let fenced = fence(self.context, &self.config, self.source, &self.check().await?).await?;
        Ok(Some(fenced).filter(|fenced| fenced.end > fenced.fork))
    }
}

/// Returns the lineage of a source whose role as the primary is settled.
async fn primary_lineage(context: Context<'_>, source: &Followed) -> Result<Lineage> {
    let is_primary = Switchover::is_primary(&source.config, &owner(context, "rejoin"))
        .await
        .context("--source")?;
    let observed = observe_volume(&source.config).await.context("--source")?;
    ensure!(
        is_primary && observed.membership.source().is_none(),
        Refusal(format!(
            "the source {} is not a primary, but a follower: give the primary's nodes with --source",
            label(&source.located)
        ))
    );
    Ok(observed.membership.lineage(observed.volume))
}

fn check_lineage(old: &LocatedVolume, source: &Lineage, may_undo: bool) -> Result<()> {
    let own = old.membership.lineage(old.volume);
    ensure!(
        own.common_end(source).is_valid(),
        Refusal(format!(
            "{} and the source have no log in common: use quorumctl follower create",
            label(old)
        ))
    );
    let is_later = own != *source && own.history().entries().starts_with(source.history().entries());
    ensure!(
        may_undo || !is_later,
        Refusal(format!(
            "{} has the log of a later promotion than the source, so --nodes and --source may be swapped. Nothing was changed. To give that promotion up, add --undo-promotion",
            label(old)
        ))
    );
    Ok(())
}

/// Makes the volume a follower of `source`, so that no server writes to it again.
async fn fence(
    context: Context<'_>,
    config: &ClientConfig,
    source: &Followed,
    lineage: &Lineage,
) -> Result<Fenced> {
    let mut held = HeldVolume::take(config, &owner(context, "rejoin"), Taker::Tool, true).await?;
    let role = demoted(&held.attachment, source.source());
    let fenced = Fenced {
        end: held.attachment.vdl,
        fork: role.lineage.common_end(lineage),
    };
    let settled = held.settle(role).await;
    held.release().await;
    settled?;
    Ok(fenced)
}
