//! The rules for databases that are followers.

use std::time::Duration;

use api::Problem;
use futures::future::join_all;

use super::Service;
use super::database::Database;
use crate::lifecycle::Lifecycle;
use crate::record::{Record, Stage};

/// How often to check whether the password of a follower's source has been replaced.
const PASSWORD_INTERVAL: Duration = Duration::from_secs(10);
/// How long that check waits for the other region.
const SOURCE_TIMEOUT: Duration = Duration::from_mins(1);

impl Service {
    /// Checks that a database can have a writer in this region.
    pub(super) fn require_primary(&self, record: &Record) -> Result<(), Problem> {
        match self.parts.volumes.source(record.volume) {
            Some(source) => Err(Problem::conflict(format!(
                "database {0} follows volume {1}, and has no writer: do this in the primary's region, or use quorumctl database switchover {0}",
                record.name, source.volume
            ))),
            None => Ok(()),
        }
    }

    /// Runs forever. A new password reaches a follower's roles with the log, and its URI through this.
    pub(super) async fn keep_copying_passwords(self) {
        loop {
            tokio::time::sleep(PASSWORD_INTERVAL).await;
            join_all(
                self.all()
                    .iter()
                    .map(|database| self.note_other_regions(database)),
            )
            .await;
            self.resume_rotations();
            let records = self.all().into_iter().map(|database| database.record());
            // The relay reports a source that does not answer.
            join_all(records.map(|record| self.copy_password(record, SOURCE_TIMEOUT))).await;
        }
    }

    /// Keeps `rebuild --all` from making a second primary. After a failure, the next round tries again.
    async fn note_other_regions(&self, database: &Database) {
        let (volumes, record) = (&self.parts.volumes, database.record());
        let regions = volumes.regions(record.volume);
        let has_others = regions.source.is_some() || !regions.followers.is_empty();
        if has_others != volumes.lifecycle(record.volume).has_other_regions
            && matches!(record.stage, Stage::Ready | Stage::Stopped)
            && volumes.layout(record.volume).is_some()
            && let Some(_turn) = self.try_turn(&record.name)
        {
            drop(
                self.update_all(database, |_, lifecycle| lifecycle.has_other_regions = has_others)
                    .await,
            );
        }
    }

    /// Takes over later passwords and secrets from the source, or from the former primary, which may have set one just before a switchover.
    pub(super) async fn copy_password(&self, own: Record, timeout: Duration) -> Result<(), Problem> {
        let volumes = &self.parts.volumes;
        let source = match volumes.source(own.volume) {
            None => volumes.predecessor(own.volume).await,
            source => source,
        };
        if let Some(source) = source
            && let Ok(found) = tokio::time::timeout(timeout, volumes.source_entry(&source)).await
            && let Some((theirs, Lifecycle { generations, .. })) = found?
            && let present = self.parts.generations(own.volume)
            && (theirs.password_generation > own.password_generation
                || present.merged(generations) != present)
        {
            let copy = move |record: &mut Record, lifecycle: &mut Lifecycle| {
                if record.volume != own.volume {
                    return;
                }
                lifecycle.generations = lifecycle.generations.merged(generations);
                if record.password_generation < theirs.password_generation {
                    record.password_generation = theirs.password_generation;
                    record.password_volume = Some(theirs.password_volume());
                }
            };
            self.in_turn(&own.name, |service, name| async move {
                service.update_all(&*service.find(&name).await?, copy).await
            })
            .await?;
        }
        Ok(())
    }
}
