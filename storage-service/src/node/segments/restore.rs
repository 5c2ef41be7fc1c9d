//! Adds a segment from an archive: a snapshot's files as its pages, and the WAL from there on as its log.
//!
//! ```text
//! restoring/<volume>/restore.json   what is being restored, and the name of the new segment
//!                   /files/         the whole files of the snapshot; moved to derived/ before they are opened
//!                   /log/
//! ```
//! The directory becomes the segment by one rename, so its name is used at most once. The segment then begins as that of a
//! clone does. A request only selects among the archives in the node's settings.
//!
//! A snapshot may be wider than the member's share. The store is narrowed before it is opened, so the log adds only that share's pages.
//!
//! A restore that keeps the system identifier is a follower's. Its replicas cannot request a checkpoint, so it also gets the log since the last one.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use archive::{ArchiveError, SnapshotName, VolumeArchive};
use proto::convert::{RestoreRequest, RestoreStep};
use quorum::Refusal;
use quorum::fork::restored_meta;
use quorum::segment::{Assignment, CompleteBase, SegmentMeta};
use quorum::values::ValueName;
use serde::{Deserialize, Serialize};
use tokio::task::block_in_place;
use tonic::Status;
use types::{Lsn, Membership, SegmentId, Share, VolumeId};

use super::restore_log::RestoredLog;
use super::{Entry, Segments};
use crate::derived::{DerivedError, OpenSnapshot, is_known_format};
use crate::node::archiver::DRILL_FILE;
use crate::node::{NoAnswer, VolumeLabel};
use crate::segment::{Segment, ValueFile};

const PROGRESS_FILE: &str = "restore.json";
const FILES: &str = "files";
const DERIVED: &str = "derived";
/// How long to keep a restore that is not continued.
const KEEP_ABANDONED: Duration = Duration::from_hours(24);

#[derive(Serialize, Deserialize)]
struct Progress {
    segment: SegmentId,
    original: VolumeId,
    snapshot: SnapshotName,
    /// Set when all files are there, and the log ends here.
    fetched: Option<Lsn>,
    /// In a follower: where the log begins. Set while all files are there, and have been opened but not changed.
    #[serde(default)]
    log_from: Option<Lsn>,
}

impl Segments {
    /// Carries out a step of a restore, and returns the new segment. It may be canceled and repeated at any point.
    /// `fetched_bytes` follows the progress.
    ///
    /// # Errors
    /// A refusal if the archive is not one of the node's or is damaged, or if there is no room. A failure may pass.
    pub async fn restore(
        &self,
        request: &RestoreRequest,
        snapshot: SnapshotName,
        fetched_bytes: &AtomicU64,
    ) -> Result<SegmentId, NoAnswer> {
        let lock = self.restores.lock().entry(request.volume).or_default().clone();
        let _directory = lock.lock().await;
        let dir = self.dir.restoring(request.volume);
        match &request.step {
            RestoreStep::Fetch => self.fetch(&dir, request, snapshot, fetched_bytes).await,
            RestoreStep::Complete(membership) => block_in_place(|| self.complete(&dir, request, membership)),
            RestoreStep::Discard => {
                block_in_place(|| discard(&dir)).map_err(|error| self.disk_failure(&error))?;
                Ok(SegmentId(uuid::Uuid::nil()))
            }
        }
    }

    async fn fetch(
        &self,
        dir: &Path,
        request: &RestoreRequest,
        snapshot: SnapshotName,
        fetched_bytes: &AtomicU64,
    ) -> Result<SegmentId, NoAnswer> {
        let (failed, disk) = (
            |error| self.archive_failure(&error),
            |error| self.disk_failure(&error),
        );
        self.check_absent(request.volume)?;
        let archive = self.open_archive(request).await?;
        let manifest = archive.manifest(snapshot).await.map_err(failed)?;
        if !is_known_format(&manifest.format) {
            return Err(self.refuse(
                Refusal::Damaged,
                &format!(
                    "needs a newer quorumd: it does not know the snapshot's format {:?}",
                    manifest.format
                ),
            ));
        }
        let needed_bytes = manifest
            .bytes()
            .saturating_add(request.end.bytes_since(snapshot.log_from));
        let mut progress = block_in_place(|| self.begin_restore(dir, request, snapshot, needed_bytes))?;
        let report = |bytes| fetched_bytes.store(bytes, Ordering::Relaxed);
        if progress.log_from.is_none() {
            archive
                .fetch_files(&manifest, &dir.join(FILES), &report)
                .await
                .map_err(failed)?;
            if request.system_identifier == archive.identity.facts.system_identifier {
                progress.log_from = Some(self.log_from_for_replicas(dir, &archive, snapshot).await?);
                block_in_place(|| self.save_progress(dir, &progress)).map_err(disk)?;
            }
        }
        let range = progress.log_from.unwrap_or(snapshot.log_from)..request.end;
        let log = block_in_place(|| RestoredLog::open(self, dir, progress.segment, &archive.identity, range))
            .map_err(disk)?;
        log.fill(&archive, &|lsn| {
            report(manifest.bytes() + lsn.bytes_since(snapshot.log_from))
        })
        .await
        .map_err(failed)?;
        for name in ValueName::ALL {
            match archive.value(name).await {
                Ok(saved) => {
                    block_in_place(|| ValueFile::open(self.disk().clone(), dir, name).inherit(saved))
                        .map_err(disk)?
                }
                // The data must not depend on it. Without rules, a new directory admits only local clients.
                Err(error @ ArchiveError::Damaged { .. }) => {
                    tracing::warn!("restoring without the {}: {error}", name.as_str())
                }
                Err(error) => return Err(failed(error)),
            }
        }
        progress.fetched = Some(request.end);
        block_in_place(|| self.save_progress(dir, &progress)).map_err(disk)?;
        Ok(progress.segment)
    }

