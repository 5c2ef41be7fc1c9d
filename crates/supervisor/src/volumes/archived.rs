//! The databases that only the archive has. It keeps the last record of each volume.

use std::collections::BTreeSet;
use std::time::Duration;

use api::{DatabaseName, Problem};
use archive::{Archive, ArchiveError, Location, Target};
use client::node_archives;
use futures::{StreamExt, TryStreamExt};
use operations::Context;
use operations::archive::health::{archive_health, volume_end};
use operations::archive::restore::{Request, Restoring};
use operations::archive::source::{Source, ask_nodes, flush};
use parking_lot::Mutex;
use quorum::values::ValueName;
use types::{VolumeId, VolumeName};

use super::{EarlierRecord, Volumes};
use crate::lifecycle::Lifecycle;
use crate::record::{Record, Stage};

/// How long to wait until the archive has the end of a volume. Nodes of 0.2.0 keep to their delay.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a creation waits for the search for lost databases.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
const PARALLEL_READS: usize = 16;

/// A volume that has been a database, and that the nodes do not have.
pub(crate) struct Archived {
    pub record: Record,
    pub lifecycle: Lifecycle,
    pub has_same_secret: bool,
    pub archived_at_ms: u64,
    /// Whether no later volume has had its name, and no operation has replaced it.
    pub is_last_of_name: bool,
    /// Whether it is older than the nodes, and was never deleted.
    pub is_lost: bool,
}

/// The names of the lost databases at the first search. None is added later, because they are all older than the nodes.
#[derive(Default)]
pub(super) struct LostNames(Mutex<Option<BTreeSet<DatabaseName>>>);

async fn read(
    archive: &Archive,
    volume: VolumeId,
    fingerprint: &str,
) -> Result<Option<Archived>, ArchiveError> {
    let saved = match async { archive.open(volume).await?.value(ValueName::Database).await }.await {
        Err(error) if error.is_temporary() || matches!(error, ArchiveError::KeyNeeded(_)) => {
            return Err(error);
        }
        saved => saved.unwrap_or_default(),
    };
    let own = EarlierRecord::parse(&saved.content, fingerprint).filter(|it| it.record.volume == volume);
    let Some(EarlierRecord {
        record,
        lifecycle,
        has_same_secret,
    }) = own
    else {
        return Ok(None);
    };
    let archived_at = archive
        .describe(volume)
        .await?
        .and_then(|listed| listed.archived_at);
    Ok(archived_at.map(|at| Archived {
        record,
        lifecycle,
        has_same_secret,
        archived_at_ms: at.0.unsigned_abs() / 1000,
        is_last_of_name: false,
        is_lost: false,
    }))
}

impl Volumes {
    /// Returns the archive that the nodes name, and the time since which most of them exist.
    async fn nodes_archive(&self) -> Result<Option<(Location, u64)>, Problem> {
        let mut archives = node_archives(&self.config(None)?)
            .await
            .map_err(Problem::unavailable)?;
        archives.sort_by_key(|it| it.node_created_at_ms);
        let median = archives.get(archives.len() / 2);
        let location = |url: &str| url.parse().map_err(Problem::conflict);
        median
            .map(|it| Ok((location(&it.url)?, it.node_created_at_ms)))
            .transpose()
    }

    async fn require_nodes_archive(&self) -> Result<(Source, u64), Problem> {
        let (location, created_at_ms) = self.nodes_archive().await?.ok_or_else(|| {
            Problem::conflict(
                "the storage nodes name no archive: start them with --archive, and upgrade those of 0.2.0",
            )
        })?;
        Ok((
            Source {
                from: Some(location),
                ..self.archive()
            },
            created_at_ms,
        ))
    }

