//! Recognizes the archive that a volume has begun. An empty folder in its place is more often a missing mount than a loss, so
//! only an operator's order begins a second one.

use bytes::Bytes;
use types::{ArchiveSummary, VolumeId};

use crate::{Archive, ArchiveError, Identity, Result, VolumeArchive};

pub(crate) fn order_name(volume: VolumeId) -> String {
    format!("{volume}.init")
}

impl Archive {
    /// Opens the archive that `known` describes for writing, or begins the volume's first one.
    ///
    /// # Errors
    /// As for [`Archive::claim`], or this is another archive, and [`Archive::order_init`] has not been called.
    pub async fn resume(&self, identity: &Identity, known: &ArchiveSummary) -> Result<VolumeArchive> {
        if known.archive_id.is_none() && !known.archived_lsn.is_valid() {
            return self.claim(identity).await;
        }
        match self.claimed(identity).await? {
            Some(archive) if archive.may_be(known) => return Ok(archive),
            None if self.has_whole_snapshot(identity.volume).await? => {
                return self
                    .claim_as(identity, known.archive_id.unwrap_or_default())
                    .await;
            }
            Some(_) | None => {}
        }
        let order = order_name(identity.volume);
        if !self.has(&order).await? {
            return Err(ArchiveError::OtherArchive(self.url.clone()));
        }
        let archive = self.claim(identity).await?;
        self.request().delete(&order).await?;
        Ok(archive)
    }

    /// Permits the volume's nodes once to use this place instead of the archive that they know.
    ///
    /// # Errors
    /// The store fails.
    pub async fn order_init(&self, volume: VolumeId) -> Result<()> {
        self.request()
            .create(&order_name(volume), Bytes::new())
            .await
            .map(drop)
    }

    /// Tells an archive that has lost `volume.json` from the objects that were written while its mount went away.
    async fn has_whole_snapshot(&self, volume: VolumeId) -> Result<bool> {
        let archive = match self.open(volume).await {
            Err(error) if !error.is_temporary() => return Ok(false),
            archive => archive?,
        };
        let inventory = archive.inventory().await?;
        Ok(archive
            .first_whole(&inventory, inventory.snapshots())
            .await?
            .is_some())
    }
}

impl VolumeArchive {
    /// Whether this can be the archive that `known` describes.
    pub fn may_be(&self, known: &ArchiveSummary) -> bool {
        self.id
            .zip(known.archive_id)
            .is_none_or(|(own, known)| own == known)
    }
}
