//! Queries the status of every address.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::convert::uuid_to_wire;
use proto::v1;
use quorum::write_quorum;
use types::{SegmentId, VolumeId};

use crate::channel::NodeClient;
use crate::create::MEMBERS;
use crate::error::within;
use crate::{CallError, ClientConfig, ConfigError, NodeStatus, SegmentStatus, Timeouts};

/// The answer from one address.
#[derive(Clone, Debug)]
pub struct NodeReport {
    pub address: String,
    pub outcome: Result<Box<NodeStatus>, CallError>,
}

impl NodeReport {
    pub fn status(&self) -> Option<&NodeStatus> {
        self.outcome.as_deref().ok()
    }

    /// Returns the reported segments, and none if the node has not answered.
    pub fn segments(&self) -> &[SegmentStatus] {
        self.status().map_or(&[], |status| &status.segments)
    }

    pub fn segment(&self, segment: SegmentId) -> Option<&SegmentStatus> {
        self.status()?.segment(segment)
    }
}

/// Queries all addresses at the same time. This takes as long as the slowest answer, or the timeouts. If the
/// configuration names a volume, the nodes open and report only its segments.
///
/// # Errors
/// Only if an address is invalid. A node that does not answer is part of the result.
pub async fn probe(config: &ClientConfig) -> Result<Vec<NodeReport>, ConfigError> {
    probe_addresses(config, config.volume, WaitFor::All).await
}

/// Queries all addresses, and waits for these answers.
///
/// # Errors
/// As for [`probe`].
pub(crate) async fn probe_addresses(
    config: &ClientConfig,
    volume: Option<VolumeId>,
    wait_for: WaitFor,
) -> Result<Vec<NodeReport>, ConfigError> {
    let nodes = config
        .nodes
        .iter()
        .map(|address| NodeClient::new(address, &config.transport))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(probe_nodes(&nodes, volume, &config.transport.timeouts, wait_for).await)
}

/// Which answers to wait for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WaitFor {
    /// All of them, as long as the timeouts allow.
    All,
    /// Those of more than half of the nodes, or of six. The others get only a moment longer, because a node that hangs
    /// must not hold up a start.
    Most,
}

/// How long to wait for the other nodes after most have answered.
pub(crate) const GRACE: Duration = Duration::from_millis(500);

pub(crate) async fn probe_nodes(
    nodes: &[NodeClient],
    volume: Option<VolumeId>,
    timeouts: &Timeouts,
    wait_for: WaitFor,
) -> Vec<NodeReport> {
    let mut answers: FuturesUnordered<_> = nodes
        .iter()
        .enumerate()
        .map(|(index, node)| async move { (index, status(node, volume, timeouts).await) })
        .collect();
    let silent = || Err(CallError::TimedOut(GRACE));
    let mut outcomes: Vec<Result<NodeStatus, CallError>> = nodes.iter().map(|_| silent()).collect();
    let mut patience = Duration::MAX;
    let mut answered = 0;
    while let Ok(Some((index, outcome))) = tokio::time::timeout(patience, answers.next()).await {
        answered += usize::from(outcome.is_ok());
        outcomes[index] = outcome;
        if wait_for == WaitFor::Most && answered >= write_quorum(nodes.len()).min(MEMBERS) {
            patience = GRACE;
        }
    }
    let reports = nodes.iter().zip(outcomes).map(|(node, outcome)| NodeReport {
        address: node.address.clone(),
        outcome: outcome.map(Box::new),
    });
    reports.collect()
}

pub(crate) async fn status(
    node: &NodeClient,
    volume: Option<VolumeId>,
    timeouts: &Timeouts,
) -> Result<NodeStatus, CallError> {
    node.resolve().await?;
    let patience = timeouts.connect + timeouts.request;
    let volume = volume.map(|volume| uuid_to_wire(volume.0)).unwrap_or_default();
    let reply = within(patience, node.segment().status(v1::StatusRequest { volume })).await?;
    Ok(reply.try_into()?)
}
