//! The task that uploads snapshots, and then deletes what the retention no longer needs.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use archive::{ArchiveError, LocalSnapshot, SnapshotName, Timestamp, Uploaded, VolumeArchive};
use tokio::task::block_in_place;
use types::Lsn;
use uuid::Uuid;

use super::relatives::{file_identity, upload_lock};
use super::{INTERVAL, Member};
use crate::derived::remove_directory;
use crate::log::DiskPressure;

/// How long a member has the turn before it uploads a snapshot that can wait. Its first one may consist of all its files.
const TURN_PATIENCE: Duration = Duration::from_mins(10);
/// With a larger store, it waits as long as all files would take at this rate.
const ASSUMED_BYTES_PER_SECOND: u64 = 50 << 20;
/// How often to list an archive that grows. That shows verifications, and objects that have been lost.
const LISTING_INTERVAL: Duration = Duration::from_hours(1);
/// The least log that is a reason for a snapshot before its time.
const MIN_LOG_BYTES: u64 = 256 << 20;
/// The log that is such a reason, however large the store is.
const MAX_LOG_BYTES: u64 = 16 << 30;
/// The longest pause after a failure. Each attempt lists the archive.
const MAX_RETRY_PAUSE: Duration = Duration::from_mins(1);
/// How long to keep a snapshot whose upload fails. It keeps blocks on the disk.
const FAILURE_PATIENCE: Duration = Duration::from_mins(10);

/// The hard links of a snapshot, which are removed when it is dropped.
struct Links(PathBuf);

impl Drop for Links {
    fn drop(&mut self) {
        remove_directory(&self.0);
    }
}

impl Member {
    /// Runs until the task is aborted.
    pub(in crate::node) async fn upload_snapshots(self) {
        block_in_place(|| drop(self.links()));
        self.archiver.state.lock().is_uploading_snapshot = false;
        let (mut pause, mut listed_at, mut archived) = (INTERVAL, Instant::now(), self.archived_lsn());
        loop {
            match pause == INTERVAL {
                true => self.tick().await,
                false => tokio::time::sleep(pause).await,
            }
            let has_grown = std::mem::replace(&mut archived, self.archived_lsn()) < archived;
            let has_turn = self.archiver.state.lock().turn_since.is_some();
            let is_listing_due = has_turn && has_grown && listed_at.elapsed() >= LISTING_INTERVAL;
            if !is_listing_due && !self.is_snapshot_due() {
                pause = INTERVAL;
                continue;
            }
            self.archiver.state.lock().is_uploading_snapshot = true;
            let outcome = self.archive_snapshot().await;
            listed_at = Instant::now();
            self.archiver.state.lock().is_uploading_snapshot = false;
            self.note(|state| &mut state.snapshot_failure, &outcome);
            pause = (pause * 2).min(MAX_RETRY_PAUSE);
        }
    }

    fn links(&self) -> Links {
        Links(self.archiver.dir.join("uploading"))
    }

    fn is_snapshot_due(&self) -> bool {
        if self.has_shares() {
            return self.is_share_due();
        }
        let (period, applied) = (self.archiver.settings.snapshot_period, self.derived.applied_lsn());
        let state = self.archiver.state.lock();
        let Some(turn_since) = state
            .turn_since
            .filter(|_| state.revision > 0 && state.wal_failure.is_none())
        else {
            return false;
        };
        let (summary, age) = (state.summary, state.snapshot_age(state.summary.snapshot_at_us));
        drop(state);
        let Some(last) = summary.snapshot_lsn else {
            // The WAL task decides whether to leave a gap.
            return !summary.archived_lsn.is_valid() || summary.archived_lsn >= self.segment.log().begin();
        };
        let is_first = || {
            self.segment
                .membership()
                .is_some_and(|membership| super::turn::order(&membership).first() == Some(&self.segment.id()))
        };
        // After a backlog, the WAL comes first.
        if applied <= last
            || summary.archived_lsn < applied
            || !(is_first() || self.has_waited_for_last_uploader(turn_since))
        {
            return false;
        }
        age >= period || self.has_long_log_since(last)
    }

