//! Finds a volume, its highest membership, and the nodes at which its members answer.
//!
//! The configured nodes are only where the search begins: some are spares, and some may have been replaced. The search
//! continues at the addresses of the highest membership that any segment reports, until no higher one appears.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorum::follow::{FollowerListing, LossBound, SavedBound};
use quorum::quota::{QuotaReport, QuotaUsage};
use quorum::segment::SegmentState;
use quorum::values::DatabaseRecord;
use quorum::{QuorumSet, write_quorum};
use types::{Membership, SegmentId, SegmentMember, VolumeId, VolumeName};

use crate::channel::NodeClient;
use crate::create::MEMBERS;
use crate::probe::{GRACE, WaitFor, probe_nodes, status};
use crate::shares::ShareStatus;
use crate::{
    CallError, ClientConfig, ConfigError, NodeReport, NodeStatus, SegmentStatus, VolumeList, current_name,
};

/// How many addresses to query besides the configured ones.
const MAX_FOLLOWED: usize = 256;

/// Why a volume was not found.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LocateError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("the nodes keep no volume")]
    NoVolume,
    #[error("the nodes keep another volume, but not {expected}; they list {found}")]
    OtherVolume { expected: VolumeId, found: VolumeList },
    #[error(
        "the nodes keep several volumes: {0}; choose one with the setting pg_quorum.volume, or with --volume for quorumctl"
    )]
    SeveralVolumes(VolumeList),
    /// What each node reported.
    #[error("too few storage nodes answered to find the volume:\n{}", .0.join("\n"))]
    TooFewAnswers(Vec<String>),
}

/// A volume, and what the nodes have reported about it.
#[derive(Clone, Debug)]
pub struct LocatedVolume {
    pub volume: VolumeId,
    /// The highest membership that a segment has reported.
    pub membership: Membership,
    /// The configured addresses come first. Every member has answered at one of these addresses, or its own is among them.
    pub reports: Vec<NodeReport>,
    /// In the order of `reports`. Empty after [`LocatedVolume::among`].
    nodes: Vec<NodeClient>,
}

impl LocatedVolume {
    /// Finds a volume in reports that the caller has already, so that no segment is opened.
    pub fn among(reports: &[NodeReport], volume: VolumeId) -> Option<LocatedVolume> {
        let narrow = |status: &NodeStatus| {
            let own = status
                .segments
                .iter()
                .filter(|segment| segment.volume == Some(volume));
            Box::new(NodeStatus {
                node: status.node.clone(),
                az: status.az.clone(),
                segments: own.cloned().collect(),
                ..*status
            })
        };
        let reports = Vec::from_iter(reports.iter().map(|report| NodeReport {
            address: report.address.clone(),
            outcome: report.outcome.as_deref().map(narrow).map_err(Clone::clone),
        }));
        let membership = highest_membership(reports.iter().flat_map(NodeReport::segments))?.clone();
        Some(LocatedVolume {
            volume,
            membership,
            reports,
            nodes: Vec::new(),
        })
    }

    /// Returns the newest database record. It is the last one saved if there is [a read quorum](Self::has_read_quorum).
    pub fn record(&self) -> Option<&DatabaseRecord> {
        self.segments().filter_map(|status| status.record.as_ref()).max()
    }

    /// Returns the quota, if the volume has one, under the same condition. Only open segments report how much of it is used.
    pub fn quota(&self) -> Option<QuotaUsage> {
        self.quota_report()?.usage()
    }

    pub(crate) fn quota_report(&self) -> Option<QuotaReport> {
        QuotaReport::combine(self.segments().filter_map(|status| status.quota))
    }

    /// Returns the bound on loss, if the volume is a primary that has one, under the same condition.
    pub fn loss_bound(&self) -> Option<LossBound> {
        self.saved_bound()
            .bound
            .filter(|_| self.membership.source().is_none())
    }

    pub(crate) fn saved_bound(&self) -> SavedBound {
        let saved = self.segments().map(|status| status.loss_bound);
        saved.max().unwrap_or_default()
    }

    /// Returns the last report on each follower of this volume that is running, or that its segments remember.
    pub fn followers(&self) -> Vec<FollowerListing> {
        let mut listings = self.follower_listings();
        let source = self.membership.source().map(|source| source.volume);
        listings.retain(|listing| listing.is_follower_of(self.volume, source));
        // The last reports of a successor are current for some seconds after it has become the primary.
        let lineage = self.membership.lineage(self.volume);
        listings.retain(|listing| {
            listing.report.volume != lineage.primary() || listing.report.vdl > lineage.since()
        });
        // A rejoin replaces a follower by one with the same name.
        let current = listings
            .iter()
            .filter(|listing| listing.is_current() && !listing.report.name.is_empty());
        let names = BTreeSet::from_iter(current.map(|listing| listing.report.name.clone()));
        listings.retain(|listing| listing.is_current() || !names.contains(&listing.report.name));
        listings
    }

    /// Returns the last report of this volume's own relay, if it is a follower.
    pub fn relay_report(&self) -> Option<FollowerListing> {
        let source = self.membership.source()?.volume;
        let mut listings = self.follower_listings().into_iter();
        listings.find(|listing| (listing.report.volume, listing.report.source) == (self.volume, source))
    }