    /// Returns where the log of the snapshot's last checkpoint begins, or else the snapshot's own if the archive lacks that.
    async fn log_from_for_replicas(
        &self,
        dir: &Path,
        archive: &VolumeArchive,
        snapshot: SnapshotName,
    ) -> Result<Lsn, NoAnswer> {
        let wanted = block_in_place(|| {
            OpenSnapshot::adopt(&dir.join(FILES), &dir.join(DERIVED), &self.config.derived)?
                .replica_log_from()
        });
        let wanted = wanted.map_err(|error| self.disk_failure(&io::Error::other(error)))?;
        let inventory = archive
            .inventory()
            .await
            .map_err(|error| self.archive_failure(&error))?;
        Ok(match inventory.has_wal(wanted..snapshot.log_from) {
            true => wanted.min(snapshot.log_from),
            false => snapshot.log_from,
        })
    }

    async fn open_archive(&self, request: &RestoreRequest) -> Result<VolumeArchive, NoAnswer> {
        let own = self.config.archive.iter().map(|settings| &settings.archive);
        let mut lack =
            "may not read this archive: name it in the node's --archive or --restore-from".to_owned();
        for archive in own
            .chain(&self.config.restore_from)
            .filter(|archive| archive.url == request.url)
        {
            lack = match archive.open(request.original).await {
                Err(ArchiveError::KeyNeeded(key)) => {
                    format!(
                        "lacks the key {key}: name the archive in the node's --restore-from, and the key in --restore-key"
                    )
                }
                Err(ArchiveError::NotEncrypted) => {
                    "reads an archive that is not encrypted only if its --restore-from names it".to_owned()
                }
                // Without `volume.json`, only the right key finds a manifest.
                Err(error @ (ArchiveError::Missing(_) | ArchiveError::Damaged { .. })) => {
                    format!("cannot open the archive: {error}")
                }
                opened => return opened.map_err(|error| self.archive_failure(&error)),
            };
        }
        Err(self.refuse(Refusal::NotMember, &lack))
    }

    /// Keeps what an earlier call has fetched of the same snapshot, unless it may have been changed.
    fn begin_restore(
        &self,
        dir: &Path,
        request: &RestoreRequest,
        snapshot: SnapshotName,
        needed_bytes: u64,
    ) -> Result<Progress, NoAnswer> {
        let (original, disk) = (request.original, |error| self.disk_failure(&error));
        let (segment, log_from) = match self.dir.read_json::<Progress>(&dir.join(PROGRESS_FILE)) {
            Some(earlier)
                if (earlier.original, earlier.snapshot) == (original, snapshot)
                    && (earlier.log_from.is_some() || !dir.join(DERIVED).exists()) =>
            {
                (earlier.segment, earlier.log_from)
            }
            _ => {
                discard(dir).map_err(disk)?;
                self.check_segment_limit(needed_bytes)?;
                self.check_room(needed_bytes)?;
                self.disk().create_dir_all(dir).map_err(disk)?;
                (SegmentId::random(), None)
            }
        };
        let progress = Progress {
            segment,
            original,
            snapshot,
            fetched: None,
            log_from,
        };
        self.save_progress(dir, &progress).map_err(disk)?;
        Ok(progress)
    }

    fn save_progress(&self, dir: &Path, progress: &Progress) -> io::Result<()> {
        self.disk()
            .replace(&dir.join(PROGRESS_FILE), &serde_json::to_vec(progress)?)
    }

