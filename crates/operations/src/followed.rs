//! The source of a follower.

use anyhow::{Context as _, Result, bail};
use client::{ClientConfig, LocatedVolume, NodeReport, locate_volume, observe_volume};
use quorum::follow::demoted;
use types::{Lsn, Replication, SourceVolume};

use crate::Context;

/// The volume that a follower is to follow.
pub struct Followed {
    pub located: LocatedVolume,
    /// Names the volume.
    pub config: ClientConfig,
}

impl Followed {
    /// Finds the volume of `there`, and checks that its nodes can be followed.
    pub async fn locate(there: Context<'_>) -> Result<Followed> {
        let located = locate_volume(&there.config()?).await.context("--source")?;
        check_nodes(&located.reports).context("--source")?;
        let config = there.with_volume(located.volume).config()?;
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
