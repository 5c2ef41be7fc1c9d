//! Promise, Start and the membership for one segment. Taking a volume sends them to six segments at the same
//! time, and the appender to a segment that was away when its epoch began.

use std::time::Instant;

use proto::convert::promise_outcome;
use proto::{WireError, v1};
use quorum::RequestContext;
use quorum::segment::{Granted, PromiseRequest, StartProgress, StartRequest};
use types::{Lsn, Membership, SegmentId};

use crate::channel::NodeClient;
use crate::error::within;
use crate::{Attachment, CallError, Timeouts};

/// Requests a promise for the epoch in the request's context.
pub(crate) async fn promise(
    node: &NodeClient,
    request: PromiseRequest,
    timeouts: &Timeouts,
) -> Result<Granted, CallError> {
    let patience = timeouts.connect + timeouts.request;
    let reply = within(
        patience,
        node.segment().promise(v1::PromiseRequest::from(request)),
    )
    .await?;
    Ok(promise_outcome(reply)??)
}

/// Sends Start once. The segment reports its progress within about a second.
pub(crate) async fn start(
    node: &NodeClient,
    request: StartRequest,
    timeouts: &Timeouts,
) -> Result<StartProgress, CallError> {
    let patience = timeouts.connect + timeouts.request;
    let reply = within(patience, node.segment().start(v1::StartRequest::from(request))).await?;
    match reply.refused {
        Some(refused) => Err(CallError::refusal(refused)),
        None => Ok(reply.into()),
    }
}

/// Sends the segment the membership, with the addresses at which the members were found. Returns the membership that the segment knows
/// afterwards.
pub(crate) async fn change_membership(
    node: &NodeClient,
    context: RequestContext,
    membership: &Membership,
    timeouts: &Timeouts,
) -> Result<Membership, CallError> {
    let patience = timeouts.connect + timeouts.request;
    let request = v1::ChangeMembershipRequest {
        context: Some(context.into()),
        membership: Some(membership.clone().into()),
    };
    let reply = within(patience, node.segment().change_membership(request)).await?;
    if let Some(refused) = reply.refused {
        return Err(CallError::refusal(refused));
    }
    let known = reply.membership.ok_or(WireError::Missing("the membership"))?;
    Ok(known.try_into()?)
}

/// Brings one segment into an epoch that a write quorum has started. This epoch is the volume's truth, so an older
/// owner's lease on the segment no longer counts.
pub(crate) async fn join(
    node: &NodeClient,
    attachment: &Attachment,
    segment: SegmentId,
    timeouts: &Timeouts,
) -> Result<StartProgress, CallError> {
    start(
        node,
        promise_again(node, attachment, segment, timeouts).await?,
        timeouts,
    )
    .await
}

/// Like [`join`], and waits until the segment has started.
pub(crate) async fn join_and_wait(
    node: &NodeClient,
    attachment: &Attachment,
    segment: SegmentId,
    timeouts: &Timeouts,
) -> Result<(), CallError> {
    start_and_wait(
        node,
        promise_again(node, attachment, segment, timeouts).await?,
        timeouts,
    )
    .await
}

/// Gets the segment's promise for the attachment's epoch. Returns the Start that follows.
async fn promise_again(
    node: &NodeClient,
    attachment: &Attachment,
    segment: SegmentId,
    timeouts: &Timeouts,
) -> Result<StartRequest, CallError> {
    let context = attachment.context(segment);
    let promised = PromiseRequest {
        context,
        owner: attachment.owner.clone(),
        last_held_epoch: attachment.epoch.number,
        force: true,
    };
    promise(node, promised, timeouts).await?;
    Ok(StartRequest {
        context,
        history: attachment.history.clone(),
        base: attachment.base,
        membership: attachment.membership.clone(),
    })
}

/// Repeats a Start until the segment has started, as long as its log grows.
pub(crate) async fn start_and_wait(
    node: &NodeClient,
    request: StartRequest,
    timeouts: &Timeouts,
) -> Result<(), CallError> {
    let (mut scl, mut since) = (Lsn::INVALID, Instant::now());
    while since.elapsed() < timeouts.stall {
        let progress = start(node, request.clone(), timeouts).await?;
        if progress.started {
            return Ok(());
        }
        if progress.scl > scl {
            (scl, since) = (progress.scl, Instant::now());
        }
    }
    Err(CallError::Broken(format!(
        "its log stays at {scl}, and does not catch up with its peers"
    )))
}
