//! Asks the members of a volume for the state of its archive.

use types::{ArchiveReport, Membership, VolumeId};

use crate::channel::NodeClient;
use crate::probe::{WaitFor, probe_nodes};
use crate::{SegmentStatus, Transport};

/// Connections to the members, which are kept from one query to the next.
#[derive(Default)]
pub struct ArchiveWatch {
    nodes: Vec<NodeClient>,
}

impl ArchiveWatch {
    /// Returns the newest report, with the problem of any member. `None` if no member that answers archives the volume.
    pub async fn query(
        &mut self,
        volume: VolumeId,
        membership: &Membership,
        transport: &Transport,
    ) -> Option<ArchiveReport> {
        let addresses = || membership.all_members().map(|member| &member.address);
        if !self.nodes.iter().map(|node| &node.address).eq(addresses()) {
            self.nodes = addresses()
                .filter_map(|address| NodeClient::new(address, transport).ok())
                .collect();
        }
        let answers = probe_nodes(&self.nodes, Some(volume), &transport.timeouts, WaitFor::Most).await;
        let members = answers
            .iter()
            .flat_map(|answer| answer.segments())
            .filter(|status| membership.member(status.segment).is_some());
        let report = ArchiveWatch::combine(members);
        if report.is_none() {
            self.nodes.clear();
        }
        report
    }

    /// Does the same with answers that the caller has already.
    pub fn combine<'a>(members: impl Iterator<Item = &'a SegmentStatus>) -> Option<ArchiveReport> {
        let mut reports: Vec<_> = members
            .filter_map(|status| Some((&status.node, status.archive.as_ref()?)))
            .collect();
        // A member that has failed knows the reason. The others only know that the archive is late.
        reports.sort_by_key(|(_, report)| (report.snapshot_share.is_some(), report.can_upload));
        let problem = reports
            .iter()
            .find_map(|(node, report)| Some(format!("node {node}: {}", report.problem.as_ref()?)));
        let reports = reports.iter().map(|(_, report)| *report);
        let newest = reports
            .clone()
            .max_by_key(|report| (report.revision, report.lag))?;
        let listed = reports
            .clone()
            .max_by_key(|report| (&report.listing, report.revision, report.lag))?;
        Some(ArchiveReport {
            problem,
            summary: listed.summary.with_wal_of(&newest.summary),
            listing: listed.listing.clone(),
            overdue_share: reports.clone().find_map(|report| report.overdue_share),
            ..newest.clone()
        })
    }
}
