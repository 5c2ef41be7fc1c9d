//! Finds the volume that is to rejoin, and its source. Only volumes with the same system identifier can have the same log.

use anyhow::{Context, Result, bail};
use client::LocatedVolume;
use operations::followed::Followed;
use types::{VolumeId, VolumeName};

use super::Rejoin;
use crate::commands::follower::{Volumes, label};
use crate::invocation::Invocation;
use operations::follower::rejoin::{Request, successor_of};
use operations::follower::system_identifier;

/// Returns the volume of `--nodes`, and the source. While a volume's successor exists beside it, the former is meant.
pub async fn volumes(
    invocation: &Invocation<'_>,
    command: &Rejoin,
    request: &Request,
    volume: Option<&str>,
) -> Result<(LocatedVolume, Followed)> {
    let mut there = Invocation {
        nodes: Some(command.source.as_str().into()),
        ..invocation.clone()
    };
    if let Some(of) = &command.of {
        there.volume = Some(there.context().resolve_volume(of).await.context("--of")?);
    }
    let mut sources = Volumes::default().list(&there).await.context("--source")?;
    let mut own = Volumes::default().list(invocation).await?;
    if let Some(text) = volume {
        retain_named(&mut own, text, request).context("--volume")?;
    }
    let is_related = |one: &LocatedVolume, other: &LocatedVolume| {
        one.volume != other.volume
            && system_identifier(one).is_some()
            && system_identifier(one) == system_identifier(other)
    };
    own.retain(|old| sources.iter().any(|source| is_related(old, source)));
    for old in Vec::from_iter(own.iter().map(|old| old.volume)) {
        let successor = successor_of(old, request)?;
        own.retain(|other| other.volume == old || other.volume != successor);
    }
    let old = match own.as_slice() {
        [only] => only,
        [] => bail!(
            "the source has no log in common with a volume of these nodes: check --nodes and --source, or use quorumctl follower create"
        ),
        several => bail!("choose one with --volume: {}", labels(several)),
    };
    sources.retain(|source| is_related(old, source));
    if sources.iter().any(|source| source.membership.source().is_none()) {
        sources.retain(|source| source.membership.source().is_none());
    }
    let [source] = sources.as_slice() else {
        bail!("choose the source with --of: {}", labels(&sources));
    };
    there.volume = Some(source.volume);
    Ok((old.clone(), Followed::locate(there.context()).await?))
}

/// A UUID also stands for the volume that has replaced it, so that the command can be repeated.
fn retain_named(volumes: &mut Vec<LocatedVolume>, text: &str, request: &Request) -> Result<()> {
    let all = labels(volumes);
    match text.parse().map(VolumeId) {
        Ok(volume) => {
            let meant = [volume, successor_of(volume, request)?];
            volumes.retain(|located| meant.contains(&located.volume));
        }
        Err(_) => {
            let name: VolumeName = text.parse()?;
            volumes.retain(|located| located.name() == Some(&name));
        }
    }
    if volumes.is_empty() {
        bail!("the nodes have no volume {text}; they list: {all}");
    }
    Ok(())
}

fn labels(volumes: &[LocatedVolume]) -> String {
    Vec::from_iter(volumes.iter().map(label)).join(", ")
}
