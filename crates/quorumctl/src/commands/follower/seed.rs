//! A follower's *seed*: its first pages and log, with the system identifier and the lineage of its source.

use anyhow::{Context, Result, bail};
use archive::VolumeArchive;
use client::{ClientConfig, LocatedVolume, NodeReport, locate_volume, observe_volume};
use quorum::follow::demoted;
use types::{Lsn, Replication, SourceVolume, VolumeId, VolumeName};

use crate::commands::archive::interrupt::interruptible;
use crate::commands::archive::journal::Journal;
use crate::commands::archive::restore::{RestoreFlags, Restored, Restoring, with_next_steps};
use crate::invocation::Invocation;

/// The volume that a follower is to follow.
pub struct Followed {
    pub located: LocatedVolume,
    /// Names the volume.
    pub config: ClientConfig,
}

impl Followed {
    /// Finds the volume of `there`, and checks that its nodes can be followed.
    pub async fn locate(there: &Invocation<'_>) -> Result<Followed> {
        let located = locate_volume(&there.config()?).await.context("--source")?;
        check_nodes(&located.reports).context("--source")?;
        let config = super::own_config(there, &located)?;
        Ok(Followed { located, config })
    }

    /// Returns the volume with the addresses that were given, and those of its members.
    pub fn source(&self) -> SourceVolume {
        SourceVolume {
            volume: self.located.volume,
            nodes: self.config.clone().with_members(&self.located.membership).nodes,
        }
    }

    /// Returns the role of a seed whose log ends at `end`. The lineage is read now, so that it covers all of that log.
    pub async fn replication_at(&self, end: Lsn) -> Result<Replication> {
        let observed = observe_volume(&self.config).await.context("--source")?;
        let inherited = demoted(&observed, self.source());
        Ok(Replication {
            lineage: inherited.lineage.below(end),
            forced_at: None,
            ..inherited
        })
    }
}

/// Refuses nodes that would drop a follower's role, or cannot stream their log.
pub fn check_nodes(reports: &[NodeReport]) -> Result<()> {
    let mut nodes = reports.iter().filter_map(NodeReport::status);
    match nodes.find(|node| !node.knows_followers) {
        Some(old) => bail!("node {} is too old for followers: upgrade its quorumd", old.node),
        None => Ok(()),
    }
}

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
        let journal = Journal::open(&format!("follower {command:?}"))?;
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
        flags: &RestoreFlags,
        new_volume: Option<uuid::Uuid>,
    ) -> Result<Restored> {
        let restoring = Restoring {
            invocation: self.invocation,
            flags,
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
