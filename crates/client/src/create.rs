//! Creates a volume: chooses six nodes, and makes a segment on each of them.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use quorum::segment::{ANY_CLUSTER, CreateRequest};
use quorum::shares::ZONES;
use types::{AzName, Membership, SegmentId, SegmentMember, Share, ShareCount, VolumeId, VolumeName, Way};

use crate::locate::locate;
use crate::probe::{WaitFor, probe_addresses};
use crate::{
    CallError, ClientConfig, ConfigError, LocateError, NodeAdmin, NodeReport, NodeStatus, VolumeList,
};

pub(crate) const MEMBERS_PER_ZONE: usize = 2;
/// The number of a volume's members while none is being replaced.
pub(crate) const MEMBERS: usize = ZONES * MEMBERS_PER_ZONE;

/// Why no volume was created.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CreateError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("a volume needs {MEMBERS} nodes, but {0} addresses are configured")]
    TooFewAddresses(usize),
    #[error("a new volume needs all six nodes:\n{}", .0.join("\n"))]
    NotReady(Vec<String>),
    #[error("a new volume needs two nodes in each of three zones:\n{}", .0.join("\n"))]
    TooFewZones(Vec<String>),
    #[error("{count} shares need {count} nodes in each of three zones:\n{}", .nodes.join("\n"))]
    TooFewForShares { count: ShareCount, nodes: Vec<String> },
    #[error("two addresses lead to the same node, {0}")]
    SameNode(String),
    #[error("volume {0} already exists")]
    Exists(String),
}

/// A node that can take a segment.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    address: &'a str,
    status: &'a NodeStatus,
}

impl Candidate<'_> {
    fn describe(&self) -> String {
        let NodeStatus { node, az, .. } = self.status;
        format!("{node} ({}) is ready in zone {az}", self.address)
    }

    fn member(&self, segment: SegmentId) -> SegmentMember {
        SegmentMember {
            segment,
            node: self.status.node.clone(),
            az: self.status.az.clone(),
            address: self.address.to_owned(),
            way: Way::Stays,
            share: Share::WHOLE,
        }
    }
}

/// Creates a volume without content, under the configured UUID or a random one. The next steps are [`crate::take_volume`],
/// which finds the volume empty, and [`crate::import_base`]. The system identifier may be
/// [`quorum::segment::ANY_CLUSTER`].
///
/// If six nodes are configured, they become the members. If there are more, the emptiest two of each zone do.
///
/// # Errors
/// See [`CreateError`]. If a node failed midway, a call for the same UUID replaces the remains.
pub async fn create_volume(
    config: &ClientConfig,
    system_identifier: u64,
    name: Option<&VolumeName>,
    progress: &dyn Fn(&str),
) -> Result<VolumeId, CreateError> {
    create_volume_with_shares(config, system_identifier, name, ShareCount::ONE, progress).await
}

/// Like [`create_volume`], with the emptiest `shares` nodes of each zone.
///
/// # Errors
/// See [`CreateError`].
pub async fn create_volume_with_shares(
    config: &ClientConfig,
    system_identifier: u64,
    name: Option<&VolumeName>,
    shares: ShareCount,
    progress: &dyn Fn(&str),
) -> Result<VolumeId, CreateError> {
    create(
        config,
        system_identifier,
        name,
        Placement::Emptiest(shares),
        false,
        progress,
    )
    .await
}

/// Like [`create_volume`], for a temporary volume that the nodes do not archive.
///
/// # Errors
/// See [`CreateError`].
pub async fn create_drill_volume(
    config: &ClientConfig,
    system_identifier: u64,
    name: Option<&VolumeName>,
    progress: &dyn Fn(&str),
) -> Result<VolumeId, CreateError> {
    create_drill_volume_with_shares(config, system_identifier, name, ShareCount::ONE, progress).await
}

/// Like [`create_volume_with_shares`], for a temporary volume that the nodes do not archive.
///
/// # Errors
/// See [`CreateError`].
pub async fn create_drill_volume_with_shares(
    config: &ClientConfig,
    system_identifier: u64,
    name: Option<&VolumeName>,
    shares: ShareCount,
    progress: &dyn Fn(&str),
) -> Result<VolumeId, CreateError> {
    create(
        config,
        system_identifier,
        name,
        Placement::Emptiest(shares),
        true,
        progress,
    )
    .await
}

