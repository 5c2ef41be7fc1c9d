//! `Segment`: ownership of the volume, and the node's status.

use std::sync::Arc;
use std::time::Duration;

use proto::convert::{share_count_from_wire, uuid_from_wire};
use proto::v1::segment_server::Segment as SegmentRpc;
use proto::{WireError, v1};
use quorum::RequestContext;
use quorum::segment::{PromiseRequest, StartRequest};
use tonic::{Request, Response, Status};
use types::{Epoch, Membership, SegmentId, VolumeId};

use super::status::{add_archive_headers, node_status};
use crate::access::{Grant, Right};
use crate::node::{NoAnswer, Segments};
use crate::segment::Segment;

/// How long a Start waits for the log before it reports its progress.
const START_WAIT: Duration = Duration::from_secs(1);

/// The `Segment` gRPC service.
pub struct SegmentService {
    segments: Arc<Segments>,
}

impl SegmentService {
    pub fn new(segments: Arc<Segments>) -> SegmentService {
        SegmentService { segments }
    }
}

/// Waits for a bounded time until the epoch has started here, or can no longer start.
async fn wait_started(segment: &Segment, epoch: Epoch) {
    let mut view = segment.subscribe();
    let decided = view.wait_for(|view| view.started == epoch || view.promised != epoch);
    let _ = tokio::time::timeout(START_WAIT, decided).await;
}

/// A writer that does not know shares and followers would stamp the membership again without them, and would ignore a bound on loss.
fn refuse_old_writer(segment: &Segment, knows_shares: bool) -> Result<(), Status> {
    if !knows_shares && segment.membership().is_some_and(|it| it.is_extended()) {
        return Err(Status::failed_precondition(
            "the volume has shares or followers: upgrade pg_quorum on this server",
        ));
    }
    if !knows_shares && segment.loss_bound().bound.is_some() {
        return Err(Status::failed_precondition(
            "the volume has a bound on loss: upgrade pg_quorum on this server",
        ));
    }
    Ok(())
}

/// Runs `work`, which blocks on the disk, on a thread that may block.
///
/// # Errors
/// `work` panicked.
pub(super) async fn blocking<T: Send + 'static>(
    segment: &Arc<Segment>,
    work: impl FnOnce(&Segment) -> T + Send + 'static,
) -> Result<T, Status> {
    let segment = Arc::clone(segment);
    tokio::task::spawn_blocking(move || work(&segment))
        .await
        .map_err(|error| Status::internal(error.to_string()))
}

#[tonic::async_trait]
impl SegmentRpc for SegmentService {
    async fn promise(
        &self,
        request: Request<v1::PromiseRequest>,
    ) -> Result<Response<v1::PromiseReply>, Status> {
        let grant = Grant::of(&request)?;
        let knows_shares = request.get_ref().knows_shares;
        let request = PromiseRequest::try_from(request.into_inner())?;
        grant.may(Right::Write, request.context.volume)?;
        let outcome = match self.segments.find(&request.context).await {
            Ok(open) => {
                refuse_old_writer(&open.segment, knows_shares)?;
                let promised = blocking(&open.segment, |segment| segment.promise(request)).await?;
                // A split may have come in between.
                refuse_old_writer(&open.segment, knows_shares)?;
                promised
                    .inspect(|_| open.derived.expect_attach())
                    .map_err(|refused| *refused)
            }
            Err(NoAnswer::Refused(refused)) => Err(refused),
            Err(NoAnswer::Failed(status)) => return Err(status),
        };
        Ok(Response::new(outcome.into()))
    }

    async fn start(&self, request: Request<v1::StartRequest>) -> Result<Response<v1::StartReply>, Status> {
        let grant = Grant::of(&request)?;
        let request = StartRequest::try_from(request.into_inner())?;
        grant.may_propose(request.context.volume, &request.membership)?;
        let open = match self.segments.find(&request.context).await {
            Ok(open) => open,
            Err(error) => {
                return Ok(Response::new(v1::StartReply {
                    refused: Some(error.into_refusal()?),
                    ..Default::default()
                }));
            }
        };
        let epoch = request.context.epoch;
        let outcome = blocking(&open.segment, |segment| segment.start(request)).await?;
        let reply = match outcome {
            Err(refused) => v1::StartReply {
                refused: Some((*refused).into()),
                ..v1::StartReply::default()
            },
            Ok(progress) if progress.started => progress.into(),
            Ok(progress) => {
                wait_started(&open.segment, epoch).await;
                let now = *open.segment.subscribe().borrow();
                let is_possible = match now.started == epoch {
                    true => Ok(()),
                    false => open.segment.refuse_if_left_behind(),
                };
                v1::StartReply {
                    refused: is_possible.err().map(|refused| (*refused).into()),
                    started: now.started == epoch,
                    scl: now.scl.0,
                    ..progress.into()
                }
            }
        };
        Ok(Response::new(reply))
    }

