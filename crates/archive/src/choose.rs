//! Chooses the snapshots of a restore: for each share, the newest whole one before the target that covers it.

use types::{Lsn, Share, ShareCount};

use crate::{ArchiveError, Inventory, Manifest, RestorePlan, Result, Target, Timestamp, VolumeArchive};

/// Snapshots that together have every page, newest first. There is at least one.
pub(crate) struct Chosen {
    manifests: Vec<Manifest>,
    /// The number of shares of the restored volume.
    pub count: ShareCount,
}

impl Chosen {
    /// Returns the earliest end of a restore from these snapshots.
    pub fn applied(&self) -> Lsn {
        self.manifests[0].name.applied
    }

    pub fn oldest(&self) -> &Manifest {
        &self.manifests[self.manifests.len() - 1]
    }

    /// No transaction in any of the snapshots has ended later.
    pub fn time(&self) -> Timestamp {
        let times = self.manifests.iter().map(|manifest| manifest.time);
        times.fold(self.oldest().time, Timestamp::max)
    }

    pub fn is_after(&self, target: Target) -> bool {
        self.manifests.iter().any(|manifest| target.is_before(manifest))
    }

    /// Returns the number of shares that those snapshots require which were complete at `time`.
    pub fn count_at(&self, inventory: &Inventory, time: Timestamp) -> ShareCount {
        let names = self.manifests.iter().map(|manifest| manifest.name);
        let complete = names.filter(|name| inventory.completed_at(*name) <= time);
        complete.map(|name| name.share.count()).max().unwrap_or_default()
    }

    /// Returns a plan for each share, in the order of their indexes.
    pub fn plans(&self, end: Lsn, time: Timestamp) -> Vec<RestorePlan> {
        let plan = |share| {
            let mut manifests = self.manifests.iter();
            let covering = manifests.find(|manifest| manifest.name.share.covers(share));
            let manifest = covering.expect("a snapshot was chosen for every share");
            RestorePlan {
                snapshot: manifest.name,
                snapshot_bytes: manifest.bytes(),
                end,
                time,
            }
        };
        self.count.shares().map(plan).collect()
    }
}

/// A share that has no snapshot yet, and why the ones so far do not serve.
struct Lack {
    share: Share,
    /// The problem of the newest snapshot that is damaged.
    damage: Option<usize>,
    /// The oldest snapshot after the target.
    earliest: Option<(Timestamp, Lsn)>,
}

impl VolumeArchive {
    /// Without a `count`, the volume gets as many shares as the narrowest of the newest snapshots requires.
    pub(crate) async fn choose_snapshots(
        &self,
        inventory: &Inventory,
        target: Target,
        count: Option<ShareCount>,
    ) -> Result<Chosen> {
        let Some(count) = count else {
            return self.choose_for(inventory, target, inventory.shares()).await;
        };
        match self.choose_for(inventory, target, count.shares().collect()).await {
            Ok(chosen) => Ok(Chosen { count, ..chosen }),
            Err(error) if error.is_temporary() || !inventory.has_shares() => Err(error),
            Err(_) => {
                let possible = self.choose_for(inventory, target, inventory.shares()).await?;
                Err(ArchiveError::TooFewShares(possible.count))
            }
        }
    }

    async fn choose_for(&self, inventory: &Inventory, target: Target, shares: Vec<Share>) -> Result<Chosen> {
        let lack = |share| Lack {
            share,
            damage: None,
            earliest: None,
        };
        let mut lacks = Vec::from_iter(shares.into_iter().map(lack));
        let (mut manifests, mut problems) = (Vec::new(), Vec::new());
        for snapshot in inventory.snapshots().into_iter().rev() {
            let is_covered = |lack: &Lack| snapshot.share.covers(lack.share);
            if !lacks.iter().any(is_covered) {
                continue;
            }
            let problem = match self.manifest(snapshot).await {
                Err(error) if error.is_temporary() => return Err(error),
                Err(error) => error,
                Ok(manifest) if target.is_before(&manifest) => {
                    for lack in lacks.iter_mut().filter(|lack| is_covered(lack)) {
                        lack.earliest = Some((manifest.time, snapshot.applied));
                    }
                    continue;
                }
                Ok(manifest) => match self.check_snapshot(inventory, &manifest) {
                    Ok(()) => {
                        lacks.retain(|lack| !is_covered(lack));
                        manifests.push(manifest);
                        continue;
                    }
                    Err(error) => error,
                },
            };
            for lack in lacks.iter_mut().filter(|lack| is_covered(lack)) {
                lack.damage.get_or_insert(problems.len());
            }
            problems.push(problem);
        }
        if !lacks.is_empty() {
            return Err(explain(&lacks, problems, inventory));
        }
        let counts = manifests.iter().map(|manifest| manifest.name.share.count());
        let count = counts.max().unwrap_or_default();
        Ok(Chosen { manifests, count })
    }
}

fn explain(lacks: &[Lack], mut problems: Vec<ArchiveError>, inventory: &Inventory) -> ArchiveError {
    if let Some(index) = lacks.iter().filter_map(|lack| lack.damage).min() {
        return problems.swap_remove(index);
    }
    let (mut time, mut lsn) = (Timestamp(i64::MIN), Lsn::INVALID);
    for lack in lacks {
        match lack.earliest {
            Some(earliest) => (time, lsn) = (time.max(earliest.0), lsn.max(earliest.1)),
            None if inventory.has_shares() => return ArchiveError::NoSnapshotOf(lack.share),
            None => return ArchiveError::NoSnapshot,
        }
    }
    ArchiveError::TooEarly { time, lsn }
}