/// Like [`create_volume`], on the nodes of another volume and with their shares, so that the two can share files.
///
/// # Errors
/// See [`CreateError`]. No member of the other volume may be joining or leaving.
#[doc(hidden)]
pub async fn create_volume_beside(
    config: &ClientConfig,
    other: &Membership,
    name: Option<&VolumeName>,
    is_drill: bool,
) -> Result<VolumeId, CreateError> {
    let moving = other.all_members().filter(|member| member.way != Way::Stays);
    let moving =
        Vec::from_iter(moving.map(|member| format!("{} is joining or leaving the volume", member.node)));
    if !moving.is_empty() {
        return Err(CreateError::NotReady(moving));
    }
    create(
        config,
        ANY_CLUSTER,
        name,
        Placement::Beside(other),
        is_drill,
        &|_| {},
    )
    .await
}

#[derive(Clone, Copy)]
enum Placement<'a> {
    Emptiest(ShareCount),
    Beside(&'a Membership),
}

impl Placement<'_> {
    /// The members' segments are placeholders.
    fn membership(self, reports: &[NodeReport]) -> Result<Membership, CreateError> {
        match self {
            Placement::Emptiest(shares) => {
                let chosen = place_shares(reports, shares)?;
                let members = chosen.iter().map(|node| node.member(SegmentId::random()));
                Ok(first_membership(members.collect(), shares))
            }
            Placement::Beside(other) => Ok(Membership {
                page_members: other.page_members.clone(),
                share_count: other.share_count,
                ..Membership::first(other.members.clone())
            }),
        }
    }
}

async fn create(
    config: &ClientConfig,
    system_identifier: u64,
    name: Option<&VolumeName>,
    placement: Placement<'_>,
    is_drill: bool,
    progress: &dyn Fn(&str),
) -> Result<VolumeId, CreateError> {
    if config.nodes.len() < MEMBERS {
        return Err(CreateError::TooFewAddresses(config.nodes.len()));
    }
    let former_name = match config.volume {
        Some(_) => remove_remains(config).await?,
        None => None,
    };
    let name = name.or(former_name.as_ref());
    let mut reports = probe_addresses(config, None, WaitFor::Most).await?;
    if placement.membership(&reports).is_err() {
        reports = probe_addresses(config, None, WaitFor::All).await?;
    }
    if let Some(other) = name.and_then(|name| VolumeList::of(&reports).named(name).0.pop()) {
        return Err(CreateError::Exists(other.to_string()));
    }
    let mut membership = placement.membership(&reports)?;
    let volume = config.volume.unwrap_or_else(VolumeId::random);
    let names: Vec<&str> = membership
        .all_members()
        .map(|member| member.node.0.as_str())
        .collect();
    progress(&format!("creating volume {volume} on {}", names.join(", ")));
    let admins = membership
        .all_members()
        .map(|member| NodeAdmin::new(&member.address, &config.transport));
    let admins = admins.collect::<Result<Vec<_>, _>>()?;
    let created = join_all(
        admins
            .iter()
            .map(|admin| admin.request_segment(volume, name, 0, is_drill)),
    )
    .await;
    let segments = all_of(&membership, created)?;
    for (member, segment) in membership.all_members_mut().zip(segments) {
        member.segment = segment;
    }
    let assigned = admins
        .iter()
        .zip(membership.all_members())
        .map(|(admin, member)| {
            admin.assign_segment(CreateRequest {
                volume,
                system_identifier,
                membership: membership.clone(),
                segment: member.segment,
            })
        });
    all_of(&membership, join_all(assigned).await)?;
    Ok(volume)
}

/// Chooses the nodes of a new volume as [`create_volume`] does. The members' segments are placeholders.
///
/// # Errors
/// See [`CreateError`].
pub async fn choose_nodes(config: &ClientConfig) -> Result<Vec<SegmentMember>, CreateError> {
    Ok(choose_membership(config, ShareCount::ONE).await?.members)
}

/// Like [`choose_nodes`], for any number of shares.
///
/// # Errors
/// See [`CreateError`].
pub async fn choose_membership(config: &ClientConfig, shares: ShareCount) -> Result<Membership, CreateError> {
    if config.nodes.len() < MEMBERS {
        return Err(CreateError::TooFewAddresses(config.nodes.len()));
    }
    let reports = probe_addresses(config, None, WaitFor::All).await?;
    Placement::Emptiest(shares).membership(&reports)
}

/// With shares, the members come zone by zone.
fn first_membership(members: Vec<SegmentMember>, shares: ShareCount) -> Membership {
    match shares {
        ShareCount::ONE => Membership::first(members),
        _ => Membership::with_shares(
            members.chunks(shares.get() as usize).map(<[_]>::to_vec).collect(),
            shares,
        ),
    }
}

