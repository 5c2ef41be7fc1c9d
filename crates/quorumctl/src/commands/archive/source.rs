//! The flags that name an archive, and the choice of a volume in it.

use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail, ensure};
use archive::{Archive, Location, VolumeArchive};
use clap::Args;
use client::{ListedVolume, LocatedVolume, VolumeList, locate_volume};
use types::{ArchiveReport, VolumeId, VolumeName};

use super::health;
use crate::invocation::Invocation;

#[derive(Args, Clone, Debug)]
pub struct Source {
    /// The archive: a folder, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH [default: ask the volume's nodes]
    #[arg(long, value_name = "URL")]
    from: Option<Location>,
    /// A file with the store's settings, as lines such as AWS_ACCESS_KEY_ID=… [default: the environment]
    #[arg(long, env = "PG_QUORUM_ARCHIVE_CREDENTIALS", value_name = "FILE")]
    archive_credentials: Option<PathBuf>,
    /// The file with the key of an encrypted archive
    #[arg(long, env = "PG_QUORUM_ARCHIVE_KEY", value_name = "FILE")]
    archive_key: Option<PathBuf>,
}

impl Source {
    /// Whether the command line names an archive.
    pub fn is_named(&self) -> bool {
        self.from.is_some()
    }

    fn archive(&self, location: &Location) -> Result<Archive> {
        Ok(Archive::at(
            location,
            self.archive_credentials.as_deref(),
            self.archive_key.as_deref(),
        )?)
    }

    /// Returns the archived volume with this UUID or name.
    pub async fn resolve_volume(&self, text: &str) -> Result<VolumeId> {
        match text.parse() {
            Ok(uuid) => Ok(VolumeId(uuid)),
            Err(_) => {
                only_volume(
                    &self.archive(self.from.as_ref().context("--from is missing")?)?,
                    Some(&text.parse()?),
                )
                .await
            }
        }
    }

    /// Like [`Source::resolve_volume`], but refuses a name that the nodes have given to another volume since.
    pub async fn resolve_unambiguously(&self, invocation: &Invocation<'_>, text: &str) -> Result<VolumeId> {
        let archived = self.resolve_volume(text).await?;
        match invocation.resolve_volume(text).await {
            Ok(current) if current != archived => {
                bail!("{text} is volume {archived} in the archive, but {current} on the nodes; use a UUID")
            }
            _ => Ok(archived),
        }
    }

    /// Returns the store, and the volume if the command line or the nodes determine it.
    pub(super) async fn store(&self, invocation: &Invocation<'_>) -> Result<(Archive, Option<VolumeId>)> {
        if let Some(location) = &self.from {
            return Ok((self.archive(location)?, invocation.volume));
        }
        let (located, report) = ask_nodes(invocation).await?;
        let location = report
            .url
            .parse()
            .map_err(|error| anyhow!("invalid archive {}: {error}", report.url))?;
        Ok((self.archive(&location)?, Some(located.volume)))
    }

    pub async fn open(&self, invocation: &Invocation<'_>) -> Result<VolumeArchive> {
        let (archive, volume) = self.store(invocation).await?;
        let volume = match volume {
            Some(volume) => volume,
            None => only_volume(&archive, None).await?,
        };
        Ok(archive.open(volume).await?)
    }
}

/// Finds an archived volume on the nodes.
pub async fn locate(invocation: &Invocation<'_>, volume: VolumeId) -> Result<LocatedVolume> {
    let config = Invocation {
        volume: Some(volume),
        ..invocation.clone()
    }
    .config()?;
    Ok(locate_volume(&config).await?)
}

/// Returns the volume, and its members' report on the archive.
pub async fn ask_nodes(invocation: &Invocation<'_>) -> Result<(LocatedVolume, ArchiveReport)> {
    let located = locate_volume(&invocation.config()?)
        .await
        .context("without --from, the volume's nodes must answer")?;
    ensure!(
        !health::archive_health(&located).is_exempt,
        "the volume was created without an archive"
    );
    let report =
        health::report(&located).context("the volume is not archived: start its nodes with --archive")?;
    Ok((located, report))
}

async fn only_volume(archive: &Archive, name: Option<&VolumeName>) -> Result<VolumeId> {
    let listed = archive.volumes().await?.into_iter().map(|identity| ListedVolume {
        volume: identity.volume,
        name: identity.name,
        system_identifier: Some(identity.facts.system_identifier),
    });
    let all = VolumeList(listed.collect());
    let meant = name.map_or_else(|| all.clone(), |name| all.named(name));
    match meant.0.as_slice() {
        [only] => Ok(only.volume),
        [] if all.0.is_empty() => bail!("the archive {} has no volume", archive.url),
        [] => bail!("no volume has this name; the archive has {all}"),
        _ => bail!(
            "choose a UUID for --volume; the archive has {meant}. `quorumctl archive list` shows their dates"
        ),
    }
}
