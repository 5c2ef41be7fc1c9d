//! Shares as commands show them, and the check before a volume gets its first ones.

use anyhow::{Result, ensure};
use clap::Args;
use client::{LocatedVolume, NodeReport};
use serde::Serialize;
use types::{NodeName, Share};

use crate::output::{bytes, table};

/// The consequences of going from one share to more.
pub const CONSEQUENCES: &str = "With shares, each page has three copies in place of six, one in each zone. The log keeps its six.\n\
     Shares are never merged: the only way back is an export.";

#[derive(Args, Debug)]
pub struct ArchiveFlag {
    /// Accept shares without an archive, although the loss of one node in each zone can then lose pages for good
    #[arg(long)]
    without_archive: bool,
}

impl ArchiveFlag {
    /// Checks that a volume on these nodes is archived, unless the user does without. Spares count, because they may become holders.
    pub fn check(&self, reports: &[NodeReport]) -> Result<()> {
        if self.without_archive {
            return Ok(());
        }
        let nodes = reports.iter().filter_map(NodeReport::status);
        let lacking = nodes.filter(|node| node.has_archive != Some(true));
        let lacking = Vec::from_iter(lacking.map(|node| node.node.0.as_str()));
        ensure!(
            lacking.is_empty(),
            "shares need an archive, because they keep three copies of each page in place of six, but these nodes have none: {}; \
             start them with --archive, or accept the risk with --without-archive",
            lacking.join(", ")
        );
        Ok(())
    }

    /// Like [`ArchiveFlag::check`], for a volume that exists.
    pub fn check_volume(&self, located: &LocatedVolume) -> Result<()> {
        ensure!(
            self.without_archive || located.members().all(|(_, status)| !status.is_archive_exempt),
            "shares need an archive, but this volume is never archived; accept the risk with --without-archive"
        );
        self.check(&located.reports)
    }
}

#[derive(Serialize, Debug)]
pub struct ShareRow {
    share: Share,
    holders: Vec<NodeName>,
    /// The holders that answer and have the pages.
    serving: Vec<NodeName>,
    serving_zones: usize,
    /// The pages of one holder.
    bytes: u64,
}

impl ShareRow {
    pub fn all_of(located: &LocatedVolume) -> Vec<ShareRow> {
        let rows = located.shares().into_iter().map(|status| {
            let holders = || status.holders.iter();
            let serving = holders().filter(|holder| status.serving.contains(&holder.segment));
            ShareRow {
                share: status.share,
                holders: holders().map(|holder| holder.node.clone()).collect(),
                serving: serving.map(|holder| holder.node.clone()).collect(),
                serving_zones: status.zones,
                bytes: status.bytes,
            }
        });
        rows.collect()
    }

    pub fn table(rows: &[ShareRow]) -> String {
        let cells = rows.iter().map(|row| {
            let holders = row.holders.iter().map(|node| match row.serving.contains(node) {
                true => node.to_string(),
                false => format!("{node} (not serving)"),
            });
            vec![
                row.share.to_string(),
                bytes(row.bytes),
                row.serving_zones.to_string(),
                Vec::from_iter(holders).join(", "),
            ]
        });
        table(&["SHARE", "PAGES", "ZONES", "HOLDERS"], &Vec::from_iter(cells))
    }
}
