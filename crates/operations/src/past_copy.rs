//! Makes a volume with another one's content at an earlier time: a clone if the nodes reach back, else a restore.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use archive::{Target, Timestamp};
use client::{ArchiveWatch, locate_volume};
use types::VolumeName;

use crate::archive::restore::{self, Restoring};
use crate::archive::source::{Source, report_of_nodes};
use crate::{Context, FailureKind, clone};

/// How long to wait for the first snapshot of a young volume.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(2);

pub struct PastCopy {
    pub time: Timestamp,
    pub name: VolumeName,
    /// The token of the new volume.
    pub token: Option<PathBuf>,
    /// Its UUID, on nodes without tokens.
    pub new_volume: Option<uuid::Uuid>,
    pub archive: Source,
}

impl PastCopy {
    /// Copies the volume of `context`.
    pub async fn make(&self, context: Context<'_>) -> Result<()> {
        let request = clone::Request {
            name: Some(self.name.clone()),
            time: Some(self.time),
            clone_token: self.token.clone(),
            new_volume: self.new_volume,
            ..clone::Request::default()
        };
        match clone::run(context, &request).await {
            Err(error) if FailureKind::of(&error) == FailureKind::NotKept => {}
            cloned => return cloned.map(drop),
        }
        let cannot = format!("cannot go back to {}", self.time);
        let located = locate_volume(&context.config()?).await?;
        let Some(report) = ArchiveWatch::combine(located.members().map(|(_, status)| status)) else {
            return Err(NoArchive).context(cannot);
        };
        if report.summary.snapshot_lsn.is_none() {
            // If the wait fails, the restore has the better message.
            drop(report_of_nodes(context, Some(SNAPSHOT_TIMEOUT)).await);
        }
        self.restore(context)
            .await
            .map_err(|error| match FailureKind::of(&error) {
                FailureKind::NotKept => error.context(cannot),
                FailureKind::Conflict | FailureKind::Unavailable => error,
            })
    }

    async fn restore(&self, context: Context<'_>) -> Result<()> {
        let restoring = Restoring {
            context,
            request: &restore::Request {
                target: Target::Time(self.time),
                new_token: self.token.clone(),
                shares: None,
                without_archive: false,
                is_temporary: false,
            },
            archive: self.archive.open(context).await?,
            name: Some(self.name.clone()),
            new_volume: self.new_volume,
            drill: None,
            follows: None,
        };
        let journal = restoring.journal()?;
        restoring.run(&journal).await?;
        journal.remove()
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the storage nodes do not keep that moment, and the database has no archive. To reach further from now on, start the nodes with --archive or a higher --database-backtrack-seconds"
)]
pub(crate) struct NoArchive;
