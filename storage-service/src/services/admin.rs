//! `Admin`: creates, renames and removes segments, imports a volume's base, and reports the node's health.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use proto::convert::{WireError, uuid_from_wire, uuid_to_wire};
use proto::v1;
use proto::v1::admin_server::Admin;
use quorum::RequestContext;
use quorum::segment::CreateRequest;
use tokio::task::spawn_blocking;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use types::{SegmentId, VolumeId, VolumeName};

use super::health::node_health;
use super::import;
use super::name_locks::NameLocks;
use crate::access::{Grant, Right};
use crate::node::{ListedSegment, NoAnswer, Removal, Segments, VolumeLabel};

/// The `Admin` gRPC service.
pub struct AdminService {
    segments: Arc<Segments>,
    name_locks: Mutex<NameLocks>,
}

impl AdminService {
    pub fn new(segments: Arc<Segments>) -> AdminService {
        AdminService {
            segments,
            name_locks: Mutex::default(),
        }
    }
}

fn reply(outcome: Result<(), NoAnswer>) -> Result<Response<v1::AdminReply>, Status> {
    let refused = outcome.err().map(NoAnswer::into_refusal).transpose()?;
    Ok(Response::new(v1::AdminReply { refused }))
}

#[tonic::async_trait]
impl Admin for AdminService {
    type CloneSegmentStream = ReceiverStream<Result<v1::CloneReply, Status>>;
    type RestoreSegmentStream = ReceiverStream<Result<v1::RestoreReply, Status>>;

    async fn restore_segment(
        &self,
        request: Request<v1::RestoreRequest>,
    ) -> Result<Response<Self::RestoreSegmentStream>, Status> {
        let grant = Grant::of(&request)?;
        Ok(Response::new(super::restore::serve(
            Arc::clone(&self.segments),
            grant,
            request.into_inner(),
        )))
    }

    async fn clone_segment(
        &self,
        request: Request<Streaming<v1::CloneStep>>,
    ) -> Result<Response<Self::CloneSegmentStream>, Status> {
        let (segments, grant) = (Arc::clone(&self.segments), Grant::of(&request)?);
        Ok(Response::new(super::clone::serve(
            segments,
            grant,
            request.into_inner(),
        )))
    }