    async fn change_membership(
        &self,
        request: Request<v1::ChangeMembershipRequest>,
    ) -> Result<Response<v1::ChangeMembershipReply>, Status> {
        let grant = Grant::of(&request)?;
        let v1::ChangeMembershipRequest { context, membership } = request.into_inner();
        let context = RequestContext::try_from(context.ok_or(WireError::Missing("the context"))?)?;
        let membership = Membership::try_from(membership.ok_or(WireError::Missing("the membership"))?)?;
        grant.may_propose(context.volume, &membership)?;
        let open = match self.segments.find(&context).await {
            Ok(open) => open,
            Err(error) => {
                return Ok(Response::new(v1::ChangeMembershipReply {
                    refused: Some(error.into_refusal()?),
                    ..Default::default()
                }));
            }
        };
        let change = move |segment: &Segment| segment.change_membership(&context, &membership);
        let refused = blocking(&open.segment, change).await?.err();
        Ok(Response::new(v1::ChangeMembershipReply {
            membership: open.segment.membership().map(Into::into),
            refused: refused.map(|refused| (*refused).into()),
        }))
    }

    async fn order_replacement(
        &self,
        request: Request<v1::OrderReplacementRequest>,
    ) -> Result<Response<v1::OrderReplacementReply>, Status> {
        let grant = Grant::of(&request)?;
        let v1::OrderReplacementRequest { context, order } = request.into_inner();
        let context = RequestContext::try_from(context.ok_or(WireError::Missing("the context"))?)?;
        grant.may(Right::Write, context.volume)?;
        let order = order.ok_or(WireError::Missing("the order"))?;
        let member = SegmentId(uuid_from_wire(&order.member, "the order's member")?);
        let mut reply = v1::OrderReplacementReply::default();
        match self.segments.find(&context).await {
            Ok(open) => open.segment.orders.leave(member, order.address),
            Err(error) => reply.refused = Some(error.into_refusal()?),
        }
        Ok(Response::new(reply))
    }

    async fn order_split(
        &self,
        request: Request<v1::OrderSplitRequest>,
    ) -> Result<Response<v1::OrderReplacementReply>, Status> {
        let grant = Grant::of(&request)?;
        let v1::OrderSplitRequest { context, order } = request.into_inner();
        let context = RequestContext::try_from(context.ok_or(WireError::Missing("the context"))?)?;
        grant.may(Right::Write, context.volume)?;
        let order = order.ok_or(WireError::Missing("the order"))?;
        order.share_count.map(share_count_from_wire).transpose()?;
        let mut reply = v1::OrderReplacementReply::default();
        match self.segments.find(&context).await {
            Ok(open) => open.segment.orders.leave_split(order),
            Err(error) => reply.refused = Some(error.into_refusal()?),
        }
        Ok(Response::new(reply))
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> Result<Response<v1::StatusReply>, Status> {
        let grant = Grant::of(&request)?;
        let mut wanted = None;
        if !request.get_ref().volume.is_empty() {
            let volume = VolumeId(uuid_from_wire(&request.get_ref().volume, "the volume")?);
            grant.may(Right::Locate, volume)?;
            self.segments.open_volume(volume).await;
            wanted = Some(volume);
        }
        let segments = Arc::clone(&self.segments);
        let is_urgent = request.metadata().contains_key(proto::archive_headers::NOW);
        let answer = move || {
            let mut response = Response::new(node_status(&segments, &grant, wanted));
            add_archive_headers(
                response.metadata_mut(),
                &segments,
                &grant,
                wanted.filter(|_| is_urgent),
            );
            response
        };
        let answered = tokio::task::spawn_blocking(answer).await;
        answered.map_err(|error| Status::internal(error.to_string()))
    }
}
