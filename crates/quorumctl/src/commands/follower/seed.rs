//! A follower's *seed*: its first pages and log, with the system identifier and the lineage of its source.

use anyhow::Result;
use archive::VolumeArchive;
use operations::archive::journal::Journal;
use operations::archive::restore::{Request, Restored, Restoring};
use operations::followed::Followed;
use types::{VolumeId, VolumeName};

use crate::commands::archive::interrupt::interruptible;
use crate::commands::archive::restore::with_next_steps;
use crate::invocation::Invocation;

/// A seed that is restored from an archive.
pub struct RestoredSeed<'a> {
    invocation: &'a Invocation<'a>,
    source: &'a Followed,
    name: Option<VolumeName>,
    journal: Journal,
}

impl<'a> RestoredSeed<'a> {
    /// Locks the journal of the seed with this name, or of the one that replaces the volume `replaced`.
    pub fn open(
        invocation: &'a Invocation<'a>,
        source: &'a Followed,
        name: Option<VolumeName>,
        replaced: Option<VolumeId>,
    ) -> Result<RestoredSeed<'a>> {
        let command = (invocation.addresses()?, source.located.volume, &name, replaced);
        let journal = Journal::open(invocation.context(), &format!("follower {command:?}"))?;
        Ok(RestoredSeed {
            invocation,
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
            context: self.invocation.context(),
            request,
            archive,
            name: self.name.clone(),
            new_volume,
            drill: None,
            follows: Some(self.source),
        };
        let outcome = interruptible(restoring.run(&self.journal)).await;
        let restored = outcome.map_err(|error| with_next_steps(error, &self.journal))?;
        self.journal.remove()?;
        for node in &restored.missing_nodes {
            eprintln!("quorumctl: the follower has no segment on {node} yet; its relay repairs that");
        }
        Ok(restored)
    }
}
