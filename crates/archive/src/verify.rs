//! Reads everything that any restore would need.

use std::collections::BTreeSet;

use quorum::values::ValueName;
use types::Lsn;
use uuid::Uuid;

use crate::{ArchiveError, Inventory, Result, VolumeArchive};

/// How often to verify at most while snapshots keep expiring.
const MAX_PASSES: u32 = 3;

/// The outcome of a verification.
#[derive(Debug, Default)]
pub struct Verification {
    pub snapshots: usize,
    pub file_bytes: u64,
    pub wal_bytes: u64,
    /// A message for each gap, each share without a snapshot, and for each object that is missing or damaged.
    pub problems: BTreeSet<String>,
}

impl Verification {
    /// Notes damage, and passes on other errors.
    fn note<T>(&mut self, outcome: Result<T>) -> Result<Option<T>> {
        match outcome {
            Err(error) if !error.is_temporary() => {
                self.problems.insert(error.to_string());
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }
}

impl VolumeArchive {
    /// Checks the files of all snapshots, and every record after the oldest one. `progress` gets the bytes that have been
    /// read, and about how many there will be. It begins again if a snapshot has expired meanwhile, and something was missing.
    ///
    /// # Errors
    /// The store fails, or has no snapshot. Damage is part of the result.
    pub async fn verify(&self, progress: &dyn Fn(u64, u64)) -> Result<Verification> {
        let mut inventory = self.inventory().await?;
        let mut passes = 0;
        loop {
            passes += 1;
            let found = self.verify_listed(&inventory, progress).await?;
            if found.problems.is_empty() || passes == MAX_PASSES {
                return Ok(found);
            }
            let listed = std::mem::replace(&mut inventory, self.inventory().await?).snapshots();
            let remaining = inventory.snapshots();
            if listed.iter().all(|snapshot| remaining.contains(snapshot)) {
                return Ok(found);
            }
        }
    }

    async fn verify_listed(
        &self,
        inventory: &Inventory,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Verification> {
        let (snapshots, end) = (inventory.snapshots(), inventory.end());
        let oldest = snapshots.first().ok_or(ArchiveError::NoSnapshot)?;
        let total = inventory
            .below("files/")
            .chain(&inventory.lent)
            .map(|(_, object)| object.bytes)
            .sum::<u64>()
            + end.bytes_since(oldest.log_from);
        let mut found = Verification {
            snapshots: snapshots.len(),
            ..Verification::default()
        };
        found.problems.extend(
            inventory
                .gaps()
                .into_iter()
                .map(|gap| ArchiveError::Gap(gap).to_string()),
        );
        for share in inventory.shares() {
            if inventory.snapshots_of(share).is_empty() {
                found
                    .problems
                    .insert(ArchiveError::NoSnapshotOf(share).to_string());
            }
        }
        found.note(self.archive.read_claim(self.identity.volume).await)?;
        for name in ValueName::ALL {
            found.note(self.value(name).await)?;
        }
        let mut seen = BTreeSet::new();
        for snapshot in &snapshots {
            let Some(manifest) = found.note(self.manifest(*snapshot).await)? else {
                continue;
            };
            for (name, bytes) in manifest
                .files
                .iter()
                .filter(|file| seen.insert(file.object))
                .flat_map(|file| self.pieces_of(file, snapshot.share))
            {
                found.note(self.archive.get(&name).await)?;
                found.file_bytes += bytes;
                progress(found.file_bytes, total);
            }
        }
        // After damage, the next snapshot is the next known start of a record.
        let mut read = Lsn::INVALID;
        for snapshot in &snapshots {
            if snapshot.log_from <= read {
                continue;
            }
            read = snapshot.log_from;
            let mut records = self.records(inventory, read..inventory.reach(read));
            while let Some(run) = found.note(records.next_run().await)?.flatten() {
                let end = run.places().last().map_or(read, |last| last.end);
                found.wal_bytes += end.bytes_since(read);
                read = end;
                progress(found.file_bytes + found.wal_bytes, total);
            }
        }
        Ok(found)
    }

    /// Records that a verification has found nothing wrong.
    ///
    /// # Errors
    /// The store fails, or permits only reading.
    pub async fn note_verified(&self) -> Result<()> {
        self.create(&format!("verified.{}", Uuid::new_v4()), Vec::new())
            .await
            .map(drop)
    }
}