    fn follower_listings(&self) -> Vec<FollowerListing> {
        FollowerListing::newest(self.segments().flat_map(|status| &status.followers))
    }

    /// Whether a read quorum of the members has reported its metadata.
    pub fn has_read_quorum(&self) -> bool {
        QuorumSet::of(&self.membership).is_read_quorum(|segment| {
            self.status(segment)
                .is_some_and(|status| status.membership.is_some())
        })
    }

    /// Whether a write quorum of the members has answered and can vote.
    pub fn has_write_quorum(&self) -> bool {
        let can_vote = |status: &SegmentStatus| status.membership.is_some() && !status.state.is_unusable();
        QuorumSet::of(&self.membership).is_write_quorum(|segment| self.status(segment).is_some_and(can_vote))
    }

    /// Whether any member counts a server as the volume's living owner.
    pub fn is_leased(&self) -> bool {
        self.members()
            .any(|(_, status)| !status.lease_remaining.is_zero())
    }

    /// Returns a segment's status, if it has answered.
    pub fn status(&self, segment: SegmentId) -> Option<&SegmentStatus> {
        self.reports.iter().find_map(|report| report.segment(segment))
    }

    /// Returns the voters that have answered, each with the address at which it did.
    pub fn members(&self) -> impl Iterator<Item = (&str, &SegmentStatus)> {
        self.holders()
            .filter(|(_, status)| self.membership.is_voter(status.segment))
    }

    /// Returns the state of each share.
    pub fn shares(&self) -> Vec<ShareStatus> {
        ShareStatus::all(&self.membership, |segment| self.status(segment))
    }

    /// Like [`LocatedVolume::members`], with the page members.
    pub fn holders(&self) -> impl Iterator<Item = (&str, &SegmentStatus)> {
        self.membership.all_members().filter_map(|member| {
            self.reports
                .iter()
                .find_map(|report| Some((report.address.as_str(), report.segment(member.segment)?)))
        })
    }

    pub fn name(&self) -> Option<&VolumeName> {
        current_name(self.segments())
    }

    /// Returns the node at which a member has answered, or else the one at its address.
    pub(crate) fn place_of(&self, member: &SegmentMember) -> Option<(&NodeClient, &NodeReport)> {
        let places = || self.nodes.iter().zip(&self.reports);
        let answered = places().find(|(_, report)| report.segment(member.segment).is_some());
        answered.or_else(|| places().find(|(_, report)| report.address == member.address))
    }

    /// Whether the creation of the volume was interrupted: all members' nodes answer, no segment can have content, and a
    /// member lacks the membership.
    pub(crate) fn is_unfinished(&self) -> bool {
        let members = || self.membership.all_members();
        let is_assigned = |member: &SegmentMember| {
            let known = self
                .status(member.segment)
                .and_then(|status| status.membership.as_ref());
            known.is_some()
        };
        self.membership.version == 1
            && members().all(|member| {
                self.place_of(member)
                    .is_some_and(|(_, report)| report.outcome.is_ok())
            })
            && self
                .segments()
                .all(|status| status.base.is_none() && !status.state.is_unusable())
            && !members().all(is_assigned)
    }

