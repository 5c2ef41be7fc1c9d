//! `Slots`: the volume's replication slots.

use std::sync::Arc;

use proto::v1::slots_server::Slots;
use proto::{WireError, v1};
use quorum::RequestContext;
use quorum::slots::{SavedSlots, SlotsVersion};
use quorum::values::ValueKey;
use tonic::{Request, Response, Status};
use types::Lsn;

use super::segment::blocking;
use crate::access::{Grant, Right};
use crate::node::Segments;
use crate::segment::Segment;

/// The `Slots` gRPC service.
pub struct SlotsService {
    segments: Arc<Segments>,
}

impl SlotsService {
    pub fn new(segments: Arc<Segments>) -> SlotsService {
        SlotsService { segments }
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
        let known = known.map(SlotsVersion::from);
        let found = match known {
            // Peers ask periodically whether there is a newer version than theirs.
            Some(_) => {
                self.segments
                    .find_for_gossip(&context, |closed| closed.slots_version > known)
                    .await
            }
            None => self.segments.find(&context).await,
        };
        let open = match found {
            Ok(open) => open,
            Err(error) => {
                return Ok(Response::new(v1::LoadSlotsReply {
                    refused: Some(error.into_refusal()?),
                    ..Default::default()
                }));
            }
        };
        let known = known.unwrap_or_default();
        let load = move |segment: &Segment| {
            let mut reply = v1::LoadSlotsReply::default();
            match segment.load_slots(&context) {
                Ok(saved) => reply.saved = (saved.version > known).then(|| saved.as_ref().into()),
                Err(refused) => reply.refused = Some((*refused).into()),
            }
            for name in ValueKey::all() {
                if let Some(version) = segment.value_file(name).version() {
                    reply
                        .value_versions
                        .insert(name.as_str().to_owned(), version.into());
                }
            }
            reply
        };
        blocking(&open.segment, load).await.map(Response::new)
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
        if saved.version.epoch > context.epoch.number {
            return Err(Status::invalid_argument(
                "the version of the slots is of a later epoch",
            ));
        }
        let open = match self.segments.find(&context).await {
            Ok(open) => open,
            Err(error) => {
                return Ok(Response::new(v1::SaveSlotsReply {
                    refused: Some(error.into_refusal()?),
                    ..Default::default()
                }));
            }
        };
        let derived = Arc::clone(&open.derived);
        let save = move |segment: &Segment| {
            let refused = segment.save_slots(&context, saved).err();
            let wal_start = derived.wal_start(segment.log().begin());
            v1::SaveSlotsReply {
                wal_start_lsn: wal_start.unwrap_or(Lsn::INVALID).0,
                refused: refused.map(|refused| (*refused).into()),
            }
        };
        blocking(&open.segment, save).await.map(Response::new)
    }
}
