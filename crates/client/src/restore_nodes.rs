//! Chooses the nodes of a restore. Unlike a new volume, it cannot wait until all zones are back.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorum::write_quorum;
use types::SegmentMember;

use crate::create::{MEMBERS, MEMBERS_PER_ZONE};
use crate::probe::{WaitFor, probe_addresses};
use crate::{ClientConfig, CreateError, NodeReport, choose_nodes};

/// Why no nodes were chosen.
#[derive(Debug, thiserror::Error)]
pub enum RestoreNodesError {
    #[error(transparent)]
    Create(#[from] CreateError),
    #[error("a restore needs four nodes that are ready, of six with at most two in a zone:\n{}", .0.join("\n"))]
    TooFew(Vec<String>),
}

struct Seat {
    member: SegmentMember,
    /// `None` if the node is down or draining.
    free_bytes: Option<u64>,
}

/// Like [`choose_nodes`], but two of the six may be down or draining. Healing gives them their segments later.
///
/// # Errors
/// See [`RestoreNodesError`].
pub async fn choose_restore_nodes(config: &ClientConfig) -> Result<Vec<SegmentMember>, RestoreNodesError> {
    let problems = match choose_nodes(config).await {
        Err(CreateError::NotReady(problems) | CreateError::TooFewZones(problems)) => problems,
        chosen => return Ok(chosen?),
    };
    let reports = probe_addresses(config, None, WaitFor::All)
        .await
        .map_err(CreateError::from)?;
    place(reports.iter().map(|report| seat(report, &reports)).collect())
        .ok_or(RestoreNodesError::TooFew(problems))
}

/// The name and the zone of a silent node come from the memberships of other volumes.
fn seat(report: &NodeReport, all: &[NodeReport]) -> Seat {
    let memberships = all
        .iter()
        .flat_map(NodeReport::segments)
        .filter_map(|status| status.membership.as_ref());
    let has_moved = |member: &SegmentMember| {
        all.iter()
            .filter_map(NodeReport::status)
            .any(|status| status.node == member.node)
    };
    let known = memberships
        .flat_map(|membership| &membership.members)
        .find(|member| member.address == report.address && !member.is_unnamed() && !has_moved(member));
    let answered = report.status().map(|status| (&status.node, &status.az));
    let mut member = SegmentMember::unnamed(&report.address);
    if let Some((node, az)) = answered.or(known.map(|known| (&known.node, &known.az))) {
        (member.node, member.az) = (node.clone(), az.clone());
    }
    Seat {
        member,
        free_bytes: report
            .status()
            .filter(|status| !status.is_draining)
            .map(|status| status.free_bytes),
    }
}

/// Of more than six nodes, takes the emptiest ones, and at most two of a zone.
fn place(mut seats: Vec<Seat>) -> Option<Vec<SegmentMember>> {
    if seats.len() > MEMBERS {
        seats.sort_by_key(|seat| (Reverse(seat.free_bytes), seat.member.is_unnamed()));
        let mut taken = BTreeMap::new();
        seats.retain(|seat| {
            let count = taken.entry(seat.member.az.clone()).or_insert(0);
            *count += 1;
            *count <= MEMBERS_PER_ZONE
        });
        seats.truncate(MEMBERS);
    }
    let ready = seats.iter().filter(|seat| seat.free_bytes.is_some()).count();
    (seats.len() == MEMBERS && ready >= write_quorum(MEMBERS))
        .then(|| seats.into_iter().map(|seat| seat.member).collect())
}
