//! Deletes the whole archive of a volume. This needs no key, and may be repeated after an interruption.

use bytes::Bytes;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use types::{Lsn, SegmentId, VolumeId};
use uuid::Uuid;

use crate::loans::{LENDERS, may_remain};
use crate::resume::order_name;
use crate::volume::claim_name;
use crate::{Archive, ArchiveError, Result};

const VOTE_PREFIX: &str = "expired.";
/// How many objects to delete at a time.
const DELETIONS_IN_FLIGHT: usize = 16;

/// A member of a volume, as it was when it was deleted.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DeletedMember {
    pub volume: VolumeId,
    pub segment: SegmentId,
    /// `None` if it had not learned it.
    pub archive_id: Option<Uuid>,
    /// The end of its log. An archive that goes further belongs to a volume that has lived on.
    pub end: Lsn,
    /// The write quorum of its membership. With so many members deleted, the rest cannot even be read.
    pub quorum: usize,
}

impl Archive {
    /// Deletes all objects of a volume that no node archives any longer, except the files that other volumes have borrowed.
    ///
    /// # Errors
    /// The store fails.
    pub async fn delete_volume(&self, volume: VolumeId) -> Result<()> {
        // No snapshot outlasts its files, and a repeated call finds lenders, name and votes.
        let stage = |name: &str| match name {
            _ if name.contains("/snapshots/") => 0,
            _ if name == claim_name(volume) => 2,
            _ if name.contains(VOTE_PREFIX) => 3,
            _ => 1,
        };
        self.request().delete(&order_name(volume)).await?;
        for current in 0..=3 {
            let objects = self.request().list(&volume.to_string()).await?;
            let mut names = Vec::from_iter(objects.into_iter().map(|(name, _)| name));
            if current == 1 {
                self.release_files(volume, &names).await?;
            }
            names.retain(|name| stage(name) <= current && !may_remain(name));
            self.delete_all(&names).await?;
        }
        // A borrower that has ended its loan meanwhile has taken the volume for alive.
        self.settle_with(volume).await
    }

    /// Gives up the borrowed and the own files of a volume without snapshots. `names` are the full names of its objects.
    async fn release_files(&self, volume: VolumeId, names: &[String]) -> Result<()> {
        let prefix = format!("{volume}/{LENDERS}");
        for lender in names
            .iter()
            .filter_map(|name| name.strip_prefix(&prefix)?.parse().ok())
        {
            self.settle_with(VolumeId(lender)).await?;
        }
        self.delete_unlent_files(volume).await
    }

    pub(crate) async fn delete_all(&self, names: &[String]) -> Result<()> {
        for batch in names.chunks(DELETIONS_IN_FLIGHT) {
            try_join_all(batch.iter().map(|name| self.request().delete(name))).await?;
        }
        Ok(())
    }

    /// Votes to delete the archive, and deletes it if a quorum has voted. Returns whether it did. One node cannot tell a deleted
    /// volume from an idle one that has moved to other nodes.
    ///
    /// # Errors
    /// The store fails, or the description of the archive cannot be read.
    pub async fn vote_for_deletion(&self, member: &DeletedMember) -> Result<bool> {
        let DeletedMember {
            volume, segment, end, ..
        } = *member;
        let claim = match self.read_claim(volume).await {
            Ok(claim) if member.archive_id.is_none_or(|id| id == claim.archive_id) => claim,
            Ok(_) | Err(ArchiveError::Missing(_)) => return Ok(false),
            Err(error) => return Err(error),
        };
        let vote = format!("{volume}/{VOTE_PREFIX}{:016X}.{segment}", end.0);
        self.request().create(&vote, Bytes::new()).await?;
        let inventory = self.list_of(&claim.identity, "").await?;
        let ends = inventory
            .below(VOTE_PREFIX)
            .filter_map(|(name, _)| u64::from_str_radix(name.split('.').nth(1)?, 16).ok());
        // Another member may have just deleted all but this vote.
        let is_due = ends.filter(|end| Lsn(*end) >= inventory.end()).count() >= member.quorum
            || (!inventory.end().is_valid() && !self.has(&claim_name(volume)).await?);
        if is_due {
            self.delete_volume(volume).await?;
        }
        Ok(is_due)
    }
}
