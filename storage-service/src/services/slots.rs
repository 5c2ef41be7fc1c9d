//! `Slots`: the volume's replication slots.

use std::sync::Arc;

use proto::v1::slots_server::Slots;
use proto::{WireError, v1};
use quorum::RequestContext;
use quorum::slots::{SavedSlots, SlotsVersion};
use tonic::{Request, Response, Status};
use types::Lsn;

use super::segment::blocking;
use crate::access::{Grant, Right};
use crate::derived::Derived;
use crate::segment::Segment;

/// The `Slots` gRPC service.
pub struct SlotsService {
    segment: Arc<Segment>,
    derived: Arc<Derived>,
}

impl SlotsService {
    pub fn new(segment: Arc<Segment>, derived: Arc<Derived>) -> SlotsService {
        SlotsService { segment, derived }
    }
}

#[tonic::async_trait]
impl Slots for SlotsService {
    async fn load_slots(
        &self,
        request: Request<v1::LoadSlotsRequest>,
    ) -> Result<Response<v1::LoadSlotsReply>, Status> {
        let grant = Grant::of(&request)?;
        let v1::LoadSlotsRequest { context, known } = request.into_inner();
        let context = RequestContext::try_from(context.ok_or(WireError::Missing("the context"))?)?;
        grant.may(Right::Read, context.volume)?;
        let known = SlotsVersion::from(known.unwrap_or_default());
        let mut reply = v1::LoadSlotsReply::default();
        match blocking(&self.segment, move |segment| segment.load_slots(&context)).await? {
            Ok(saved) => reply.saved = (saved.version > known).then(|| saved.as_ref().into()),
            Err(refused) => reply.refused = Some((*refused).into()),
        }
        Ok(Response::new(reply))
    }

    async fn save_slots(
        &self,
        request: Request<v1::SaveSlotsRequest>,
    ) -> Result<Response<v1::SaveSlotsReply>, Status> {
        let grant = Grant::of(&request)?;
        let v1::SaveSlotsRequest { context, saved } = request.into_inner();
        let context = RequestContext::try_from(context.ok_or(WireError::Missing("the context"))?)?;
        grant.may(Right::Write, context.volume)?;
        let saved = SavedSlots::from(saved.ok_or(WireError::Missing("the set of slots"))?);
        if saved.version.epoch != context.epoch.number {
            return Err(Status::invalid_argument(
                "the version of the slots is of another epoch",
            ));
        }
        let derived = Arc::clone(&self.derived);
        let save = move |segment: &Segment| {
            let refused = segment.save_slots(&context, saved).err();
            let wal_start = derived.wal_start(segment.log().begin());
            v1::SaveSlotsReply {
                wal_start_lsn: wal_start.unwrap_or(Lsn::INVALID).0,
                refused: refused.map(|refused| (*refused).into()),
            }
        };
        blocking(&self.segment, save).await.map(Response::new)
    }
}
