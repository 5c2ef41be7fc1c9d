//! Reads a volume's pg_control, for a directory that is not attached yet.

use proto::v1;
use quorum::{Refusal, RequestContext};
use types::{BLOCK_SIZE, Epoch, VolumeControl, VolumeId};

use super::StateError;
use crate::channel::NodeClient;
use crate::error::within;
use crate::probe::{WaitFor, probe_nodes};
use crate::{CallError, ClientConfig, NodeStatus, Timeouts};

/// Requests the volume's pg_control from the nodes, the most up-to-date one first. Does not take the volume.
///
/// # Errors
/// If there is no volume, or no node could answer.
pub async fn control_file(config: &ClientConfig) -> Result<VolumeControl, StateError> {
    let nodes = config
        .nodes
        .iter()
        .map(|address| NodeClient::new(address, &config.transport))
        .collect::<Result<Vec<_>, _>>()?;
    let reports = probe_nodes(&nodes, &config.transport.timeouts, WaitFor::Most).await;
    let mut failures = Vec::new();
    let mut candidates: Vec<(&NodeClient, &NodeStatus, VolumeId)> = Vec::new();
    for (node, report) in nodes.iter().zip(&reports) {
        match &report.outcome {
            Err(error) => failures.push(format!("{} {error}", node.address)),
            Ok(status) => match status.volume {
                Some(volume) if config.volume.is_none_or(|wanted| wanted == volume) => {
                    candidates.push((node, status, volume));
                }
                Some(volume) => failures.push(format!("{} keeps volume {volume}", node.address)),
                None => failures.push(format!("{} belongs to no volume", node.address)),
            },
        }
    }
    if candidates.is_empty() && reports.iter().all(|report| report.outcome.is_ok()) {
        return Err(StateError::NoVolume);
    }
    candidates.sort_by_key(|(_, status, _)| std::cmp::Reverse((status.started, status.indexed_lsn)));
    for (node, status, volume) in candidates {
        match ask_again(node, status, volume, &config.transport.timeouts).await {
            Ok(found) => return Ok(found),
            Err(error) => failures.push(format!("{} ({}) {error}", status.node, node.address)),
        }
    }
    Err(StateError::NoAnswer(failures))
}

/// Requests pg_control, and repeats the request if the volume's end has moved since the node reported it. The node
/// refuses the older position then.
async fn ask_again(
    node: &NodeClient,
    status: &NodeStatus,
    volume: VolumeId,
    timeouts: &Timeouts,
) -> Result<VolumeControl, CallError> {
    let answer = ask(node, status, volume, timeouts).await;
    match &answer {
        Err(CallError::Refused(refused)) if refused.reason == Refusal::OutOfRange => {}
        _ => return answer,
    }
    let reports = probe_nodes(std::slice::from_ref(node), timeouts, WaitFor::Most).await;
    match reports.first().map(|report| &report.outcome) {
        Some(Ok(status)) => ask(node, status, volume, timeouts).await,
        _ => answer,
    }
}

async fn ask(
    node: &NodeClient,
    status: &NodeStatus,
    volume: VolumeId,
    timeouts: &Timeouts,
) -> Result<VolumeControl, CallError> {
    let facts = status
        .facts
        .ok_or_else(|| CallError::Broken("has no complete base".to_owned()))?;
    let context = RequestContext {
        volume,
        epoch: Epoch::NONE,
        membership_version: status
            .membership
            .as_ref()
            .map_or(0, |membership| membership.version),
        segment: status.segment,
    };
    let request = v1::GetComputeImageRequest {
        context: Some(context.into()),
        lsn: status.vdl.0,
        control_file_only: true,
    };
    let patience = timeouts.connect + timeouts.request;
    let mut chunks = within(patience, node.state().get_compute_image(request)).await?;
    loop {
        let chunk = tokio::time::timeout(patience, chunks.message())
            .await
            .map_err(|_| CallError::TimedOut(patience))??
            .ok_or_else(|| CallError::Malformed("an image without pg_control".to_owned()))?;
        if let Some(refused) = chunk.refused {
            return Err(CallError::refusal(refused));
        }
        let control_file = chunk.items.into_iter().find_map(|item| match item.item {
            Some(v1::state_item::Item::ControlFile(bytes)) => Some(bytes),
            _ => None,
        });
        if let Some(control_file) = control_file {
            if control_file.len() != BLOCK_SIZE {
                return Err(CallError::Malformed(format!(
                    "pg_control of {} bytes",
                    control_file.len()
                )));
            }
            return Ok(VolumeControl {
                volume,
                facts,
                control_file,
                owner: status.owner.clone(),
            });
        }
    }
}
