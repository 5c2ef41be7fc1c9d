//! Finds the end of a restore, and fetches a snapshot's files. Nothing here changes the archive.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use types::{Lsn, ShareCount, VolumeId};

use crate::choose::Chosen;
use crate::{
    ArchiveError, ArchivedFile, Inventory, Manifest, Result, SnapshotName, Timestamp, VolumeArchive, blocking,
};

/// How many pieces to request at a time.
const PIECES_IN_FLIGHT: usize = 4;

/// The moment to restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// Everything that is archived.
    End,
    /// The records that end at or below this position.
    Lsn(Lsn),
    /// The transactions before the first one that ended later, as with `recovery_target_time` (`recoveryStopsBefore`,
    /// 15.18). The log ends with the last of them, because DROP DATABASE takes effect before its commit record.
    Time(Timestamp),
}

/// A restore for which the archive has everything, or one share's part of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestorePlan {
    pub snapshot: SnapshotName,
    pub snapshot_bytes: u64,
    /// The end of the last record to restore.
    pub end: Lsn,
    /// No restored transaction has ended later.
    pub time: Timestamp,
}

impl VolumeArchive {
    /// Whether the same archive also has `volume`.
    ///
    /// # Errors
    /// The store fails.
    pub async fn shares_store_with(&self, volume: VolumeId) -> Result<bool> {
        let volumes = self.archive.volumes().await?;
        Ok(volumes.iter().any(|identity| identity.volume == volume))
    }

    /// Plans a volume without shares. It chooses the newest whole snapshot before the target, and reads the WAL from there to the
    /// target. `progress` gets the bytes that have been read, and the most that there will be.
    ///
    /// # Errors
    /// The store fails, the target is outside of the archive, or something is missing or damaged.
    pub async fn plan_restore(&self, target: Target, progress: &dyn Fn(u64, u64)) -> Result<RestorePlan> {
        self.plan_restore_within(target, Lsn::MAX, progress).await
    }

    /// Does the same for a caller who knows that all transactions up to the target's time end at or below `horizon`.
    ///
    /// # Errors
    /// As for [`VolumeArchive::plan_restore`].
    pub async fn plan_restore_within(
        &self,
        target: Target,
        horizon: Lsn,
        progress: &dyn Fn(u64, u64),
    ) -> Result<RestorePlan> {
        let plans = self.plan_shares(target, horizon, Some(ShareCount::ONE), progress);
        Ok(plans.await?[0])
    }

