//! Deletes a database's volume.
//!
//! A write quorum gets a record of the stage `Deleting` before any segment goes. The segments that miss both are fewer than a read
//! quorum, so no supervisor takes them for a database. This one deletes them when their nodes are back.

use std::time::Duration;

use api::Problem;
use client::{DeleteError, delete_volume, forget_follower};
use types::{SourceVolume, VolumeId};

use super::Volumes;
use crate::record::{Record, Stage};

/// How long a deletion waits for the source of a follower.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

impl Volumes {
    /// Deletes a volume and frees its name, even if two of its nodes are down.
    ///
    /// # Errors
    /// `conflict` while a writer runs; `unavailable` if too few nodes answer.
    pub async fn delete(&self, volume: VolumeId) -> Result<(), Problem> {
        self.0.steps.cancel(volume);
        let record = self.catalog().get(volume).cloned();
        if let Some(record) = record {
            self.save(&Record {
                stage: Stage::Deleting,
                ..record
            })
            .await?;
        }
        self.0.relays.stop(volume).await;
        if let Some(source) = self.source(volume) {
            self.leave_source(&source, volume).await;
        }
        match delete_volume(&self.config(Some(volume))?, volume).await {
            Ok(_) => {}
            Err(error @ DeleteError::OwnerAlive(_)) => return Err(Problem::conflict(error)),
            Err(error @ (DeleteError::Config(_) | DeleteError::Locate(_))) => {
                if !self.reaches_nearly_all().await? {
                    return Err(Problem::unavailable(error));
                }
            }
        }
        self.catalog().mark_deleted(volume).map_err(Problem::unavailable)
    }

    /// Makes a source forget its follower. Otherwise its `doctor` names the command for that.
    async fn leave_source(&self, source: &SourceVolume, follower: VolumeId) {
        let leaving = async {
            forget_follower(&self.source_config(source).ok()?, follower)
                .await
                .ok()
        };
        if !matches!(tokio::time::timeout(SOURCE_TIMEOUT, leaving).await, Ok(Some(_))) {
            tracing::warn!(%follower, source = %source.volume, "the source may still miss its deleted follower");
        }
    }

    /// Whether a deletion would leave fewer segments than a read quorum, so that it needs no record.
    pub(super) async fn reaches_nearly_all(&self) -> Result<bool, Problem> {
        Ok(self.survey(Duration::ZERO).await?.is_nearly_complete())
    }

    /// Deletes the remaining segments of a volume, if it is marked as deleted.
    pub(super) async fn finish_deletion(&self, volume: VolumeId) -> Result<(), Problem> {
        if !self.catalog().deleted.contains(&volume) {
            return Ok(());
        }
        match delete_volume(&self.config(Some(volume))?, volume).await {
            // The mark stays until all nodes report that the volume is gone.
            Ok(_) | Err(DeleteError::Locate(_)) => Ok(()),
            Err(error @ (DeleteError::Config(_) | DeleteError::OwnerAlive(_))) => {
                Err(Problem::unavailable(error))
            }
        }
    }
}
