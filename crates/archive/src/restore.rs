//! Chooses what a restore needs, and fetches a snapshot's files. Nothing here changes the archive.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use types::{Lsn, VolumeId};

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

/// A restore for which the archive has everything.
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

    /// Chooses the newest whole snapshot before the target, and reads the WAL from there to the target. `progress` gets the
    /// bytes that have been read, and the most that there will be.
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
        let target = match target {
            Target::Lsn(lsn) => {
                Target::Lsn(wal::WalLayout::new(&self.identity.facts).end_of_records_below(lsn))
            }
            other => other,
        };
        let inventory = self.inventory().await?;
        let manifest = self.choose_snapshot(&inventory, target).await?;
        let mut plan = self
            .plan_from(&inventory, &manifest, target, horizon, progress)
            .await?;
        // A snapshot is dated by its last commit, so it may contain the beginning of a later DROP DATABASE.
        while matches!(target, Target::Time(_)) && plan.end == plan.snapshot.applied {
            let below = Target::Lsn(Lsn(plan.end.0.saturating_sub(1)));
            let earlier = match self.choose_snapshot(&inventory, below).await {
                Ok(previous)
                    if target.is_before(&previous) || inventory.reach(previous.name.log_from) < plan.end =>
                {
                    break;
                }
                Ok(previous) => {
                    self.plan_from(&inventory, &previous, target, horizon, progress)
                        .await
                }
                Err(error) => Err(error),
            };
            match earlier {
                Ok(earlier) if earlier.end < plan.end => plan = earlier,
                Err(error) if error.is_temporary() => return Err(error),
                _ => break,
            }
        }
        Ok(plan)
    }

    async fn plan_from(
        &self,
        inventory: &Inventory,
        manifest: &Manifest,
        target: Target,
        horizon: Lsn,
        progress: &dyn Fn(u64, u64),
    ) -> Result<RestorePlan> {
        let SnapshotName {
            applied, log_from, ..
        } = manifest.name;
        let limit = match target {
            Target::End => inventory.end(),
            Target::Lsn(lsn) => lsn.min(inventory.end()),
            Target::Time(_) => inventory.reach(log_from),
        };
        inventory.check_wal(log_from..limit)?;
        let mut plan = RestorePlan {
            snapshot: manifest.name,
            snapshot_bytes: manifest.bytes(),
            end: applied,
            time: manifest.time,
        };
        let (mut records, mut read) = (self.records(inventory, log_from..limit), applied);
        let mut last_checkpoint = None;
        while let Some(run) = records.next_run().await? {
            let checkpoints = run.iter().filter_map(|record| self.checkpoint_time(record));
            last_checkpoint = checkpoints.last().or(last_checkpoint);
            for record in run.iter().filter(|(_, end, _)| *end > applied) {
                read = record.1;
                let Some(time) = self.transaction_time(record) else {
                    continue;
                };
                if matches!(target, Target::Time(wanted) if time > wanted) {
                    return Ok(plan);
                }
                (plan.end, plan.time) = (read, plan.time.max(time));
            }
            progress(read.bytes_since(applied), limit.bytes_since(applied));
        }
        let too_late = ArchiveError::TooLate {
            time: plan.time,
            lsn: read,
        };
        match target {
            // What was acknowledged before a checkpoint began is before its record.
            Target::Time(wanted)
                if wanted == plan.time || Some(wanted) < last_checkpoint || read >= horizon =>
            {
                Ok(plan)
            }
            Target::Time(_) => inventory.check_wal(limit..inventory.end()).and(Err(too_late)),
            Target::Lsn(lsn) if lsn > limit => Err(too_late),
            Target::Lsn(_) | Target::End => Ok(RestorePlan { end: read, ..plan }),
        }
    }

    async fn choose_snapshot(&self, inventory: &Inventory, target: Target) -> Result<Manifest> {
        let (mut damage, mut too_early) = (None, None);
        for snapshot in inventory.snapshots().into_iter().rev() {
            let problem = match self.manifest(snapshot).await {
                Err(error) if error.is_temporary() => return Err(error),
                Err(error) => error,
                Ok(manifest) if target.is_before(&manifest) => {
                    too_early = Some(ArchiveError::TooEarly {
                        time: manifest.time,
                        lsn: snapshot.applied,
                    });
                    continue;
                }
                Ok(manifest) => match self.check_snapshot(inventory, &manifest) {
                    Ok(()) => return Ok(manifest),
                    Err(error) => error,
                },
            };
            damage.get_or_insert(problem);
        }
        Err(damage.or(too_early).unwrap_or(ArchiveError::NoSnapshot))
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
            let mut pieces = stream::iter(file.pieces())
                .map(|(name, _)| async move { self.get(&name).await })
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
    fn is_before(self, manifest: &Manifest) -> bool {
        match self {
            Target::End => false,
            Target::Lsn(lsn) => lsn < manifest.name.applied,
            Target::Time(time) => time < manifest.time,
        }
    }
}
