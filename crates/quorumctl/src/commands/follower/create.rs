//! `quorumctl follower create`: restores the source's archive as a follower. It does not change the source.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use archive::{ArchiveError, Target};
use clap::Args;
use client::{LocatedVolume, probe};
use operations::archive::restore::Request;
use operations::followed::{Followed, check_nodes};
use serde::Serialize;
use types::{ShareCount, VolumeId, VolumeName};

use super::{Volumes, label, own_config};
use crate::commands::archive::Source;
use crate::commands::archive::interrupt::interruptible;
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};
use operations::follower::seed::RestoredSeed;

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  quorumctl --nodes WEST follower create --of shop --source EAST\n\n\
                        The nodes read the source's archive, so their --archive or --restore-from must name it."
)]
pub struct Create {
    /// The addresses of the source's storage nodes
    #[arg(long, value_name = "NODES")]
    source: String,
    /// The name or UUID of the volume to follow [default: the only one on those nodes]
    #[arg(long, value_name = "VOLUME")]
    of: Option<String>,
    /// A name for the follower [default: that of its source]
    #[arg(long)]
    name: Option<VolumeName>,
    #[command(flatten)]
    archive: Source,
    /// A token for a new volume, which becomes the follower [default: issue one, if the authority's token.key is beside the
    /// file of --token]
    #[arg(long, value_name = "FILE")]
    new_token: Option<PathBuf>,
    /// Divide the pages into 1, 2, 4, 8 or 16 shares [default: as many as the source has]
    #[arg(long, value_name = "N")]
    shares: Option<ShareCount>,
    /// Accept shares on nodes that keep no archive, though three failed nodes can then lose a share
    #[arg(long)]
    without_archive: bool,
}

#[derive(Serialize)]
struct Created {
    volume: VolumeId,
    name: Option<VolumeName>,
    source: VolumeId,
    /// The end of the follower's log.
    lsn: String,
    shares: ShareCount,
    token: Option<PathBuf>,
}

pub async fn run(invocation: &Invocation<'_>, command: &Create) -> Result<bool> {
    ensure!(
        invocation.volume.is_none(),
        "leave out --volume: --of names the source, and --name the follower"
    );
    let mut there = Invocation {
        nodes: Some(command.source.as_str().into()),
        ..invocation.clone()
    };
    if let Some(of) = &command.of {
        there.volume = Some(there.context().resolve_volume(of).await.context("--of")?);
    }
    let source = Followed::locate(there.context()).await?;
    there.volume = Some(source.located.volume);
    let name = command.name.clone().or_else(|| source.located.name().cloned());
    let seed = RestoredSeed::open(invocation.context(), &source, name.clone(), None)?;
    if !seed.is_begun()
        && let Some(created) = find_created(invocation, source.located.volume, name.as_ref()).await?
    {
        return print(invocation, &created);
    }
    check_nodes(&probe(&invocation.config()?).await?)?;
    let archive = command.archive.get().open(there.context()).await;
    let archive = archive.context("a follower begins as a restore of its source's archive")?;
    let inherited = Some(source.located.membership.share_count).filter(|count| !count.is_one());
    let request = Request {
        target: Target::End,
        new_token: command.new_token.clone(),
        shares: command.shares.or(inherited),
        without_archive: command.without_archive,
        is_temporary: false,
    };
    let restored = interruptible(seed.restore(archive, &request, None)).await;
    let restored = restored.map_err(|error| explain(seed.journal.with_next_steps(error)))?;
    let created = Created {
        volume: restored.volume,
        name,
        source: source.located.volume,
        lsn: restored.lsn.to_string(),
        shares: restored.shares,
        token: restored.token,
    };
    print(invocation, &created)
}

/// Returns the follower that the same command has created before. Refuses a name that another volume has.
async fn find_created(
    invocation: &Invocation<'_>,
    source: VolumeId,
    name: Option<&VolumeName>,
) -> Result<Option<Created>> {
    let mut named = Volumes::default().list(invocation).await?;
    named.retain(|located| located.name() == name);
    let follows = |located: &&LocatedVolume| {
        located
            .membership
            .source()
            .is_some_and(|own| own.volume == source)
    };
    let Some(found) = named.iter().find(follows) else {
        return match named.first().zip(name) {
            Some((other, name)) => bail!(
                "volume {} is named {name}, and does not follow this source: check that --nodes and --source are not swapped, or choose another --name",
                other.volume
            ),
            None => Ok(None),
        };
    };
    ensure!(
        found.has_write_quorum(),
        "fewer than four segments of the follower {} answer: start its nodes, or delete it if its creation has failed",
        found.volume
    );
    eprintln!("quorumctl: {} already follows this source", label(found));
    let vdl = found.members().map(|(_, status)| status.vdl).max();
    let token = own_config(invocation, found)?.transport.token;
    Ok(Some(Created {
        volume: found.volume,
        name: name.cloned(),
        source,
        lsn: vdl.unwrap_or_default().to_string(),
        shares: found.membership.share_count,
        token: token.map(|token| token.path().to_owned()),
    }))
}

fn explain(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        Some(ArchiveError::NoSnapshot | ArchiveError::NoSnapshotOf(_) | ArchiveError::Gap(_)) => {
            error.context("the source's archive cannot be restored yet; `quorumctl archive status --wait 1h` on its nodes waits for that")
        }
        _ => error,
    }
}

fn print(invocation: &Invocation<'_>, created: &Created) -> Result<bool> {
    if invocation.json {
        return print_json(created).map(|()| true);
    }
    if let Some(token) = &created.token {
        eprintln!("the follower's token is {}", token.display());
    }
    eprintln!(
        "the follower gets its source's log while a supervisor or `quorumctl follower run` runs for these nodes"
    );
    print_text(&format!("{}\n", created.volume)).map(|()| true)
}
