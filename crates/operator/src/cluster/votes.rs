//! Finds out whether each node's copies vote, or serve their shares. This opens no segment. Writers and the supervisor heal what is missing.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use client::{
    ClientConfig, LocatedVolume, NodeAdmin, NodeReport, SegmentStatus, VolumeList, is_complete_copy, probe,
};
use futures::future::join_all;
use quorum::catch_up::PeerReport;
use quorum::shares::{ZONES, zones};
use types::{SegmentMember, VolumeId, Way};

use super::objects::pod_name;
use super::rollout::MAX_MISSING;

/// How much log a copy may lack while a writer runs, because the members answer at different moments.
const MAX_LAG_BYTES: u64 = 16 << 20;

/// The result of one survey. Nodes are known by their names.
#[derive(Default)]
pub struct Votes {
    pub silent: BTreeSet<String>,
    /// The first reason why a node does not fully vote.
    pub problems: BTreeMap<String, String>,
    /// The nodes on which no volume has a member. It is empty if too few nodes answer to tell.
    pub spares: BTreeSet<String>,
    pub draining: BTreeSet<String>,
    pub with_segments: BTreeSet<String>,
}

impl Votes {
    /// A node that has no disk yet cannot hide a volume.
    pub async fn survey(config: &ClientConfig, has_disk: impl Fn(&str) -> bool) -> Result<Votes> {
        let announced = join_all(
            config
                .nodes
                .iter()
                .map(|address| announced_volumes(config, address)),
        );
        let (reports, announced) = tokio::join!(probe(config), announced);
        Ok(Votes::count(
            &reports?,
            &announced.into_iter().flatten().flatten().collect(),
            has_disk,
        ))
    }

    fn count(
        reports: &[NodeReport],
        announced: &BTreeSet<(String, VolumeId)>,
        has_disk: impl Fn(&str) -> bool,
    ) -> Votes {
        let mut votes = Votes::default();
        for report in reports {
            if let Err(error) = &report.outcome {
                votes.silent.insert(pod_name(&report.address).to_owned());
                votes.note(pod_name(&report.address), format!("it {error}"));
            }
            let name = || pod_name(&report.address).to_owned();
            votes
                .draining
                .extend(report.status().is_some_and(|it| it.is_draining).then(name));
            votes
                .with_segments
                .extend((!VolumeList::of(std::slice::from_ref(report)).0.is_empty()).then(name));
        }
        let hidden = votes.silent.iter().filter(|name| has_disk(name)).count();
        if hidden > MAX_MISSING {
            for report in reports {
                votes.note(
                    pod_name(&report.address),
                    "too few nodes answer to check its copies".to_owned(),
                );
            }
            return votes;
        }
        votes.spares = reports
            .iter()
            .map(|report| pod_name(&report.address).to_owned())
            .collect();
        for listed in VolumeList::of(reports).0 {
            let Some(located) = LocatedVolume::among(reports, listed.volume) else {
                continue;
            };
            // Neither an interrupted creation nor the remains of a deletion would ever get six copies.
            if located.members().all(|(_, status)| status.base.is_none())
                || located.members().count() + hidden <= MAX_MISSING
            {
                continue;
            }
            for member in located.membership.all_members() {
                votes.spares.remove(&member.node.0);
                let is_announced = announced.contains(&(member.node.0.clone(), listed.volume))
                    || has_relay(&located, member);
                if let Some(problem) = problem(&located, member, is_announced) {
                    votes.note(&member.node.0, format!("its copy of volume {listed} {problem}"));
                }
            }
            // A holder that has a problem of its own is noted above. This finds a zone without any holder.
            let membership = &located.membership;
            for share in membership
                .shares()
                .into_iter()
                .filter(|_| membership.has_shares())
            {
                if zones(membership, share, |_| true) < ZONES {
                    for member in membership.holders(share) {
                        votes.note(
                            &member.node.0,
                            format!("share {share} of volume {listed} lacks a zone"),
                        );
                    }
                }
            }
        }
        votes
    }

    fn note(&mut self, node: &str, problem: String) {
        self.problems.entry(node.to_owned()).or_insert(problem);
    }
}

/// Returns the volumes whose servers have lately reached a node, each with the node's name.
async fn announced_volumes(config: &ClientConfig, address: &str) -> Option<Vec<(String, VolumeId)>> {
    let node = NodeAdmin::new(address, &config.transport).ok()?;
    let servers = node.health().await.ok()??.servers;
    Some(
        servers
            .iter()
            .map(|server| (pod_name(address).to_owned(), server.volume))
            .collect(),
    )
}

fn problem(located: &LocatedVolume, member: &SegmentMember, is_announced: bool) -> Option<&'static str> {
    let Some(status) = located.status(member.segment) else {
        return Some("is missing");
    };
    let is_voter = located.membership.is_voter(member.segment);
    if member.way != Way::Stays {
        Some(if is_voter {
            "is being replaced"
        } else {
            "is joining or leaving its share"
        })
    } else if !is_complete_copy(status) {
        Some("lacks pages, or cannot be written")
    } else if is_behind(located, status) {
        Some("is catching up")
    } else if is_voter && has_writer(located) && (status.lease_remaining.is_zero() || !is_announced) {
        // Peers keep a copy up to date even while the writer's DNS cache has the pod's former address. The lease alone does not
        // show that, because a node assumes one when it opens a segment.
        Some("has not been reached by its writer")
    } else {
        None
    }
}

/// A follower's relay takes the place of a writer, and leaves reports instead of announcing itself.
fn has_relay(located: &LocatedVolume, member: &SegmentMember) -> bool {
    let mut listings = located
        .status(member.segment)
        .into_iter()
        .flat_map(|it| &it.followers);
    listings.any(|it| it.report.volume == located.volume && it.is_current())
}

fn has_writer(located: &LocatedVolume) -> bool {
    located
        .members()
        .filter(|(_, status)| !status.lease_remaining.is_zero())
        .count()
        > MAX_MISSING
}

fn is_behind(located: &LocatedVolume, status: &SegmentStatus) -> bool {
    let allowed_lag = if has_writer(located) { MAX_LAG_BYTES } else { 0 };
    // A copy that has missed an epoch may end with log that was cut.
    let own = PeerReport {
        history: status.history.clone(),
        scl: status.scl,
        vdl: status.vdl,
    };
    located
        .members()
        .any(|(_, other)| other.vdl.bytes_since(own.needs_log_from(&other.history)) > allowed_lag)
}