    fn complete(
        &self,
        dir: &Path,
        request: &RestoreRequest,
        membership: &Membership,
    ) -> Result<SegmentId, NoAnswer> {
        let (volume, disk) = (request.volume, |error| self.disk_failure(&error));
        if let Some(member) = membership
            .all_members()
            .find(|member| self.entry(volume, member.segment).is_ok())
        {
            return Ok(member.segment);
        }
        let fits = |progress: &Progress| {
            (progress.original, progress.fetched) == (request.original, Some(request.end))
                && membership.member(progress.segment).is_some()
        };
        let Some(mut progress) = self.dir.read_json(&dir.join(PROGRESS_FILE)).filter(fits) else {
            return Err(self.refuse(Refusal::NotMember, "no longer has the files of this restore"));
        };
        let (segment, snapshot) = (progress.segment, progress.snapshot);
        if progress.log_from.take().is_some() {
            self.save_progress(dir, &progress).map_err(disk)?;
        }
        let share = membership
            .member(segment)
            .map_or(Share::WHOLE, |member| member.share);
        if !snapshot.share.covers(share) {
            let lack = format!(
                "has fetched share {}, but is to hold share {share}",
                snapshot.share
            );
            return Err(self.refuse(Refusal::Membership, &lack));
        }
        let base = self
            .fork_restored(dir, request, snapshot, share)
            .map_err(|error| disk(io::Error::other(error)))?;
        let assignment = Assignment {
            volume,
            system_identifier: request.system_identifier,
            membership: membership.clone(),
        };
        let meta = restored_meta(
            SegmentMeta::formatted(self.config.name.clone(), segment),
            assignment,
            request.original,
            base,
            request.end,
        );
        Segment::format(&**self.disk(), dir, &meta).map_err(disk)?;
        self.dir
            .save_label(
                dir,
                &VolumeLabel {
                    volume,
                    name: request.name.clone(),
                },
            )
            .map_err(disk)?;
        if request.is_drill {
            self.disk().replace(&dir.join(DRILL_FILE), &[]).map_err(disk)?;
        }
        // Two clients that create the same volume must not both succeed.
        let _administration = self.administration.lock();
        self.check_running()?;
        self.check_absent(volume)?;
        self.dir.rename(dir, &self.dir.segment(segment)).map_err(disk)?;
        let entry = Entry::load(&self.dir, segment);
        self.entries.write().insert(segment, entry);
        tracing::info!(node = %self.config.name, %segment, %volume, original = %request.original, end = %request.end, "restored a segment");
        Ok(segment)
    }

    fn fork_restored(
        &self,
        dir: &Path,
        request: &RestoreRequest,
        snapshot: SnapshotName,
        share: Share,
    ) -> Result<CompleteBase, DerivedError> {
        let pages = OpenSnapshot::adopt(&dir.join(FILES), &dir.join(DERIVED), &self.config.derived)?;
        let place = pages.place()?;
        if (place.applied, place.log_from) != (snapshot.applied, snapshot.log_from) {
            return Err(DerivedError::NoSnapshot(format!(
                "the files of {snapshot} are as of {}",
                place.applied
            )));
        }
        // This also refuses files that have fewer pages than their name says.
        if !(share.is_whole() && place.base.share.is_whole()) {
            pages.narrow(share)?;
        }
        pages.delete_above(request.end)?;
        pages.fork(request.end, request.system_identifier)?;
        Ok(CompleteBase {
            base: place.base.base,
            facts: place.base.facts,
        })
    }

    fn check_absent(&self, volume: VolumeId) -> Result<(), NoAnswer> {
        if self.list().iter().any(|other| other.volume() == Some(volume)) {
            return Err(self.refuse(Refusal::Membership, &format!("already keeps volume {volume}")));
        }
        Ok(())
    }

    fn archive_failure(&self, error: &ArchiveError) -> NoAnswer {
        if error.is_temporary() {
            return Status::aborted(error.to_string()).into();
        }
        quorum::Refused::plain(Refusal::Damaged, error.to_string()).into()
    }

    /// Frees the restores that have not been continued for a day, or whose room the logs need. Blocks.
    pub(super) fn free_abandoned_restores(&self) {
        self.restores
            .lock()
            .retain(|_, lock| std::sync::Arc::strong_count(lock) > 1);
        for volume in self.dir.restores() {
            let (dir, lock) = (
                self.dir.restoring(volume),
                self.restores.lock().entry(volume).or_default().clone(),
            );
            let Ok(_directory) = lock.try_lock() else { continue };
            let age = dir
                .metadata()
                .and_then(|dir| dir.modified())
                .ok()
                .and_then(|changed| changed.elapsed().ok());
            if (age >= Some(KEEP_ABANDONED) || self.dir.room().is_some_and(|room| room.is_nearly_full()))
                && let Err(error) = discard(&dir)
            {
                tracing::warn!(node = %self.config.name, "could not remove {}: {error}", dir.display());
            }
        }
    }
}

/// Removes the directory of a restore. The progress goes first, so that the rest of a failed removal is never used.
fn discard(dir: &Path) -> io::Result<()> {
    let unless_absent = |error: io::Error| {
        if error.kind() == io::ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    };
    std::fs::remove_file(dir.join(PROGRESS_FILE)).or_else(unless_absent)?;
    std::fs::remove_dir_all(dir).or_else(unless_absent)
}
