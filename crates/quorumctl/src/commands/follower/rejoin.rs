//! `quorumctl follower rejoin`: makes a volume follow the primary of another region.
//!
//! ```text
//!  fence ─┬─ its log ends at or below the fork ─▶ done
//!         └─ clone the lost log ─▶ seed a successor at the fork ─▶ name it ─▶ delete the old volume
//! ```
//! Nothing is rewound: the old pages are past the fork, and the old archive has the lost WAL under the names that new WAL needs.
//! Each step begins only when the one before is complete, so the nodes tell a repeated command where to continue.
//!
//! * `choose`: the two volumes that the command is about
//! * `new_volume`: the UUIDs and tokens of the volumes that it creates
//! * `replace`: the steps for a volume whose log has diverged
//! * `lost_commits`: what the source lacks

mod choose;
mod lost_commits;
mod new_volume;
mod replace;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use client::{ClientConfig, HeldVolume, LocatedVolume, Switchover, locate_volume, observe_volume};
use operations::followed::{Followed, check_nodes};
use quorum::follow::{Taker, demoted};
use serde::Serialize;
use types::{Lineage, Lsn, VolumeId, VolumeName};

use self::lost_commits::LostCommits;
use self::replace::Replacement;
use super::{label, own_config, owner};
use crate::commands::archive::Source;
use crate::invocation::Invocation;
use crate::output::{bytes, print_json, print_text};

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  quorumctl --nodes EAST --volume shop follower rejoin --source WEST\n\n\
                        The volume's writer is fenced. Commits that the source lacks are kept in a clone, and a new volume takes the name."
)]
pub struct Rejoin {
    /// The addresses of the primary's storage nodes
    #[arg(long, value_name = "NODES")]
    source: String,
    /// The primary's name or UUID [default: the volume there that has the same origin]
    #[arg(long, value_name = "VOLUME")]
    of: Option<String>,
    /// Confirm that a volume is to follow one that was the primary before it
    #[arg(long)]
    undo_promotion: bool,
    #[command(flatten)]
    archive: Source,
    /// A token for a new volume, which becomes the follower if the log has diverged [default: issue one, if the authority's
    /// token.key is beside the file of --token]
    #[arg(long, value_name = "FILE")]
    new_token: Option<PathBuf>,
    /// A token for a new volume, which becomes the clone with the lost commits [default: issue one in the same way]
    #[arg(long, value_name = "FILE")]
    clone_token: Option<PathBuf>,
}

#[derive(Serialize, Debug)]
struct Rejoined {
    /// The volume that follows the source now.
    volume: VolumeId,
    name: Option<VolumeName>,
    source: VolumeId,
    /// The volume that it has replaced, and the nodes that may still keep that one.
    replaced: Option<VolumeId>,
    remaining: Vec<String>,
    /// `None` if nothing is lost, or if an earlier command has begun to delete the old volume.
    lost: Option<Lost>,
}

/// The clone with the log that the source lacks.
#[derive(Serialize, Debug)]
struct Lost {
    volume: VolumeId,
    name: Option<VolumeName>,
    fork_lsn: String,
    bytes: u64,
    /// `None` if that log could not be read.
    commits: Option<LostCommits>,
}

/// The log of a fenced volume.
#[derive(Clone, Copy)]
struct Fenced {
    end: Lsn,
    /// The end of what it has in common with the source's.
    fork: Lsn,
}