    /// Does the same for a volume with `count` shares: by default as many as the newest snapshots before the target have. Returns
    /// a plan for each share, in the order of their indexes. All have the same end and time.
    ///
    /// # Errors
    /// As for [`VolumeArchive::plan_restore`], or the snapshots are too narrow for `count`.
    pub async fn plan_shares(
        &self,
        target: Target,
        horizon: Lsn,
        count: Option<ShareCount>,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Vec<RestorePlan>> {
        let target = match target {
            Target::Lsn(lsn) => {
                Target::Lsn(wal::WalLayout::new(&self.identity.facts).end_of_records_below(lsn))
            }
            other => other,
        };
        let inventory = self.inventory().await?;
        let mut chosen = self.choose_snapshots(&inventory, target, count).await?;
        let (mut end, mut time) = self
            .find_end(&inventory, &chosen, target, horizon, progress)
            .await?;
        // The last commit before a time may be before a split, though that time is after it.
        let least_count = match target {
            Target::Time(wanted) => chosen.count_at(&inventory, wanted),
            Target::Lsn(_) | Target::End => ShareCount::ONE,
        };
        // A snapshot is dated by its last commit, so it may contain the beginning of a later DROP DATABASE.
        while matches!(target, Target::Time(_)) && end == chosen.applied() {
            let below = Target::Lsn(Lsn(end.0.saturating_sub(1)));
            let earlier = match self.choose_snapshots(&inventory, below, count).await {
                Ok(previous)
                    if previous.is_after(target)
                        || inventory.reach(previous.oldest().name.log_from) < end =>
                {
                    break;
                }
                Ok(previous) => {
                    let found = self.find_end(&inventory, &previous, target, horizon, progress);
                    found.await.map(|found| (previous, found))
                }
                Err(error) => Err(error),
            };
            match earlier {
                Ok((previous, found)) if found.0 < end => (chosen, (end, time)) = (previous, found),
                Err(error) if error.is_temporary() => return Err(error),
                _ => break,
            }
        }
        chosen.count = chosen.count.max(least_count);
        Ok(chosen.plans(end, time))
    }

    /// Reads the WAL that any of the snapshots needs. Returns the end and the time of a [`RestorePlan`].
    async fn find_end(
        &self,
        inventory: &Inventory,
        chosen: &Chosen,
        target: Target,
        horizon: Lsn,
        progress: &dyn Fn(u64, u64),
    ) -> Result<(Lsn, Timestamp)> {
        let (oldest, applied) = (chosen.oldest().name, chosen.applied());
        let limit = match target {
            Target::End => inventory.end(),
            Target::Lsn(lsn) => lsn.min(inventory.end()),
            Target::Time(_) => inventory.reach(oldest.log_from).max(applied),
        };
        inventory.check_wal(oldest.log_from..limit)?;
        let (mut end, mut time) = (applied, chosen.time());
        let (mut records, mut read) = (self.records(inventory, oldest.log_from..limit), applied);
        let mut last_checkpoint = None;
        while let Some(run) = records.next_run().await? {
            let checkpoints = run.iter().filter_map(|record| self.checkpoint_time(record));
            last_checkpoint = checkpoints.last().or(last_checkpoint);
            for record in run.iter().filter(|(_, end, _)| *end > applied) {
                read = record.1;
                let Some(ended) = self.transaction_time(record) else {
                    continue;
                };
                if matches!(target, Target::Time(wanted) if ended > wanted) {
                    return Ok((end, time));
                }
                (end, time) = (read, time.max(ended));
            }
            let at = run.places().last().map_or(read, |last| last.end);
            progress(at.bytes_since(oldest.applied), limit.bytes_since(oldest.applied));
        }
        let too_late = ArchiveError::TooLate { time, lsn: read };
        match target {
            // What was acknowledged before a checkpoint began is before its record.
            Target::Time(wanted) if wanted == time || Some(wanted) < last_checkpoint || read >= horizon => {
                Ok((end, time))
            }
            Target::Time(_) => inventory.check_wal(limit..inventory.end()).and(Err(too_late)),
            Target::Lsn(lsn) if lsn > limit => Err(too_late),
            Target::Lsn(_) | Target::End => Ok((read, time)),
        }
    }

    /// Durably fills `directory` with a snapshot's files. It keeps those that an earlier call for the same snapshot has
    /// completed. `progress` gets the number of bytes that are there.
    ///
    /// # Errors
    /// The store or the disk fails, or a piece is missing or damaged.
    pub async fn fetch_files(
        &self,
        manifest: &Manifest,
        directory: &Path,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<()> {
        let relative = manifest
            .files
            .iter()
            .flat_map(|file| Path::new(&file.path).ancestors().skip(1));
        let folders: BTreeSet<_> = relative.map(|folder| directory.join(folder)).collect();
        blocking(|| folders.iter().try_for_each(fs::create_dir_all))?;
        let wanted: Vec<&ArchivedFile> = blocking(|| {
            manifest
                .files
                .iter()
                .filter(|file| !directory.join(&file.path).is_file())
                .collect()
        });
        let mut done = wanted
            .iter()
            .fold(manifest.bytes(), |done, file| done.saturating_sub(file.bytes));
        progress(done);
        let unfinished = directory.with_extension("part");
        for file in wanted {
            let mut output = File::create(&unfinished)?;
            let mut pieces = stream::iter(self.pieces_of(file, manifest.name.share))
                .map(|(name, _)| async move { self.archive.get(&name).await })
                .buffered(PIECES_IN_FLIGHT);
            while let Some(piece) = pieces.next().await {
                let piece = piece?;
                blocking(|| output.write_all(&piece))?;
                done += piece.len() as u64;
                progress(done);
            }
            blocking(|| {
                output
                    .sync_all()
                    .and_then(|()| fs::rename(&unfinished, directory.join(&file.path)))
            })?;
        }
        Ok(blocking(|| {
            folders
                .iter()
                .try_for_each(|folder| File::open(folder)?.sync_all())
        })?)
    }
}

impl Target {
    pub(crate) fn is_before(self, manifest: &Manifest) -> bool {
        match self {
            Target::End => false,
            Target::Lsn(lsn) => lsn < manifest.name.applied,
            Target::Time(time) => time < manifest.time,
        }
    }
}
