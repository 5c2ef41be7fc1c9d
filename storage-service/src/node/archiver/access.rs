//! The task in which every member checks that it sees the archive that is reported. Otherwise an uploader could fill a folder
//! that is only on its own disk.

use std::time::{Duration, Instant};

use archive::ArchiveError;

use super::Member;

/// How often to check an archive that grows.
const CHECK_INTERVAL: Duration = Duration::from_mins(10);
/// How soon to check again after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

impl Member {
    /// Runs until the task is aborted.
    pub(in crate::node) async fn check_access(self) {
        let (mut seen, mut next_check) = (self.summary(), Instant::now());
        loop {
            self.tick().await;
            let before = std::mem::replace(&mut seen, self.summary());
            let has_failed = {
                let state = self.archiver.state.lock();
                state.access_failure.is_some() || state.wal_failure.is_some()
            };
            let has_grown = before.archived_lsn < seen.archived_lsn;
            let is_due = has_failed
                || before.archive_id != seen.archive_id
                || (has_grown && Instant::now() >= next_check);
            if !is_due || self.identity().is_err() {
                continue;
            }
            self.note(|state| &mut state.access_failure, &self.find_archive().await);
            next_check = Instant::now() + CHECK_INTERVAL;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn find_archive(&self) -> Result<(), ArchiveError> {
        match self.archiver.settings.archive.claimed(&self.identity()?).await? {
            Some(archive) if archive.may_be(&self.summary()) => Ok(()),
            _ => self.refresh().await.map(drop),
        }
    }
}
