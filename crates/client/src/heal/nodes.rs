//! The healer's requests to nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorum::segment::{CreateRequest, SegmentState};
use quorum::writer::heal::{Candidate, Cause, Condition, MemberView, VolumeView, may_hold, rank_candidates};
use types::{Membership, NodeName, SegmentId, SegmentMember, Share, Way};

use super::CopyProgress;
use crate::appender::Shared;
use crate::channel::NodeClient;
use crate::probe::{WaitFor, probe_nodes, status};
use crate::{CallError, NodeAdmin, NodeReport, NodeStatus, current_name, last_renaming};

/// How long to wait for the status of a member whose stream has just answered.
const STATUS_PATIENCE: Duration = Duration::from_secs(2);

pub(super) struct Nodes {
    shared: Arc<Shared>,
    /// The addresses of former members, which need not be among the configured ones.
    former: BTreeSet<String>,
}

/// Returns the nodes that have answered and take new segments.
pub fn candidates(reports: &[NodeReport]) -> Vec<Candidate> {
    let candidate = |report: &NodeReport| {
        let status = report.status().filter(|status| !status.is_draining)?;
        Some(Candidate {
            node: status.node.clone(),
            az: status.az.clone(),
            address: report.address.clone(),
            free_bytes: status.free_bytes,
        })
    };
    reports.iter().filter_map(candidate).collect()
}

/// Returns the candidates that know shares, the emptiest first. Their `free_bytes` is the size of the largest segment that they take.
pub(crate) fn candidates_for_shares(reports: &[NodeReport]) -> Vec<Candidate> {
    let mut candidates = Vec::from_iter(reports.iter().filter_map(|report| {
        let candidate = candidates(std::slice::from_ref(report)).pop()?;
        let free_bytes = report.status()?.room_bytes?;
        Some(Candidate {
            free_bytes,
            ..candidate
        })
    }));
    candidates.sort_by_key(|candidate| (Reverse(candidate.free_bytes), candidate.node.clone()));
    candidates
}

/// Like [`rank_nodes`], for any member of `membership`. A page member of a zone that has no voters left moves to a zone that has.
pub fn rank_successors(
    membership: &Membership,
    old: &SegmentMember,
    cause: &Cause,
    reports: &[NodeReport],
) -> Vec<Candidate> {
    let members = Vec::from_iter(membership.all_members().cloned());
    let mut ranked = rank_nodes(old, cause, &members, reports);
    if !membership.has_shares() {
        return ranked;
    }
    let zones = BTreeSet::from_iter(membership.members.iter().map(|voter| &voter.az));
    if ranked.is_empty() && !zones.contains(&old.az) {
        for az in zones {
            let moved = SegmentMember {
                az: az.clone(),
                ..old.clone()
            };
            ranked.extend(rank_nodes(&moved, cause, &members, reports));
        }
    }
    let able = candidates_for_shares(reports);
    ranked.retain(|node| {
        may_hold(membership, old, &node.az) && able.iter().any(|it| it.address == node.address)
    });
    ranked
}

/// Returns the nodes that may take the place of `old`, the best one first.
///
/// A node with the name of an unavailable member is a new machine if it answers at another address and lacks the segment. It is
/// preferred, as the old machine would be with a new disk.
pub fn rank_nodes(
    old: &SegmentMember,
    mut cause: &Cause,
    members: &[SegmentMember],
    reports: &[NodeReport],
) -> Vec<Candidate> {
    let mut candidates = candidates(reports);
    if *cause == Cause::Unavailable {
        let is_old_machine = |address: &str| {
            address == old.address
                || reports
                    .iter()
                    .any(|report| report.address == address && report.segment(old.segment).is_some())
        };
        candidates.retain(|candidate| candidate.node != old.node || !is_old_machine(&candidate.address));
        cause = &Cause::Gone;
    }
    rank_candidates(old, cause, members, &candidates)
        .into_iter()
        .cloned()
        .collect()
}

impl Nodes {
    pub fn new(shared: Arc<Shared>) -> Nodes {
        Nodes {
            shared,
            former: BTreeSet::new(),
        }
    }

    /// Notes the members' addresses, in order to retire those that leave.
    pub fn remember(&mut self, membership: &Membership) {
        self.former.extend(addresses(membership));
    }

