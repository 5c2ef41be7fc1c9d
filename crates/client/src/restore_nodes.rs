//! Chooses the nodes of a restore. Unlike a new volume, it cannot wait until all zones are back.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorum::shares::{ZONES, is_enough_for_new_volume};
use quorum::write_quorum;
use types::{Membership, SegmentMember, ShareCount};

use crate::create::{MEMBERS, MEMBERS_PER_ZONE};
use crate::probe::{WaitFor, probe_addresses};
use crate::{ClientConfig, CreateError, NodeReport, choose_membership, choose_nodes};

/// Why no nodes were chosen.
#[derive(Debug, thiserror::Error)]
pub enum RestoreNodesError {
    #[error(transparent)]
    Create(#[from] CreateError),
    #[error("a restore needs four nodes that are ready, of six with at most two in a zone:\n{}", .0.join("\n"))]
    TooFew(Vec<String>),
    #[error(
        "a restore in {count} shares needs {count} nodes in each of three zones, and each share may lack one of its three nodes:\n{}",
        problems.join("\n")
    )]
    TooFewForShares {
        count: ShareCount,
        problems: Vec<String>,
    },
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

/// Does the same for a volume with `count` shares. Each share may lack one of its three holders.
///
/// # Errors
/// See [`RestoreNodesError`].
pub async fn choose_restore_membership(
    config: &ClientConfig,
    count: ShareCount,
) -> Result<Membership, RestoreNodesError> {
    if count == ShareCount::ONE {
        return choose_restore_nodes(config).await.map(Membership::first);
    }
    let problems = match choose_membership(config, count).await {
        Err(CreateError::TooFewForShares { nodes, .. }) => nodes,
        chosen => return Ok(chosen?),
    };
    let reports = probe_addresses(config, None, WaitFor::All)
        .await
        .map_err(CreateError::from)?;
    // An older server would take its segment for one with all pages.
    let knows_shares =
        |report: &&NodeReport| report.status().is_none_or(|status| status.room_bytes.is_some());
    let seats = reports
        .iter()
        .filter(knows_shares)
        .map(|report| seat(report, &reports));
    place_shares(seats.collect(), count).ok_or(RestoreNodesError::TooFewForShares { count, problems })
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
        .flat_map(Membership::all_members)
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

/// Takes the emptiest nodes of the three zones with most ready ones. Nodes whose zone is unknown fill the remaining seats.
fn place_shares(mut seats: Vec<Seat>, count: ShareCount) -> Option<Membership> {
    let per_zone = count.get() as usize;
    seats.sort_by_key(|seat| Reverse(seat.free_bytes));
    let ready = seats.iter().filter(|seat| seat.free_bytes.is_some());
    let ready = Vec::from_iter(ready.map(|seat| seat.member.segment));
    let is_ready = |member: &&SegmentMember| ready.contains(&member.segment);
    let (mut unnamed, mut by_name) = (Vec::new(), BTreeMap::<_, Vec<SegmentMember>>::new());
    for Seat { member, .. } in seats {
        if member.is_unnamed() {
            unnamed.push(member);
            continue;
        }
        let zone = by_name.entry(member.az.clone()).or_default();
        if zone.len() < per_zone && zone.iter().all(|other| other.node != member.node) {
            zone.push(member);
        }
    }
    let mut zones = Vec::from_iter(by_name.into_values());
    zones.sort_by_key(|zone| Reverse((zone.iter().filter(is_ready).count(), zone.len())));
    zones.resize(ZONES, Vec::new());
    let mut absent = 0;
    for zone in &mut zones {
        while zone.len() < per_zone {
            zone.push(unnamed.pop()?);
        }
        // The absent nodes of different zones get different shares, and those of the voters last.
        zone.rotate_left(absent % per_zone);
        absent += per_zone - zone.iter().filter(is_ready).count();
    }
    let membership = Membership::with_shares(zones, count);
    is_enough_for_new_volume(&membership, |segment| ready.contains(&segment)).then_some(membership)
}

#[cfg(test)]
mod tests {
    use types::{AzName, NodeName};

    use super::*;

    /// A name begins with its zone. A node with `-` is down, and `?` is one that no other node knows.
    fn place_four(nodes: &str) -> Option<Membership> {
        let seat = |name: &str| {
            let mut member = SegmentMember::unnamed(name);
            if name != "?" {
                (member.node, member.az) = (NodeName(name.into()), AzName(name[..1].into()));
            }
            let free_bytes = (!name.ends_with(['-', '?'])).then_some(1);
            Seat { member, free_bytes }
        };
        place_shares(nodes.split(' ').map(seat).collect(), 4.try_into().unwrap())
    }

    #[test]
    fn every_share_gets_two_holders_that_are_ready() {
        for nodes in [
            "a0 a1 a2 a3 b0 b1 b2 b3 c0- c1- c2- c3-",
            "a0 a1 a2 a3 b0 b1 b2 b3 ? ? ? ?",
            "a0- a1 a2 a3 b0- b1 b2 b3 c0- ? c2 c3",
        ] {
            let membership = place_four(nodes).unwrap();
            for share in membership.shares() {
                let ready = membership
                    .holders(share)
                    .filter(|holder| !holder.address.ends_with(['-', '?']));
                assert_eq!(ready.count(), 2, "{share} on {nodes}");
            }
        }
    }

    #[test]
    fn shares_are_not_restored_without_a_zone_and_another_node() {
        assert!(place_four("a0 a1 a2 a3 b0 b1 b2 b3- c0- c1- c2- c3-").is_none());
        assert!(place_four("a0 a1 a2 a3 b0 b1 b2 b3 c0 c1 c2").is_none());
    }
}
