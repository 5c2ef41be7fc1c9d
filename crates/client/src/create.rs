//! Creates a volume: chooses six nodes, and makes a segment on each of them.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use quorum::segment::CreateRequest;
use types::{AzName, Membership, SegmentId, SegmentMember, VolumeId, VolumeName, Way};

use crate::locate::locate;
use crate::probe::{WaitFor, probe_addresses};
use crate::{
    CallError, ClientConfig, ConfigError, LocateError, NodeAdmin, NodeReport, NodeStatus, VolumeList,
};

const ZONES: usize = 3;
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
    fn member(&self, segment: SegmentId) -> SegmentMember {
        SegmentMember {
            segment,
            node: self.status.node.clone(),
            az: self.status.az.clone(),
            address: self.address.to_owned(),
            way: Way::Stays,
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
    create(config, system_identifier, name, false, progress).await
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
    create(config, system_identifier, name, true, progress).await
}

async fn create(
    config: &ClientConfig,
    system_identifier: u64,
    name: Option<&VolumeName>,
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
    if place(&reports).is_err() {
        reports = probe_addresses(config, None, WaitFor::All).await?;
    }
    if let Some(other) = name.and_then(|name| VolumeList::of(&reports).named(name).0.pop()) {
        return Err(CreateError::Exists(other.to_string()));
    }
    let chosen = place(&reports)?;
    let volume = config.volume.unwrap_or_else(VolumeId::random);
    let names: Vec<&str> = chosen.iter().map(|node| node.status.node.0.as_str()).collect();
    progress(&format!("creating volume {volume} on {}", names.join(", ")));
    let admins = chosen
        .iter()
        .map(|node| NodeAdmin::new(node.address, &config.transport));
    let admins = admins.collect::<Result<Vec<_>, _>>()?;
    let created = join_all(
        admins
            .iter()
            .map(|admin| admin.request_segment(volume, name, 0, is_drill)),
    )
    .await;
    let members = chosen
        .iter()
        .zip(all_of(&chosen, created)?)
        .map(|(node, segment)| node.member(segment));
    let membership = Membership::first(members.collect());
    let assigned = admins.iter().zip(&membership.members).map(|(admin, member)| {
        admin.assign_segment(CreateRequest {
            volume,
            system_identifier,
            membership: membership.clone(),
            segment: member.segment,
        })
    });
    all_of(&chosen, join_all(assigned).await)?;
    Ok(volume)
}

/// Chooses the nodes of a new volume as [`create_volume`] does. The members' segments are placeholders.
///
/// # Errors
/// See [`CreateError`].
pub async fn choose_nodes(config: &ClientConfig) -> Result<Vec<SegmentMember>, CreateError> {
    if config.nodes.len() < MEMBERS {
        return Err(CreateError::TooFewAddresses(config.nodes.len()));
    }
    let reports = probe_addresses(config, None, WaitFor::All).await?;
    Ok(place(&reports)?
        .iter()
        .map(|node| node.member(SegmentId::random()))
        .collect())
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
fn all_of<T>(chosen: &[Candidate<'_>], answers: Vec<Result<T, CallError>>) -> Result<Vec<T>, CreateError> {
    let problems = chosen.iter().zip(&answers).filter_map(|(node, answer)| {
        Some(format!(
            "{} ({}) {}",
            node.status.node,
            node.address,
            answer.as_ref().err()?
        ))
    });
    let error = CreateError::NotReady(problems.collect());
    answers.into_iter().collect::<Result<_, _>>().or(Err(error))
}

/// Chooses the members' nodes, in the order of the reports.
fn place(reports: &[NodeReport]) -> Result<Vec<Candidate<'_>>, CreateError> {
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
    if reports.len() == MEMBERS {
        return if problems.is_empty() {
            Ok(candidates)
        } else {
            Err(CreateError::NotReady(problems))
        };
    }
    let chosen = emptiest_of_each_zone(candidates.clone());
    if chosen.len() < MEMBERS {
        let ready = |node: &Candidate<'_>| {
            format!(
                "{} ({}) is ready in zone {}",
                node.status.node, node.address, node.status.az
            )
        };
        problems.extend(candidates.iter().map(ready));
        return Err(CreateError::TooFewZones(problems));
    }
    candidates.retain(|node| chosen.contains(&node.address));
    Ok(candidates)
}

/// Returns the addresses of the emptiest two nodes of each zone, for the three zones in which these have most room.
fn emptiest_of_each_zone(mut candidates: Vec<Candidate<'_>>) -> Vec<&str> {
    // Free space counts in whole gigabytes, so that volumes that are still empty spread over the nodes as well.
    let most = candidates
        .iter()
        .map(|node| node.status.free_bytes)
        .max()
        .unwrap_or(0);
    // A token shows only the segments of its own volume.
    let volumes = |status: &NodeStatus| status.volume_count.unwrap_or(0).max(status.segments.len() as u64);
    candidates.sort_by_key(|node| ((most - node.status.free_bytes) >> 30, volumes(node.status)));
    let mut zones: BTreeMap<&AzName, Vec<&str>> = BTreeMap::new();
    let mut chosen = Vec::new();
    for node in candidates {
        let zone = zones.entry(&node.status.az).or_default();
        zone.push(node.address);
        if zone.len() == MEMBERS_PER_ZONE && chosen.len() < MEMBERS {
            chosen.extend_from_slice(zone);
        }
    }
    chosen
}