    /// Returns the view of the members, and the progress of those without pages. Only members whose streams leave a question
    /// open are asked.
    pub async fn inspect(&self) -> (VolumeView, BTreeMap<SegmentId, CopyProgress>) {
        let is_unclear = |member: &MemberView| match member.condition {
            Condition::Voting => !member.indexed.is_valid(),
            condition => condition != Condition::Unavailable,
        };
        let unclear = self
            .shared
            .view()
            .members
            .into_iter()
            .filter(|(_, member)| is_unclear(member));
        let answers = join_all(unclear.map(|(segment, _)| self.status_of(segment))).await;
        let answers: BTreeMap<SegmentId, NodeStatus> = answers.into_iter().flatten().collect();
        let mut view = self.shared.view();
        let mut copies = BTreeMap::new();
        for member in view.membership.all_members() {
            // Another node at the member's address knows nothing about it.
            let node = answers
                .get(&member.segment)
                .filter(|status| status.node == member.node || member.is_unnamed());
            let segment = node.and_then(|node| node.segment(member.segment));
            let seen = view
                .members
                .get_mut(&member.segment)
                .expect("the view has each member");
            seen.condition = match (seen.condition, node, segment) {
                (_, _, Some(segment)) if segment.state == SegmentState::TooNew => Condition::TooNew,
                (Condition::Damaged, None, _) => Condition::Unavailable,
                (Condition::Damaged, Some(_), None) => Condition::Missing,
                (Condition::CatchingUp(_), _, Some(segment)) if segment.is_left_behind => Condition::Damaged,
                (condition, ..) => condition,
            };
            if !seen.indexed.is_valid()
                && matches!(seen.condition, Condition::Voting | Condition::CatchingUp(_))
            {
                let progress = segment.map(|segment| CopyProgress {
                    copied_bytes: segment.copied_bytes,
                    total_bytes: segment.copy_bytes,
                });
                copies.insert(member.segment, progress.unwrap_or_default());
            }
        }
        (view, copies)
    }

    async fn status_of(&self, member: SegmentId) -> Option<(SegmentId, NodeStatus)> {
        let node = self.shared.node_of(member)?;
        let asking = status(
            &node,
            Some(self.shared.attachment().volume),
            &self.shared.transport.timeouts,
        );
        Some((
            member,
            tokio::time::timeout(STATUS_PATIENCE, asking).await.ok()?.ok()?,
        ))
    }

    /// Asks the configured nodes, those of the members, and those at `more` addresses about the volume.
    pub async fn survey(&self, mut more: BTreeSet<String>) -> Vec<NodeReport> {
        let (attachment, transport) = (self.shared.attachment(), &self.shared.transport);
        more.extend(self.shared.configured.borrow().iter().cloned());
        more.extend(addresses(&attachment.membership));
        let nodes = Vec::from_iter(
            more.iter()
                .filter_map(|address| NodeClient::new(address, transport).ok()),
        );
        probe_nodes(
            &nodes,
            Some(attachment.volume),
            &transport.timeouts,
            WaitFor::Most,
        )
        .await
    }

    /// Makes a segment that is ready to join. `reports` tell the volume's name and size.
    pub async fn new_member(
        &self,
        candidate: &Candidate,
        share: Share,
        reports: &[NodeReport],
    ) -> Result<SegmentMember, CallError> {
        let attachment = self.shared.attachment();
        let peers = || reports.iter().flat_map(NodeReport::segments);
        let name = current_name(peers());
        let bytes = peers()
            .filter(|peer| peer.share.is_none_or(|store| store.covers(share)))
            .map(|peer| peer.counters.page_store_bytes)
            .max()
            .unwrap_or_default();
        let admin = self.admin(&candidate.address);
        let segment = admin.new_segment(attachment.volume, name, bytes).await?;
        let request = CreateRequest {
            volume: attachment.volume,
            system_identifier: attachment.facts.system_identifier,
            membership: attachment.membership,
            segment,
        };
        admin.assign_segment(request).await?;
        Ok(SegmentMember {
            segment,
            node: candidate.node.clone(),
            az: candidate.az.clone(),
            address: candidate.address.clone(),
            way: Way::Joins,
            share,
        })
    }

    /// Retires the volume's segments that are not members, and returns their nodes. A segment that a later holder has made
    /// refuses. The members get the volume's last renaming first, so that it does not leave with the others.
    pub async fn retire_others(&mut self) -> Vec<NodeName> {
        let attachment = self.shared.attachment();
        let mut retired = Vec::new();
        let reports = self.survey(self.former.clone()).await;
        self.spread_name(&reports).await;
        for report in reports {
            let mut is_done = report.outcome.is_ok();
            for status in report.segments() {
                // Without a membership, it may be a later holder's. Its node removes it if it does not get one.
                let is_new = status.state == SegmentState::Unassigned;
                if is_new
                    || status.volume != Some(attachment.volume)
                    || attachment.membership.member(status.segment).is_some()
                {
                    continue;
                }
                match self
                    .admin(&report.address)
                    .retire_segment(attachment.context(status.segment))
                    .await
                {
                    Ok(()) => retired.push(status.node.clone()),
                    Err(_) => is_done = false,
                }
            }
            if is_done {
                self.former.remove(&report.address);
            }
        }
        retired
    }

    async fn spread_name(&self, reports: &[NodeReport]) {
        let Some(last) = last_renaming(reports.iter().flat_map(NodeReport::segments)) else {
            return;
        };
        let volume = self.shared.attachment().volume;
        for report in reports {
            for status in report.segments() {
                if status.renaming.as_ref() != Some(last) {
                    // The next round tries again.
                    drop(
                        self.admin(&report.address)
                            .rename(volume, status.segment, last)
                            .await,
                    );
                }
            }
        }
    }

    fn admin(&self, address: &str) -> NodeAdmin {
        NodeAdmin::new(address, &self.shared.transport).expect("the node has answered at this address")
    }
}

fn addresses(membership: &Membership) -> impl Iterator<Item = String> {
    membership.all_members().map(|member| member.address.clone())
}