    /// Returns a line about each node.
    pub(crate) fn describe(&self) -> Vec<String> {
        self.reports.iter().map(describe).collect()
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = &SegmentStatus> {
        self.reports.iter().flat_map(NodeReport::segments)
    }
}

/// Finds the configured volume, or the only one that the nodes keep, and opens its segments. Waits for all nodes as long as
/// the timeouts allow, unless every member has answered.
///
/// # Errors
/// See [`LocateError`].
pub async fn locate_volume(config: &ClientConfig) -> Result<LocatedVolume, LocateError> {
    locate(config, None, None, WaitFor::All).await
}

/// Does the same. Among several volumes, `cluster` selects the one with this system identifier. `known` is a membership
/// that counts as reported.
pub(crate) async fn locate(
    config: &ClientConfig,
    cluster: Option<u64>,
    known: Option<&Membership>,
    wait_for: WaitFor,
) -> Result<LocatedVolume, LocateError> {
    let nodes = config
        .nodes
        .iter()
        .map(|address| NodeClient::new(address, &config.transport));
    let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    let volume = match config.volume {
        Some(volume) => volume,
        None => choose(config, &nodes, cluster).await?,
    };
    let mut search = Search {
        nodes,
        reports: Vec::new(),
        highest: known.cloned(),
    };
    search.run(config, volume, wait_for).await?;
    let Search {
        nodes,
        reports,
        highest,
    } = search;
    if let Some(membership) = highest {
        return Ok(LocatedVolume {
            volume,
            membership,
            reports,
            nodes,
        });
    }
    match absence(&reports) {
        LocateError::NoVolume
            if reports
                .iter()
                .filter_map(NodeReport::status)
                .any(|node| node.has_other_volumes) =>
        {
            Err(LocateError::OtherVolume {
                expected: volume,
                found: VolumeList::query(config).await?,
            })
        }
        error => Err(error),
    }
}

async fn choose(
    config: &ClientConfig,
    nodes: &[NodeClient],
    cluster: Option<u64>,
) -> Result<VolumeId, LocateError> {
    let reports = probe_nodes(nodes, None, &config.transport.timeouts, WaitFor::Most).await;
    let volumes = VolumeList::of(&reports);
    if volumes.0.is_empty() {
        return Err(absence(&reports));
    }
    volumes.only(cluster).ok_or(LocateError::SeveralVolumes(volumes))
}

/// Returns the error for reports without a membership.
fn absence(reports: &[NodeReport]) -> LocateError {
    if is_absent(reports) {
        return LocateError::NoVolume;
    }
    LocateError::TooFewAnswers(reports.iter().map(describe).collect())
}

/// Whether there is certainly no volume. Silent nodes count as spares only if they are too few to keep one.
fn is_absent(reports: &[NodeReport]) -> bool {
    let silent = reports.iter().filter(|report| report.outcome.is_err()).count();
    let are_spares = reports.len() - silent >= MEMBERS && silent < write_quorum(MEMBERS);
    let mut segments = reports.iter().flat_map(NodeReport::segments);
    (silent == 0 || are_spares) && segments.all(|status| status.state == SegmentState::Unassigned)
}

fn describe(report: &NodeReport) -> String {
    let address = &report.address;
    match (&report.outcome, report.segments().first()) {
        (Err(error), _) => format!("{address} {error}"),
        (Ok(node), None) => format!("{} ({address}) has no segment of the volume", node.node),
        (Ok(node), Some(status)) => format!(
            "{} ({address}) is {:?} {}",
            node.node, status.state, status.message
        )
        .trim_end()
        .to_owned(),
    }
}

struct Search {
    nodes: Vec<NodeClient>,
    /// One for each node that has been queried. It is a timeout until the answer arrives.
    reports: Vec<NodeReport>,
    highest: Option<Membership>,
}

impl Search {
    async fn run(
        &mut self,
        config: &ClientConfig,
        volume: VolumeId,
        wait_for: WaitFor,
    ) -> Result<(), ConfigError> {
        let timeouts = &config.transport.timeouts;
        let mut answers = FuturesUnordered::new();
        loop {
            for (index, node) in self.nodes.iter().enumerate().skip(self.reports.len()) {
                self.reports.push(NodeReport {
                    address: node.address.clone(),
                    outcome: Err(CallError::TimedOut(GRACE)),
                });
                let node = node.clone();
                answers.push(async move { (index, status(&node, Some(volume), timeouts).await) });
            }
            if self.highest.is_some() && self.missing().next().is_none() {
                return Ok(());
            }
            // The configured addresses get a head start, because members are preferably reached there.
            let leads = self.leads();
            let can_go_on = !leads.is_empty() || (wait_for == WaitFor::Most && self.is_enough());
            let patience = if can_go_on { GRACE } else { Duration::MAX };
            if let Ok(Some((index, outcome))) = tokio::time::timeout(patience, answers.next()).await {
                self.reports[index].outcome = outcome.map(Box::new);
                let reported = highest_membership(self.reports[index].segments());
                self.highest = reported
                    .cloned()
                    .into_iter()
                    .chain(self.highest.take())
                    .max_by_key(order);
            } else if leads.is_empty() || self.nodes.len() >= config.nodes.len() + MAX_FOLLOWED {
                return Ok(());
            } else {
                for address in leads {
                    self.nodes.push(NodeClient::new(&address, &config.transport)?);
                }
            }
        }
    }

    fn status(&self, segment: SegmentId) -> Option<&SegmentStatus> {
        self.reports.iter().find_map(|report| report.segment(segment))
    }

    fn missing(&self) -> impl Iterator<Item = &SegmentMember> {
        let members = self.highest.iter().flat_map(Membership::all_members);
        members.filter(|member| self.status(member.segment).is_none())
    }

    /// Returns the addresses of missing members that have not been queried.
    fn leads(&self) -> BTreeSet<String> {
        let addresses = self.missing().map(|member| member.address.clone());
        addresses
            .filter(|address| self.nodes.iter().all(|node| node.address != *address))
            .collect()
    }

    /// Whether the caller can continue without further answers.
    fn is_enough(&self) -> bool {
        let can_vote = |segment| {
            self.status(segment)
                .is_some_and(|status| !status.state.is_unusable())
        };
        match &self.highest {
            Some(membership) => QuorumSet::of(membership).is_write_quorum(can_vote),
            None => is_absent(&self.reports),
        }
    }
}

/// Returns the highest membership of these segments, which must be of one volume.
pub fn highest_membership<'a>(
    segments: impl IntoIterator<Item = &'a SegmentStatus>,
) -> Option<&'a Membership> {
    let reported = segments
        .into_iter()
        .filter_map(|status| status.membership.as_ref());
    reported
        .filter(|membership| !membership.members.is_empty())
        .max_by_key(|membership| order(membership))
}

fn order(membership: &Membership) -> impl Ord + use<> {
    (membership.rank(), membership.address_revision)
}