/// Deletes the segments of an interrupted attempt to create the configured volume. Returns the name that it had.
async fn remove_remains(config: &ClientConfig) -> Result<Option<VolumeName>, CreateError> {
    let located = match locate(config, None, None, WaitFor::Most).await {
        Ok(located) if located.is_unfinished() => located,
        Ok(located) => return Err(CreateError::Exists(located.volume.to_string())),
        Err(LocateError::Config(error)) => return Err(error.into()),
        Err(LocateError::TooFewAnswers(problems)) => return Err(CreateError::NotReady(problems)),
        Err(LocateError::NoVolume | LocateError::OtherVolume { .. } | LocateError::SeveralVolumes(_)) => {
            return Ok(None);
        }
    };
    for report in &located.reports {
        let admin = NodeAdmin::new(&report.address, &config.transport)?;
        for status in report.segments() {
            let deleted = admin.delete_empty_segment(located.volume, status.segment).await;
            deleted.map_err(|error| CreateError::NotReady(vec![format!("{} {error}", report.address)]))?;
        }
    }
    Ok(located.name().cloned())
}

/// Returns the answers of the chosen nodes, if all of them have succeeded.
fn all_of<T>(chosen: &Membership, answers: Vec<Result<T, CallError>>) -> Result<Vec<T>, CreateError> {
    let problems = chosen.all_members().zip(&answers).filter_map(|(member, answer)| {
        Some(format!(
            "{} ({}) {}",
            member.node,
            member.address,
            answer.as_ref().err()?
        ))
    });
    let error = CreateError::NotReady(problems.collect());
    answers.into_iter().collect::<Result<_, _>>().or(Err(error))
}

/// Chooses the members' nodes for [`first_membership`].
fn place_shares(reports: &[NodeReport], count: ShareCount) -> Result<Vec<Candidate<'_>>, CreateError> {
    if count == ShareCount::ONE {
        return place(reports);
    }
    let (mut candidates, mut nodes) = sort_out(reports)?;
    let old = candidates.extract_if(.., |node| node.status.room_bytes.is_none());
    nodes.extend(old.map(|node| format!("{} ({}) needs a newer quorumd", node.status.node, node.address)));
    let chosen = emptiest_of_each_zone(candidates.clone(), count.get() as usize);
    if chosen.len() < ZONES * count.get() as usize {
        nodes.extend(candidates.iter().map(Candidate::describe));
        return Err(CreateError::TooFewForShares { count, nodes });
    }
    Ok(chosen)
}

/// Returns the nodes that can take a segment, and a line for each of the others.
fn sort_out(reports: &[NodeReport]) -> Result<(Vec<Candidate<'_>>, Vec<String>), CreateError> {
    let (mut candidates, mut problems, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    for NodeReport { address, outcome } in reports {
        match outcome {
            Err(error) => problems.push(format!("{address} {error}")),
            Ok(status) if status.is_draining => {
                problems.push(format!("{} ({address}) is draining", status.node))
            }
            Ok(status) => {
                if !seen.insert((&status.az, &status.node)) {
                    return Err(CreateError::SameNode(status.node.to_string()));
                }
                candidates.push(Candidate { address, status });
            }
        }
    }
    Ok((candidates, problems))
}

/// Chooses the nodes of a volume without shares, in the order of the reports.
fn place(reports: &[NodeReport]) -> Result<Vec<Candidate<'_>>, CreateError> {
    let (mut candidates, mut problems) = sort_out(reports)?;
    if reports.len() == MEMBERS {
        return if problems.is_empty() {
            Ok(candidates)
        } else {
            Err(CreateError::NotReady(problems))
        };
    }
    let chosen = emptiest_of_each_zone(candidates.clone(), MEMBERS_PER_ZONE);
    if chosen.len() < MEMBERS {
        problems.extend(candidates.iter().map(Candidate::describe));
        return Err(CreateError::TooFewZones(problems));
    }
    candidates.retain(|node| chosen.iter().any(|other| other.address == node.address));
    Ok(candidates)
}

/// Returns the emptiest `per_zone` nodes of each zone, for the three zones in which these have most room.
fn emptiest_of_each_zone(mut candidates: Vec<Candidate<'_>>, per_zone: usize) -> Vec<Candidate<'_>> {
    // Free space counts in whole gigabytes, so that volumes that are still empty spread over the nodes as well.
    let most = candidates
        .iter()
        .map(|node| node.status.free_bytes)
        .max()
        .unwrap_or(0);
    // A token shows only the segments of its own volume.
    let volumes = |status: &NodeStatus| status.volume_count.unwrap_or(0).max(status.segments.len() as u64);
    candidates.sort_by_key(|node| ((most - node.status.free_bytes) >> 30, volumes(node.status)));
    let mut zones: BTreeMap<&AzName, Vec<Candidate<'_>>> = BTreeMap::new();
    let mut chosen = Vec::new();
    for node in candidates {
        let zone = zones.entry(&node.status.az).or_default();
        zone.push(node);
        if zone.len() == per_zone && chosen.len() < ZONES * per_zone {
            chosen.extend_from_slice(zone);
        }
    }
    chosen
}
