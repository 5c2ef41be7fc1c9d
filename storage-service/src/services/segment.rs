//! `Segment`: ownership of the volume, appends to the log, and the segment's status.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::Stream;
use proto::convert::{history_to_wire, uuid_to_wire};
use proto::v1::segment_server::Segment as SegmentRpc;
use proto::{WireError, v1};
use quorum::RequestContext;
use quorum::segment::{PromiseRequest, StartRequest};
use tonic::{Request, Response, Status, Streaming};
use types::{Epoch, Membership};

use super::append_stream::AppendStream;
use crate::access::{Grant, Right};
use crate::derived::Derived;
use crate::segment::Segment;

/// How long a Start waits for the log before it reports its progress.
const START_WAIT: Duration = Duration::from_secs(1);

/// The `Segment` gRPC service.
pub struct SegmentService {
    segment: Arc<Segment>,
    derived: Arc<Derived>,
}

impl SegmentService {
    pub fn new(segment: Arc<Segment>, derived: Arc<Derived>) -> SegmentService {
        SegmentService { segment, derived }
    }

    /// Waits for a bounded time until the epoch has started here, or can no longer start.
    async fn wait_started(&self, epoch: Epoch) {
        let mut view = self.segment.subscribe();
        let decided = view.wait_for(|view| view.started == epoch || view.promised != epoch);
        let _ = tokio::time::timeout(START_WAIT, decided).await;
    }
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
    type AppendStream = Pin<Box<dyn Stream<Item = Result<v1::AppendReply, Status>> + Send>>;

    async fn promise(
        &self,
        request: Request<v1::PromiseRequest>,
    ) -> Result<Response<v1::PromiseReply>, Status> {
        let grant = Grant::of(&request)?;
        let request = PromiseRequest::try_from(request.into_inner())?;
        grant.may(Right::Write, request.context.volume)?;
        let outcome = blocking(&self.segment, |segment| segment.promise(request)).await?;
        Ok(Response::new(outcome.map_err(|refused| *refused).into()))
    }

    async fn start(&self, request: Request<v1::StartRequest>) -> Result<Response<v1::StartReply>, Status> {
        let grant = Grant::of(&request)?;
        let request = StartRequest::try_from(request.into_inner())?;
        grant.may(Right::Write, request.context.volume)?;
        let epoch = request.context.epoch;
        let outcome = blocking(&self.segment, |segment| segment.start(request)).await?;
        let reply = match outcome {
            Err(refused) => v1::StartReply {
                refused: Some((*refused).into()),
                ..v1::StartReply::default()
            },
            Ok(progress) if progress.started => progress.into(),
            Ok(progress) => {
                self.wait_started(epoch).await;
                let now = *self.segment.subscribe().borrow();
                let is_possible = match now.started == epoch {
                    true => Ok(()),
                    false => self.segment.refuse_if_left_behind(),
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

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let grant = Grant::of(&request)?;
        let indexed = self.derived.indexed_with_room();
        let stream = AppendStream::new(Arc::clone(&self.segment), indexed, grant, request.into_inner());
        Ok(Response::new(Box::pin(stream.into_replies())))
    }

    async fn change_membership(
        &self,
        request: Request<v1::ChangeMembershipRequest>,
    ) -> Result<Response<v1::ChangeMembershipReply>, Status> {
        let grant = Grant::of(&request)?;
        let v1::ChangeMembershipRequest { context, membership } = request.into_inner();
        let context = RequestContext::try_from(context.ok_or(WireError::Missing("the context"))?)?;
        let membership = Membership::try_from(membership.ok_or(WireError::Missing("the membership"))?)?;
        grant.may(Right::Write, context.volume)?;
        let change = move |segment: &Segment| segment.change_membership(&context, &membership);
        let refused = blocking(&self.segment, change).await?.err();
        Ok(Response::new(v1::ChangeMembershipReply {
            membership: self.segment.membership().map(Into::into),
            refused: refused.map(|refused| (*refused).into()),
        }))
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> Result<Response<v1::StatusReply>, Status> {
        // A node without a volume reports its status to every client that has a token, because volumes are made of such
        // nodes.
        if let Some(volume) = self.segment.volume() {
            Grant::of(&request)?.may(Right::Read, volume)?;
        }
        let derived = Arc::clone(&self.derived);
        let stats = blocking(&self.segment, move |_| derived.stats()).await?;
        let log = self.segment.log();
        let now = self.segment.now();
        let settings = self.segment.settings();
        let own_gap = self.segment.left_behind();
        let left_behind = self.segment.members_left_behind();
        let left_behind = left_behind.into_iter().map(|node| node.0).collect();
        let reply = self.segment.with_machine(|machine| {
            let meta = machine.meta();
            let message = match machine.trouble() {
                Some(trouble) => trouble.to_owned(),
                None if own_gap.is_some() => own_gap.unwrap_or_default(),
                None => stats.trouble().unwrap_or_default(),
            };
            v1::StatusReply {
                node: settings.node.0.clone(),
                az: settings.az.0.clone(),
                segment: uuid_to_wire(meta.segment.0),
                volume: meta
                    .assignment
                    .as_ref()
                    .map(|assignment| uuid_to_wire(assignment.volume.0))
                    .unwrap_or_default(),
                state: v1::SegmentState::from(machine.state()).into(),
                message,
                membership: meta
                    .assignment
                    .as_ref()
                    .map(|assignment| assignment.membership.clone().into()),
                facts: meta.base.map(|complete| complete.facts.into()),
                base: meta.base.map(|complete| complete.base.into()),
                promised: machine.promised().is_some().then(|| machine.promised().into()),
                started: machine.started().is_some().then(|| machine.started().into()),
                owner: meta.owner.clone().map(Into::into),
                lease_remaining_ms: machine.lease_remaining(now).as_millis() as u64,
                history: history_to_wire(&meta.history),
                scl: machine.scl().0,
                vdl: machine.vdl().0,
                indexed_lsn: stats.indexed.0,
                applied_lsn: stats.applied.0,
                floor_lsn: stats.floor.0,
                log_bytes: 0,
                page_store_bytes: stats.store_bytes,
                pages_served: stats.pages_served,
                pages_unbuildable: stats.pages_unbuildable,
                pages_mended: stats.pages_mended,
                records_received: log.counters.records.load(Ordering::Relaxed),
                syncs: log.counters.syncs.load(Ordering::Relaxed),
                tail_cuts: meta.tail_cuts,
                cut_bytes: meta.cut_bytes,
                version: 1,
                left_behind,
                held: meta.holder.as_ref().map(|holder| holder.epoch.into()),
                holder: meta.holder.as_ref().map(|holder| holder.owner.clone().into()),
            }
        });
        let log_bytes = log.bytes_on_disk();
        Ok(Response::new(v1::StatusReply { log_bytes, ..reply }))
    }
}
