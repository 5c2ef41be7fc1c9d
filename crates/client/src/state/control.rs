//! Reads a volume's pg_control, for a directory that is not attached yet.

use proto::v1;
use quorum::{Refusal, RequestContext};
use types::{BLOCK_SIZE, Epoch, VolumeControl, VolumeId};

use super::StateError;
use crate::channel::NodeClient;
use crate::error::within;
use crate::locate::locate;
use crate::probe::{self, WaitFor};
use crate::{CallError, ClientConfig, SegmentStatus, Timeouts};

/// Requests the volume's pg_control from the nodes, the most up-to-date one first. Does not take the volume.
///
/// # Errors
/// If there is no volume, or no node could answer.
pub async fn control_file(config: &ClientConfig) -> Result<VolumeControl, StateError> {
    let located = locate(config, None, None, WaitFor::Most).await?;
    let volume = located.volume;
    let mut failures = Vec::new();
    let mut candidates: Vec<(&NodeClient, &SegmentStatus)> = Vec::new();
    for member in &located.membership.members {
        let Some((node, report)) = located.place_of(member) else {
            continue;
        };
        match (&report.outcome, report.segment(member.segment)) {
            (Err(error), _) => failures.push(format!("{} {error}", node.address)),
            (Ok(_), None) => failures.push(format!(
                "{} does not keep segment {}",
                node.address, member.segment
            )),
            (Ok(_), Some(status)) => candidates.push((node, status)),
        }
    }
    candidates.sort_by_key(|(_, status)| std::cmp::Reverse((status.started, status.indexed_lsn)));
    for (node, status) in candidates {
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
    status: &SegmentStatus,
    volume: VolumeId,
    timeouts: &Timeouts,
) -> Result<VolumeControl, CallError> {
    let answer = ask(node, status, volume, timeouts).await;
    match &answer {
        Err(CallError::Refused(refused)) if refused.reason == Refusal::OutOfRange => {}
        _ => return answer,
    }
    let now = probe::status(node, Some(volume), timeouts).await?;
    match now.segment(status.segment) {
        Some(status) => ask(node, status, volume, timeouts).await,
        None => answer,
    }
}

async fn ask(
    node: &NodeClient,
    status: &SegmentStatus,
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
        omit_old_slru_files: false,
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
