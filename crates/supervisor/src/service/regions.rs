//! The rules for databases that are followers.

use std::time::Duration;

use api::Problem;
use futures::future::join_all;

use super::Service;
use crate::record::Record;

/// How often to check whether the password of a follower's source has been replaced.
const PASSWORD_INTERVAL: Duration = Duration::from_secs(10);

impl Service {
    /// Checks that a database can have a writer in this region.
    pub(super) fn require_primary(&self, record: &Record) -> Result<(), Problem> {
        match self.parts.volumes.source(record.volume) {
            Some(source) => Err(Problem::conflict(format!(
                "database {} follows volume {}, and has no writer: do this in the primary's region, or use quorumctl follower switchover",
                record.name, source.volume
            ))),
            None => Ok(()),
        }
    }

    /// Runs forever. A new password reaches a follower's roles with the log, and its URI through this.
    pub(super) async fn keep_copying_passwords(self) {
        loop {
            tokio::time::sleep(PASSWORD_INTERVAL).await;
            let records = self.all().into_iter().map(|database| database.record());
            // The relay reports a source that does not answer.
            join_all(records.map(|record| self.copy_password(record))).await;
        }
    }

    async fn copy_password(&self, own: Record) -> Result<(), Problem> {
        let volumes = &self.parts.volumes;
        if let Some(source) = volumes.source(own.volume)
            && let Some(theirs) = volumes.source_record(&source).await?
            && theirs.password_generation > own.password_generation
        {
            let copy = move |record: &mut Record| {
                if record.volume == own.volume && record.password_generation < theirs.password_generation {
                    record.password_generation = theirs.password_generation;
                    record.password_volume = Some(theirs.password_volume());
                }
            };
            self.amend(&own.name, copy).await?;
        }
        Ok(())
    }
}