    /// Returns them by name, and the oldest first.
    pub(crate) async fn archived(&self) -> Result<Vec<Archived>, Problem> {
        let ((source, nodes_created_at_ms), survey) =
            (self.require_nodes_archive().await?, self.refresh().await?);
        let (deleted, fingerprint) = (self.catalog().deleted.clone(), self.0.keys.fingerprint());
        let search = async move |context: Context<'_>| {
            let (archive, _) = source.store(context).await.map_err(Problem::conflict)?;
            let all = archive
                .volumes()
                .await?
                .into_iter()
                .map(|identity| identity.volume);
            let gone = futures::stream::iter(all.filter(|it| !survey.lists(*it) || deleted.contains(it)));
            let reads = gone
                .map(|volume| read(&archive, volume, &fingerprint))
                .buffered(PARALLEL_READS);
            let found: Result<Vec<_>, _> = reads.try_collect().await;
            found.map_err(|error| match error.is_temporary() {
                true => error.into(),
                false => Problem::conflict(format!("{error}: check the supervisor's --archive-key")).into(),
            })
        };
        let mut all = Vec::from_iter(self.operate(None, search).await?.into_iter().flatten());
        // Regions may share an archive.
        let elsewhere = self.volumes_elsewhere().await;
        all.retain(|it| it.lifecycle.helper.is_none() && !elsewhere.contains(&it.record.volume));
        all.sort_by(|one, other| {
            (&one.record.name, one.archived_at_ms).cmp(&(&other.record.name, other.archived_at_ms))
        });
        let catalog = self.catalog();
        let lifecycles = all
            .iter()
            .map(|it| &it.lifecycle)
            .chain(catalog.entries().map(|(_, it)| it));
        let replaced = BTreeSet::from_iter(lifecycles.filter_map(|it| Some(it.predecessor?.volume)));
        let mut names = BTreeSet::new();
        for it in all.iter_mut().rev() {
            let is_replaced = it.lifecycle.former_state.is_some() || replaced.contains(&it.record.volume);
            it.is_last_of_name = !is_replaced && names.insert(it.record.name.clone());
            let is_in_use = catalog
                .entries()
                .any(|(record, own)| record.name == it.record.name && !own.is_placeholder);
            it.is_lost = it.is_last_of_name
                && !is_in_use
                && matches!(it.record.stage, Stage::Ready | Stage::Stopped)
                && it.record.created_at_ms < nodes_created_at_ms;
        }
        Ok(all)
    }

    /// Returns the volume of a lost database of these keys.
    pub(crate) async fn find_lost(&self, name: &DatabaseName) -> Result<Option<VolumeId>, Problem> {
        let is_unknown = self
            .0
            .lost_names
            .0
            .lock()
            .as_ref()
            .is_some_and(|names| !names.contains(name));
        let has_archive = |survey: &super::survey::Survey| {
            survey
                .reports
                .iter()
                .any(|it| it.status().is_some_and(|it| it.has_archive == Some(true)))
        };
        if is_unknown || !has_archive(&*self.refresh().await?) {
            return Ok(None);
        }
        let Some((location, _)) = self.nodes_archive().await? else {
            return Ok(None);
        };
        let search = tokio::time::timeout(SEARCH_TIMEOUT, self.archived()).await;
        let mut lost = match search.unwrap_or_else(|_| Err(Problem::unavailable("it takes too long"))) {
            Ok(all) => all,
            Err(problem) => {
                // A supervisor need not have access to the archive, and an outage must not stop nodes that are in use.
                let has_access =
                    matches!(location, Location::Folder(_)) || self.archive().archive_credentials.is_some();
                let message = format!("cannot check the archive for a lost database {name}: {problem}");
                if has_access && problem.kind == api::ProblemKind::Unavailable && self.cached().is_empty() {
                    return Err(Problem::unavailable(message));
                }
                tracing::warn!("{message}");
                Vec::new()
            }
        };
        lost.retain(|it| it.is_lost && it.has_same_secret);
        *self.0.lost_names.0.lock() = Some(lost.iter().map(|it| it.record.name.clone()).collect());
        Ok(lost
            .iter()
            .find(|it| it.record.name == *name)
            .map(|it| it.record.volume))
    }

    pub(crate) async fn require_archive(&self, volume: VolumeId) -> Result<(), Problem> {
        let check =
            async |context: Context<'_>| Ok(ask_nodes(context).await.map(drop).map_err(Problem::conflict)?);
        self.operate(Some(volume), check).await
    }

    /// Gives the archive the last commits, and the record that says that the database is deleted.
    pub(crate) async fn archive_before_deletion(&self, record: &Record) {
        let has_archive = self.last_located(record.volume).is_some_and(|it| {
            let nodes_archive = it
                .reports
                .iter()
                .any(|it| it.status().is_some_and(|it| it.has_archive == Some(true)));
            nodes_archive
                && it.has_write_quorum()
                && !archive_health(&it).is_exempt
                && volume_end(&it).is_some_and(|end| end.is_valid())
        });
        let upload = async |context: Context<'_>| flush(context, FLUSH_TIMEOUT).await;
        if has_archive
            && self.lifecycle(record.volume).helper.is_none()
            && let Err(problem) = self.operate(Some(record.volume), upload).await
        {
            tracing::warn!(database = %record.name, %problem, "the archive may lack the last commits of the deleted database");
        }
    }

    pub(super) async fn make_restored(
        &self,
        volume: VolumeId,
        name: &VolumeName,
        original: VolumeId,
        time: Option<&str>,
        is_drill: bool,
    ) -> Result<(), Problem> {
        let (token, name) = (self.config(Some(volume))?.transport.token, name.clone());
        let source = if is_drill {
            self.archive()
        } else {
            self.require_nodes_archive().await?.0
        };
        let request = Request {
            target: time
                .map(str::parse)
                .transpose()
                .map_err(Problem::invalid)?
                .map_or(Target::End, Target::Time),
            new_token: token.as_ref().map(|token| token.path().to_owned()),
            shares: None,
            without_archive: false,
            is_temporary: is_drill,
        };
        let restore = async move |context: Context<'_>| {
            if is_drill {
                flush(context, FLUSH_TIMEOUT).await?;
            }
            let restoring = Restoring {
                context,
                request: &request,
                archive: source.open(context).await?,
                name: Some(name),
                new_volume: token.is_none().then_some(volume.0),
                drill: None,
                follows: None,
            };
            let journal = restoring.journal()?;
            restoring.run(&journal).await?;
            journal.remove()
        };
        self.operate(Some(original), restore).await
    }
}