    pub(super) fn has_waited_for_last_uploader(&self, turn_since: Instant) -> bool {
        let upload = Duration::from_secs(self.store_bytes() / ASSUMED_BYTES_PER_SECOND);
        turn_since.elapsed()
            >= TURN_PATIENCE
                .max(upload)
                .min(self.archiver.settings.snapshot_period)
    }

    /// Whether a restore would replay more log than a new snapshot has bytes, or very much.
    pub(super) fn has_long_log_since(&self, snapshot: Lsn) -> bool {
        let log_bytes = self.derived.applied_lsn().bytes_since(snapshot);
        log_bytes >= MIN_LOG_BYTES && log_bytes >= self.store_bytes().min(MAX_LOG_BYTES)
    }

    fn store_bytes(&self) -> u64 {
        block_in_place(|| self.derived.stats()).store_bytes
    }

    /// Lists the archive, and uploads a snapshot if one is due after that.
    async fn archive_snapshot(&self) -> Result<(), ArchiveError> {
        let archive = self.refresh().await?;
        let lock = upload_lock(archive.identity.base);
        let turn = match archive.may_borrow() && self.summary().snapshot_lsn.is_none() {
            true => Some(lock.lock().await),
            false => lock.try_lock().ok(),
        };
        if !self.is_snapshot_due() {
            return Ok(());
        }
        let links = self.links();
        let uploaded = tokio::select! {
            uploaded = self.upload(&archive, &links) => uploaded,
            () = self.disk_is_full() => Err(io::Error::other("the disk is too full to keep a snapshot for its upload").into()),
        };
        block_in_place(|| drop((links, turn)));
        let is_complete = uploaded? == Uploaded::Complete;
        let expired = if is_complete {
            self.archiver.state.lock().shares.due = None;
            self.expire(&archive).await
        } else {
            Ok(())
        };
        self.refresh().await?;
        expired
    }

    /// Tries a second time after a failed request, because the next chance comes with the next snapshot.
    async fn expire(&self, archive: &VolumeArchive) -> Result<(), ArchiveError> {
        let (retention, now) = (self.archiver.settings.retention, Timestamp::now());
        match archive.expire(retention, now).await {
            Err(ArchiveError::Request(_)) => archive.expire(retention, now).await,
            outcome => outcome,
        }
    }

    async fn disk_is_full(&self) {
        while self.segment.log().disk_pressure() != DiskPressure::Full {
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn upload(&self, archive: &VolumeArchive, links: &Links) -> Result<Uploaded, ArchiveError> {
        let (snapshot, listing) = block_in_place(|| self.derived.listed_snapshot(&links.0, Uuid::new_v4()))
            .map_err(io::Error::other)?;
        let name = SnapshotName {
            applied: snapshot.applied,
            log_from: snapshot.log_from,
            share: snapshot.base.share,
            id: listing.id,
        };
        // A round may have ended since the snapshot was found due.
        if self.has_shares() && !self.has_wal_for(name.applied) {
            return Ok(Uploaded::Obsolete);
        }
        let paths = listing.files.into_iter().map(|file| file.path).collect();
        let mut local =
            block_in_place(|| LocalSnapshot::new(&links.0, paths, self.segment.id(), name, listing.format))?;
        block_in_place(|| local.identify(|path| file_identity(self.segment.id(), path)))?;
        let (made, mut pause, mut failing_since) = (Timestamp::now(), INTERVAL, Instant::now());
        loop {
            let before = local.sent_pieces();
            let error = match archive.upload_snapshot(&mut local, self, made).await {
                Ok(outcome) => {
                    tracing::info!(node = %self.segment.settings().node, volume = %archive.identity.volume, ?outcome, "archived the snapshot {name}");
                    return Ok(outcome);
                }
                Err(error) => error,
            };
            if local.sent_pieces() > before {
                (pause, failing_since) = (INTERVAL, Instant::now());
            }
            if failing_since.elapsed() >= FAILURE_PATIENCE {
                return Err(error);
            }
            self.note(|state| &mut state.snapshot_failure, &Err(error));
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(MAX_RETRY_PAUSE);
        }
    }
}
