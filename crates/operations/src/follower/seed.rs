//! A follower's *seed*: its first pages and log, with the system identifier and the lineage of its source.

use anyhow::Result;
use archive::VolumeArchive;
use types::{VolumeId, VolumeName};

use crate::Context;
use crate::archive::journal::Journal;
use crate::archive::restore::{Request, Restored, Restoring};
use crate::followed::Followed;

/// A seed that is restored from an archive.
pub struct RestoredSeed<'a> {
    context: Context<'a>,
    source: &'a Followed,
    name: Option<VolumeName>,
    pub journal: Journal,
}

impl<'a> RestoredSeed<'a> {
    /// Locks the journal of the seed with this name, or of the one that replaces the volume `replaced`.
    pub fn open(
        context: Context<'a>,
        source: &'a Followed,
        name: Option<VolumeName>,
        replaced: Option<VolumeId>,
    ) -> Result<RestoredSeed<'a>> {
        let command = (context.config()?.nodes, source.located.volume, &name, replaced);
        let journal = Journal::open(context, &format!("follower {command:?}"))?;
        Ok(RestoredSeed {
            context,
            source,
            name,
            journal,
        })
    }

    /// Whether an earlier command has been interrupted.
    pub fn is_begun(&self) -> bool {
        self.journal.load().is_some()
    }

    /// Begins or continues the restore.
    pub async fn restore(
        &self,
        archive: VolumeArchive,
        request: &Request,
        new_volume: Option<uuid::Uuid>,
    ) -> Result<Restored> {
        let restoring = Restoring {
            context: self.context,
            request,
            archive,
            name: self.name.clone(),
            new_volume,
            drill: None,
            follows: Some(self.source),
        };
        let restored = restoring.run(&self.journal).await?;
        self.journal.remove()?;
        for node in &restored.missing_nodes {
            self.context.warn(format!(
                "the follower has no segment on {node} yet; its relay repairs that"
            ));
        }
        Ok(restored)
    }
}
