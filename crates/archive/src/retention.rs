//! Deletes what no restore within the retention needs. `upload_snapshot` describes how this meets an upload.
//!
//! With shares, any deleter works for all of them. A snapshot or an upload gives way only to snapshots that have all its pages.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use types::{Lsn, Share};
use uuid::Uuid;

use crate::inventory::wal_name;
use crate::manifest::{CANCELED, piece_object};
use crate::shares::are_covering;
use crate::{ArchiveError, Inventory, Result, SnapshotName, Timestamp, VolumeArchive, blocking};

/// The retentions that can be configured.
pub const RETENTION_DAYS: RangeInclusive<u64> = 1..=35;
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_hours(1);

/// Checks that the store's clock and the node's agree.
///
/// # Errors
/// They are more than an hour apart.
pub fn check_clock(store: Timestamp, node: Timestamp) -> Result<()> {
    let difference = store.since(node).max(node.since(store));
    if difference > MAX_CLOCK_DIFFERENCE {
        return Err(ArchiveError::Clock {
            minutes: (difference.as_secs() + 30) / 60,
        });
    }
    Ok(())
}

impl VolumeArchive {
    /// Deletes what is older than `retention`, and the remains of uploads. It is called right after a snapshot was
    /// completed, whose time is then that of the store's clock. `now` is the node's clock.
    ///
    /// # Errors
    /// The store fails, the clocks disagree, or a snapshot that stays has no readable manifest.
    pub async fn expire(&self, retention: Duration, now: Timestamp) -> Result<()> {
        blocking(|| self.archive.objects.remove_remains(&self.full_name("")))?;
        // Only objects of this listing are deleted. Their manifests were created before them, and so before the next one.
        let inventory = self.inventory().await?;
        let complete = inventory.snapshots();
        // The share that has just been completed need not be the furthest in the log.
        let newest = match inventory.has_shares() {
            true => complete
                .iter()
                .max_by_key(|snapshot| inventory.completed_at(**snapshot)),
            false => complete.last(),
        };
        let Some(&newest) = newest else {
            return Ok(());
        };
        check_clock(inventory.completed_at(newest), now)?;
        let mut removed = self.outdated(&inventory, newest, retention).await?;
        for snapshot in &removed {
            self.delete(&snapshot.complete()).await?;
        }
        for snapshot in inventory.begun() {
            // After the split of an idle volume, the halves are at the position of their parent.
            let overtaking = complete.iter().copied().filter(|other| {
                other.applied > snapshot.applied
                    || (other.applied, other.share) == (snapshot.applied, snapshot.share)
            });
            if are_covering(overtaking, snapshot.share)
                && !complete.contains(&snapshot)
                && self.cancel(&inventory, snapshot).await?
            {
                removed.push(snapshot);
            }
        }
        for snapshot in &removed {
            self.delete(&snapshot.begun()).await?;
        }
        let names = Vec::from_iter(inventory.below("snapshots/").map(|(name, _)| name.clone()));
        removed.extend(self.archive.end_loans(self.identity.volume, &names).await?);
        for lender in inventory.lenders() {
            self.archive.settle_with(lender).await?;
        }
        // The first upload of a share may need any WAL, and may begin after the next listing.
        let has_all_shares = are_covering(complete.iter().copied(), Share::WHOLE);
        let later = self.list("snapshots").await?;
        let mut staying: BTreeSet<_> = [complete, inventory.begun(), later.snapshots(), later.begun()]
            .concat()
            .into_iter()
            .collect();
        staying.retain(|snapshot| !removed.contains(snapshot));
        let Some(named) = self.named_objects(&staying).await? else {
            return Ok(());
        };
        let log_from = staying
            .iter()
            .map(|snapshot| snapshot.log_from)
            .min()
            .filter(|_| has_all_shares)
            .unwrap_or_default();
        for name in self.unneeded(&inventory, &named, log_from) {
            self.delete(&name).await?;
        }
        Ok(())
    }

    /// Returns the snapshots before the newest whole one that is older than the retention, if each of their shares has one.
    async fn outdated(
        &self,
        inventory: &Inventory,
        newest: SnapshotName,
        retention: Duration,
    ) -> Result<Vec<SnapshotName>> {
        // A local folder has the node's clock, so the server's counts as well.
        let now = inventory
            .completed_at(newest)
            .min(self.manifest(newest).await?.time);
        let is_old = |snapshot: &SnapshotName| now.since(inventory.completed_at(*snapshot)) >= retention;
        let mut needed = Vec::new();
        for share in inventory.shares() {
            let mut old: Vec<_> = inventory
                .snapshots_of(share)
                .into_iter()
                .take_while(is_old)
                .collect();
            old.reverse();
            needed.extend(
                self.first_whole(inventory, old)
                    .await?
                    .map(|manifest| manifest.name),
            );
        }
        let mut outdated = inventory.snapshots();
        outdated.retain(|snapshot| {
            are_covering(
                needed.iter().copied().filter(|needed| needed > snapshot),
                snapshot.share,
            )
        });
        Ok(outdated)
    }

    /// Takes the name under which an upload would be completed, for good: its uploader may only be slow. Returns whether
    /// the upload is known to be canceled.
    async fn cancel(&self, inventory: &Inventory, snapshot: SnapshotName) -> Result<bool> {
        if inventory.objects.contains_key(&snapshot.complete()) {
            return Ok(true);
        }
        self.archive
            .request()
            .create(&self.full_name(&snapshot.complete()), CANCELED.into())
            .await
    }

    /// Returns `None` if another deleter has removed one of the snapshots. An upload that is not listed here may have taken
    /// over its files before that.
    async fn named_objects(&self, snapshots: &BTreeSet<SnapshotName>) -> Result<Option<BTreeSet<Uuid>>> {
        let mut named = BTreeSet::new();
        for snapshot in snapshots {
            let manifest = match self
                .archive
                .read_manifest(&self.full_name(&snapshot.begun()))
                .await
            {
                Err(error) if !error.is_temporary() && snapshot.borrower().is_none() => {
                    self.manifest(*snapshot).await
                }
                manifest => manifest,
            };
            match manifest {
                Err(ArchiveError::Missing(_)) => return Ok(None),
                manifest => named.extend(manifest?.files.iter().map(|file| file.object)),
            }
        }
        Ok(Some(named))
    }

    /// Returns files that are not named, WAL that is too old or inside another object, and earlier verifications.
    fn unneeded(&self, inventory: &Inventory, named: &BTreeSet<Uuid>, log_from: Lsn) -> Vec<String> {
        let files = inventory
            .below("files/")
            .filter(|(name, _)| piece_object(name).is_some_and(|object| !named.contains(&object)));
        let verified = inventory
            .below("verified.")
            .map(|(_, object)| object.written)
            .max();
        let verifications = inventory
            .below("verified.")
            .filter(|(_, object)| Some(object.written) < verified);
        let mut names: Vec<String> = files.chain(verifications).map(|(name, _)| name.clone()).collect();
        let mut ranges: Vec<(Lsn, Lsn)> = inventory.wal.keys().copied().collect();
        ranges.sort_by_key(|&(start, end)| (start, Reverse(end)));
        let mut covered = self.identity.facts.wal_segment(log_from).start;
        for (start, end) in ranges {
            if end <= covered {
                names.push(wal_name(&self.identity.facts, &(start..end)));
            }
            covered = covered.max(end);
        }
        names
    }
}
