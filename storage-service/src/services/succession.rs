//! `Succession`: the announcements of the volume's servers. No request waits for the disk.

use std::sync::Arc;

use proto::convert::uuid_from_wire;
use proto::v1::succession_server::Succession;
use proto::{WireError, v1};
use quorum::succession::{Announcement, Outlook};
use quorum::{Refused, RequestContext};
use tonic::{Request, Response, Status};
use types::ComputeId;

use crate::access::{Grant, Right};
use crate::segment::Segment;

/// The `Succession` gRPC service.
pub struct SuccessionService {
    segment: Arc<Segment>,
}

impl SuccessionService {
    pub fn new(segment: Arc<Segment>) -> SuccessionService {
        SuccessionService { segment }
    }
}

fn context_of(wire: Option<v1::Context>) -> Result<RequestContext, WireError> {
    wire.ok_or(WireError::Missing("the context"))?.try_into()
}

fn reply(outcome: Result<Outlook, Box<Refused>>) -> Response<v1::OutlookReply> {
    Response::new(match outcome {
        Ok(outlook) => outlook.into(),
        Err(refused) => v1::OutlookReply {
            refused: Some((*refused).into()),
            ..v1::OutlookReply::default()
        },
    })
}

#[tonic::async_trait]
impl Succession for SuccessionService {
    async fn announce(
        &self,
        request: Request<v1::AnnounceRequest>,
    ) -> Result<Response<v1::OutlookReply>, Status> {
        let grant = Grant::of(&request)?;
        let (context, announcement): (RequestContext, Announcement) = request.into_inner().try_into()?;
        let needed = match announcement.report.is_replica() {
            true => Right::Read,
            false => Right::Write,
        };
        grant.may(needed, context.volume)?;
        let may_write = grant.could_write(context.volume);
        Ok(reply(self.segment.announce(&context, announcement, may_write)))
    }

    async fn get_outlook(
        &self,
        request: Request<v1::GetOutlookRequest>,
    ) -> Result<Response<v1::OutlookReply>, Status> {
        let grant = Grant::of(&request)?;
        let context = context_of(request.into_inner().context)?;
        grant.may(Right::Read, context.volume)?;
        let checked = self.segment.check_context(&context);
        Ok(reply(checked.map(|()| self.segment.outlook())))
    }

    async fn order_handover(
        &self,
        request: Request<v1::OrderHandoverRequest>,
    ) -> Result<Response<v1::OutlookReply>, Status> {
        let grant = Grant::of(&request)?;
        let request = request.into_inner();
        let context = context_of(request.context)?;
        grant.may(Right::Write, context.volume)?;
        let successor = ComputeId(uuid_from_wire(&request.successor, "the successor")?);
        Ok(reply(self.segment.order_handover(&context, successor)))
    }
}