/// `volume` is the text of `--volume`, which names two volumes while one replaces the other.
pub async fn run(invocation: &Invocation<'_>, command: &Rejoin, volume: Option<&str>) -> Result<bool> {
    let (old, source) = choose::volumes(invocation, command, volume).await?;
    let config = own_config(invocation, &old)?;
    let old = locate_volume(&config).await?;
    check_nodes(&old.reports)?;
    let replacement = Replacement {
        invocation,
        command,
        old: &old,
        config: &config,
        source: &source,
    };
    let outcome = async {
        if let Some(rejoined) = replacement.finish_deletion().await? {
            return Ok(rejoined);
        }
        let lineage = primary_lineage(&source).await?;
        check_lineage(&old, &lineage, command.undo_promotion)?;
        let fenced = fence(&config, &source, &lineage).await?;
        if fenced.end > fenced.fork {
            let replaced = replacement.run(fenced).await;
            return replaced
                .context("the volume is fenced, but does not follow its source yet; repeat the command");
        }
        Ok(Rejoined {
            volume: old.volume,
            name: old.name().cloned(),
            source: source.located.volume,
            replaced: None,
            remaining: Vec::new(),
            lost: None,
        })
    };
    let rejoined = outcome.await?;
    if let Some(replaced) = rejoined.replaced {
        super::leave_source(invocation, &source.source(), replaced).await;
    }
    match invocation.json {
        true => print_json(&rejoined)?,
        false => print_text(&describe(&rejoined))?,
    }
    Ok(rejoined.remaining.is_empty())
}

/// Returns the lineage of a source whose role as the primary is settled.
async fn primary_lineage(source: &Followed) -> Result<Lineage> {
    let is_primary = Switchover::is_primary(&source.config, &owner("rejoin"))
        .await
        .context("--source")?;
    let observed = observe_volume(&source.config).await.context("--source")?;
    ensure!(
        is_primary && observed.membership.source().is_none(),
        "the source {} is not a primary, but a follower: give the primary's nodes with --source",
        label(&source.located)
    );
    Ok(observed.membership.lineage(observed.volume))
}

fn check_lineage(old: &LocatedVolume, source: &Lineage, may_undo: bool) -> Result<()> {
    let own = old.membership.lineage(old.volume);
    ensure!(
        own.common_end(source).is_valid(),
        "{} and the source have no log in common: use quorumctl follower create",
        label(old)
    );
    let is_later = own != *source && own.history().entries().starts_with(source.history().entries());
    ensure!(
        may_undo || !is_later,
        "{} has the log of a later promotion than the source, so --nodes and --source may be swapped. Nothing was changed. To give that promotion up, add --undo-promotion",
        label(old)
    );
    Ok(())
}

/// Makes the volume a follower of `source`, so that no server writes to it again.
async fn fence(config: &ClientConfig, source: &Followed, lineage: &Lineage) -> Result<Fenced> {
    let mut held = HeldVolume::take(config, &owner("rejoin"), Taker::Tool, true).await?;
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

fn describe(rejoined: &Rejoined) -> String {
    let name = |name: &Option<VolumeName>, volume: VolumeId| match name {
        Some(name) => format!("{name} ({volume})"),
        None => volume.to_string(),
    };
    let mut lines = vec![format!(
        "{} follows volume {}.",
        name(&rejoined.name, rejoined.volume),
        rejoined.source
    )];
    if let Some(lost) = &rejoined.lost {
        let commits = lost.commits.as_ref().map(|commits| format!(", with {commits}"));
        lines.push(format!(
            "The source lacks {} of log after {}{}.",
            bytes(lost.bytes),
            lost.fork_lsn,
            commits.unwrap_or_default()
        ));
        lines.push(format!(
            "The clone {} has all of it. Delete that when you have what you need.",
            name(&lost.name, lost.volume)
        ));
    }
    lines.push(match rejoined.replaced {
        Some(old) => format!("It replaces volume {old}. For a managed database, run quorumctl database adopt again.\nOtherwise stop that volume's servers, and create them again with quorumctl replica create."),
        None => "The source has all of its log, so its servers go on as replicas.".to_owned(),
    });
    if !rejoined.remaining.is_empty() {
        lines.push(format!(
            "These nodes may still keep the old volume; repeat the command when they are back:\n  {}",
            rejoined.remaining.join("\n  ")
        ));
    }
    lines.join("\n") + "\n"
}
