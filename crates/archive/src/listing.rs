//! Describes all volumes of a store by the names and dates of their objects. This needs no key.

use types::{VolumeId, VolumeName};

use crate::loans::are_remains;
use crate::{Archive, Result, Timestamp};

/// One volume's archive. Times are the store's.
#[derive(Clone, Debug)]
pub struct ListedArchive {
    pub volume: VolumeId,
    /// As it was when the archive was begun.
    pub name: Option<VolumeName>,
    pub key_fingerprint: Option<String>,
    /// With shares, when the last of them got its oldest snapshot. `None` if one has none.
    pub oldest_snapshot_at: Option<Timestamp>,
    /// When WAL was last uploaded.
    pub archived_at: Option<Timestamp>,
    pub bytes: u64,
    /// Why its description cannot be read.
    pub problem: Option<String>,
}

impl Archive {
    /// Describes the archives of all volumes.
    ///
    /// # Errors
    /// The store fails.
    pub async fn list(&self) -> Result<Vec<ListedArchive>> {
        let mut all = Vec::new();
        for folder in self.request().folders().await? {
            if let Ok(uuid) = folder.parse() {
                all.extend(self.describe(VolumeId(uuid)).await?);
            }
        }
        Ok(all)
    }

    /// Returns `None` if the volume has no object.
    ///
    /// # Errors
    /// The store fails.
    pub async fn describe(&self, volume: VolumeId) -> Result<Option<ListedArchive>> {
        let mut listed = ListedArchive {
            volume,
            name: None,
            key_fingerprint: None,
            oldest_snapshot_at: None,
            archived_at: None,
            bytes: 0,
            problem: None,
        };
        match self.read_claim(volume).await {
            Ok(claim) => {
                let inventory = self.list_of(&claim.identity, "").await?;
                let oldest = |share| Some(inventory.completed_at(*inventory.snapshots_of(share).first()?));
                let times: Option<Vec<_>> = inventory.shares().into_iter().map(oldest).collect();
                listed.oldest_snapshot_at = times.and_then(|times| times.into_iter().max());
                listed.archived_at = inventory.wal.values().map(|object| object.written).max();
                listed.bytes = inventory.objects.values().map(|object| object.bytes).sum();
                (listed.name, listed.key_fingerprint) = (claim.identity.name, claim.key_fingerprint);
            }
            Err(error) if error.is_temporary() => return Err(error),
            Err(error) => {
                let objects = self.request().list(&volume.to_string()).await?;
                if objects.is_empty() {
                    return Ok(None);
                }
                listed.bytes = objects.iter().map(|(_, object)| object.bytes).sum();
                let is_deleted = are_remains(objects.iter().map(|(name, _)| name));
                listed.problem = (!is_deleted).then(|| error.to_string());
            }
        }
        Ok(Some(listed))
    }
}