    async fn new_segment(
        &self,
        request: Request<v1::NewSegmentRequest>,
    ) -> Result<Response<v1::NewSegmentReply>, Status> {
        let grant = Grant::of(&request)?;
        let request = request.into_inner();
        let name = request.volume_name.map(VolumeName::try_from).transpose();
        let label = VolumeLabel {
            volume: VolumeId(uuid_from_wire(&request.volume, "the volume")?),
            name: name.map_err(WireError::from)?,
        };
        grant.may(Right::Write, label.volume)?;
        let segments = Arc::clone(&self.segments);
        let added =
            spawn_blocking(move || segments.add_empty(&label, request.needed_bytes, request.is_drill)).await;
        let mut reply = v1::NewSegmentReply::default();
        match added.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(segment) => reply.segment = uuid_to_wire(segment.0),
            Err(error) => reply.refused = Some(error.into_refusal()?),
        }
        Ok(Response::new(reply))
    }

    async fn assign_segment(
        &self,
        request: Request<v1::AssignSegmentRequest>,
    ) -> Result<Response<v1::AdminReply>, Status> {
        let grant = Grant::of(&request)?;
        let request = CreateRequest::try_from(request.into_inner())?;
        grant.may_propose(request.volume, &request.membership)?;
        reply(self.segments.assign(request).await)
    }

    async fn retire_segment(
        &self,
        request: Request<v1::RetireSegmentRequest>,
    ) -> Result<Response<v1::AdminReply>, Status> {
        let grant = Grant::of(&request)?;
        let context = request
            .into_inner()
            .context
            .ok_or(WireError::Missing("the context"))?;
        let context = RequestContext::try_from(context)?;
        grant.may(Right::Write, context.volume)?;
        let removal = Removal::Retired {
            epoch: context.epoch,
            membership_version: context.membership_version,
        };
        reply(
            self.segments
                .remove(context.volume, context.segment, removal)
                .await,
        )
    }

    async fn delete_segment(
        &self,
        request: Request<v1::DeleteSegmentRequest>,
    ) -> Result<Response<v1::AdminReply>, Status> {
        let grant = Grant::of(&request)?;
        let request = request.into_inner();
        let volume = VolumeId(uuid_from_wire(&request.volume, "the volume")?);
        let segment = SegmentId(uuid_from_wire(&request.segment, "the segment")?);
        let removal = if request.only_if_empty {
            grant.may(Right::Write, volume)?;
            Removal::Unfinished
        } else {
            grant.may_administer(volume)?;
            Removal::Deleted
        };
        reply(self.segments.remove(volume, segment, removal).await)
    }

    async fn set_draining(
        &self,
        request: Request<v1::SetDrainingRequest>,
    ) -> Result<Response<v1::AdminReply>, Status> {
        let (grant, kept) = (Grant::of(&request)?, self.segments.list());
        grant.may_manage_node(kept.iter().filter_map(ListedSegment::volume))?;
        if request.get_ref().is_draining && kept.iter().all(|listed| listed.condition.is_unassigned()) {
            grant.may_drain_spare()?;
        }
        let segments = Arc::clone(&self.segments);
        let set = spawn_blocking(move || segments.set_draining(request.into_inner().is_draining)).await;
        reply(set.unwrap_or_else(|panic| Err(panic.into())))
    }

    async fn get_health(
        &self,
        request: Request<v1::HealthRequest>,
    ) -> Result<Response<v1::HealthReply>, Status> {
        let (segments, grant) = (Arc::clone(&self.segments), Grant::of(&request)?);
        grant.may_read_any()?;
        let needs_tokens = u16::from(grant.needs_tokens());
        let health = spawn_blocking(move || node_health(&segments, &grant)).await;
        let mut reply = Response::new(health.map_err(|panic| Status::internal(panic.to_string()))?);
        reply
            .metadata_mut()
            .insert(proto::NEEDS_TOKENS_HEADER, needs_tokens.into());
        Ok(reply)
    }

    /// A token for any volume permits this, because the volume that is to get the name may have none yet.
    async fn lock_name(
        &self,
        request: Request<v1::LockNameRequest>,
    ) -> Result<Response<v1::LockNameReply>, Status> {
        Grant::of(&request)?.may_read_any()?;
        let request = request.into_inner();
        let name = VolumeName::try_from(request.name).map_err(WireError::from)?;
        let holder = uuid_from_wire(&request.holder, "the holder")?;
        let is_granted = self
            .name_locks
            .lock()
            .update(name, holder, request.is_release, Instant::now());
        Ok(Response::new(v1::LockNameReply { is_granted }))
    }

    async fn rename_volume(
        &self,
        request: Request<v1::RenameVolumeRequest>,
    ) -> Result<Response<v1::AdminReply>, Status> {
        let grant = Grant::of(&request)?;
        let request = request.into_inner();
        let volume = VolumeId(uuid_from_wire(&request.volume, "the volume")?);
        let segment = SegmentId(uuid_from_wire(&request.segment, "the segment")?);
        let renaming = request.renaming.ok_or(WireError::Missing("the renaming"))?;
        grant.may(Right::Write, volume)?;
        reply(self.segments.rename(volume, segment, renaming.try_into()?).await)
    }

    async fn import_base(
        &self,
        request: Request<Streaming<v1::ImportChunk>>,
    ) -> Result<Response<v1::ImportReply>, Status> {
        let without_origin = |chunk| v1::OriginChunk {
            chunk: Some(chunk),
            ..v1::OriginChunk::default()
        };
        let grant = Grant::of(&request)?;
        import::answer(
            &self.segments,
            &grant,
            request.into_inner().map(|chunk| chunk.map(without_origin)),
        )
        .await
    }
}
