//! `Succession`: the announcements of the volume's servers. No request to an open segment waits for the disk.

use std::sync::Arc;

use proto::convert::uuid_from_wire;
use proto::v1::succession_server::Succession;
use proto::{WireError, v1};
use quorum::follow::FollowerReport;
use quorum::succession::{Announcement, Outlook};
use quorum::{Refused, RequestContext};
use tonic::{Request, Response, Status};
use types::ComputeId;

use crate::access::{Grant, Right};
use crate::node::{NoAnswer, Segments};
use crate::segment::Segment;

/// The `Succession` gRPC service.
pub struct SuccessionService {
    segments: Arc<Segments>,
}

impl SuccessionService {
    pub fn new(segments: Arc<Segments>) -> SuccessionService {
        SuccessionService { segments }
    }

    async fn reply(
        &self,
        context: &RequestContext,
        ask: impl FnOnce(&Segment) -> Result<Outlook, Box<Refused>>,
    ) -> Result<Response<v1::OutlookReply>, Status> {
        let found = self.segments.find(context).await;
        Ok(Response::new(
            match found.and_then(|open| ask(&open.segment).map_err(NoAnswer::from)) {
                Ok(outlook) => outlook.into(),
                Err(error) => v1::OutlookReply {
                    refused: Some(error.into_refusal()?),
                    ..v1::OutlookReply::default()
                },
            },
        ))
    }
}

fn context_of(wire: Option<v1::Context>) -> Result<RequestContext, WireError> {
    wire.ok_or(WireError::Missing("the context"))?.try_into()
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
        grant.note_server(context.volume, &announcement.report);
        let may_write = grant.could_write(context.volume);
        self.reply(&context, |segment| {
            segment.announce(&context, announcement, may_write)
        })
        .await
    }

    async fn get_outlook(
        &self,
        request: Request<v1::GetOutlookRequest>,
    ) -> Result<Response<v1::OutlookReply>, Status> {
        let grant = Grant::of(&request)?;
        let context = context_of(request.into_inner().context)?;
        grant.may(Right::Locate, context.volume)?;
        self.reply(&context, |segment| {
            segment.check_context(&context).map(|()| segment.outlook())
        })
        .await
    }

    async fn report_follower(
        &self,
        request: Request<v1::ReportFollowerRequest>,
    ) -> Result<Response<v1::ReportFollowerReply>, Status> {
        let grant = Grant::of(&request)?;
        let request = request.into_inner();
        let context = context_of(request.context)?;
        let report = FollowerReport::try_from(request.report.ok_or(WireError::Missing("the report"))?)?;
        // Replicas send their sessions' writes to the server in their own volume's report.
        let needed = match report.volume == context.volume {
            true => Right::Write,
            false => Right::Read,
        };
        grant.may(needed, context.volume)?;
        let may_write = grant.could_write(context.volume);
        let found = self.segments.find(&context).await;
        let listed = found.and_then(|open| Ok(open.segment.list_follower(&context, report, may_write)?));
        Ok(Response::new(v1::ReportFollowerReply {
            is_awaited: matches!(listed, Ok(true)),
            refused: listed.err().map(NoAnswer::into_refusal).transpose()?,
        }))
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
        self.reply(&context, |segment| segment.order_handover(&context, successor))
            .await
    }
}
