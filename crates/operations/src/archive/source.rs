//! Finds an archive, and a volume in it.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use archive::{Archive, Location, VolumeArchive};
use client::{ListedVolume, LocatedVolume, VolumeList, archive_now, locate_volume};
use quorum::values::ValueName;
use serde::Deserialize;
use types::{ArchiveReport, Lsn, VolumeId, VolumeName};

use super::health::{self, archive_health, volume_end};
use crate::Context;

/// How often to ask the nodes while waiting.
const POLL: Duration = Duration::from_millis(500);
const FLUSH_POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Default, Debug)]
pub struct Source {
    /// Without it, the volume's nodes are asked.
    pub from: Option<Location>,
    pub archive_credentials: Option<PathBuf>,
    pub archive_key: Option<PathBuf>,
}

impl Source {
    pub fn archive(&self, location: &Location) -> Result<Archive> {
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
    pub async fn resolve_unambiguously(&self, context: Context<'_>, text: &str) -> Result<VolumeId> {
        let archived = self.resolve_volume(text).await?;
        match context.resolve_volume(text).await {
            Ok(current) if current != archived => {
                bail!("{text} is volume {archived} in the archive, but {current} on the nodes; use a UUID")
            }
            _ => Ok(archived),
        }
    }

    /// Returns the store, and the volume if the command line or the nodes determine it.
    pub async fn store(&self, context: Context<'_>) -> Result<(Archive, Option<VolumeId>)> {
        if let Some(location) = &self.from {
            return Ok((self.archive(location)?, context.volume));
        }
        let (located, report) = ask_nodes(context).await?;
        let location = report
            .url
            .parse()
            .map_err(|error| anyhow!("invalid archive {}: {error}", report.url))?;
        Ok((self.archive(&location)?, Some(located.volume)))
    }

    pub async fn open(&self, context: Context<'_>) -> Result<VolumeArchive> {
        let (archive, volume) = self.store(context).await?;
        let volume = match volume {
            Some(volume) => volume,
            None => only_volume(&archive, None).await?,
        };
        Ok(archive.open(volume).await?)
    }
}

/// Finds an archived volume on the nodes.
pub async fn locate(context: Context<'_>, volume: VolumeId) -> Result<LocatedVolume> {
    Ok(locate_volume(&context.with_volume(volume).config()?).await?)
}

/// Returns the volume, and its members' report on the archive.
pub async fn ask_nodes(context: Context<'_>) -> Result<(LocatedVolume, ArchiveReport)> {
    let located = locate_volume(&context.config()?)
        .await
        .context("without --from, the volume's nodes must answer")?;
    ensure!(
        !archive_health(&located).is_exempt,
        "the volume was created without an archive"
    );
    let report =
        health::report(&located).context("the volume is not archived: start its nodes with --archive")?;
    Ok((located, report))
}

/// With `wait`, returns only when every commit before the call can be restored.
pub async fn report_of_nodes(
    context: Context<'_>,
    wait: Option<Duration>,
) -> Result<(LocatedVolume, ArchiveReport)> {
    let (began, mut wanted) = (Instant::now(), Lsn::MAX);
    loop {
        let (located, report) = ask_nodes(context).await?;
        wanted = volume_end(&located).map_or(wanted, |end| end.min(wanted));
        let is_reached = report.summary.archived_lsn >= wanted && report.summary.snapshot_lsn.is_some();
        match wait.filter(|_| !is_reached) {
            None => return Ok((located, report)),
            Some(wait) if began.elapsed() < wait => tokio::time::sleep(POLL).await,
            Some(_) => bail!(
                "a restore cannot reach the end of the volume yet: {}",
                archive_health(&located)
                    .problem
                    .as_deref()
                    .unwrap_or("the nodes report no problem")
            ),
        }
    }
}

/// Makes the nodes archive all that the volume has now, and waits for that. It gives up as soon as they report a failure.
pub async fn flush(context: Context<'_>, timeout: Duration) -> Result<()> {
    let (began, config, mut wanted) = (Instant::now(), context.config()?, Lsn::MAX);
    loop {
        let has_values = archive_now(&config).await?;
        let (located, report) = ask_nodes(context).await?;
        wanted = volume_end(&located).map_or(wanted, |end| end.min(wanted));
        if has_values && report.summary.archived_lsn >= wanted && report.summary.snapshot_lsn.is_some() {
            return Ok(());
        }
        if let Some(problem) = report.problem {
            bail!("the archive is behind: {problem}");
        }
        ensure!(
            began.elapsed() < timeout,
            "the archive is behind: {}",
            archive_health(&located)
                .problem
                .unwrap_or_else(|| "the upload has not ended".to_owned())
        );
        tokio::time::sleep(FLUSH_POLL).await;
    }
}

/// The parts of a supervisor's record that name its volume.
#[derive(Deserialize)]
struct Record {
    volume: VolumeId,
    name: VolumeName,
    #[serde(default)]
    lifecycle: serde_json::Value,
}

/// Returns the last record that an archived volume has had as a database, if it can be read.
async fn last_record(archive: &Archive, volume: VolumeId) -> Result<Option<Record>> {
    match async { archive.open(volume).await?.value(ValueName::Database).await }.await {
        Ok(saved) => Ok(serde_json::from_slice(&saved.content)
            .ok()
            .filter(|record: &Record| record.volume == volume)),
        Err(error) if error.is_temporary() => Err(error.into()),
        Err(_) => Ok(None),
    }
}

/// A name is that of a volume when its archive was begun, or the last one of its database. A former state has only the latter,
/// because the database has gone on in another volume.
async fn only_volume(archive: &Archive, name: Option<&VolumeName>) -> Result<VolumeId> {
    let mut all = VolumeList(Vec::new());
    for identity in archive.volumes().await? {
        let mut listed = ListedVolume {
            volume: identity.volume,
            name: identity.name,
            system_identifier: Some(identity.facts.system_identifier),
        };
        if name.is_some()
            && let Some(record) = last_record(archive, listed.volume).await?
            && (listed.name.as_ref() != name || !record.lifecycle["former_state"].is_null())
        {
            listed.name = Some(record.name);
        }
        all.0.push(listed);
    }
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
