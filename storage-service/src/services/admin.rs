//! `Admin`: creates, renames and removes segments, imports a volume's base, and reports the node's health.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proto::convert::{WireError, uuid_from_wire, uuid_to_wire};
use proto::v1;
use proto::v1::admin_server::Admin;
use proto::v1::state_item::Item;
use quorum::RequestContext;
use quorum::segment::CreateRequest;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use types::{Base, ClusterFacts, ContentItem, Lsn, RelFork, SegmentId, VolumeId, VolumeName};

use super::health::node_health;
use super::name_locks::NameLocks;
use super::read_gate::{Admission, EpochRule};
use super::segment::blocking;
use crate::access::{Grant, Right};
use crate::derived::Derived;
use crate::node::{ListedSegment, NoAnswer, OpenSegment, Removal, Segments, VolumeLabel};

/// How long `Coalesce` waits for a round, and how often it looks.
const COALESCE_PATIENCE: Duration = Duration::from_secs(1);
const COALESCE_POLL: Duration = Duration::from_millis(10);

/// The `Admin` gRPC service.
pub struct AdminService {
    segments: Arc<Segments>,
    name_locks: Mutex<NameLocks>,
}

/// The header in an import's first message.
#[derive(Clone, Copy)]
struct Header {
    context: RequestContext,
    base: Base,
    facts: ClusterFacts,
}

impl TryFrom<v1::import_chunk::Header> for Header {
    type Error = WireError;
    fn try_from(wire: v1::import_chunk::Header) -> Result<Header, WireError> {
        Ok(Header {
            context: wire
                .context
                .ok_or(WireError::Missing("the context"))?
                .try_into()?,
            base: wire.base.ok_or(WireError::Missing("the base"))?.try_into()?,
            facts: wire.facts.ok_or(WireError::Missing("the facts"))?.try_into()?,
        })
    }
}

impl AdminService {
    pub fn new(segments: Arc<Segments>) -> AdminService {
        AdminService {
            segments,
            name_locks: Mutex::default(),
        }
    }

    async fn import(&self, grant: &Grant, mut chunks: Streaming<v1::ImportChunk>) -> Result<Base, NoAnswer> {
        let mut chunk = chunks
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("the import has no header"))?;
        let mut header = chunk.header.take().ok_or(WireError::Missing("the header"))?;
        let origin = header.origin.take();
        let Header { context, base, facts } = header.try_into()?;
        grant.may(Right::Write, context.volume)?;
        let origin = match origin {
            Some(origin) => {
                let grant = grant.with_token(origin.token.as_deref());
                let admission = Admission::new(&self.segments, grant, origin.context, EpochRule::Started);
                Some((admission.await?.open, Lsn(origin.lsn)))
            }
            None => None,
        };
        let open = &self.segments.find(&context).await?;
        if !blocking(&open.segment, move |segment| segment.begin_import(&context, base)).await?? {
            return Ok(base);
        }
        let share = open.segment.share();
        derive(open, move |derived| {
            let origin = origin.as_ref().map(|(origin, lsn)| (&*origin.derived, *lsn));
            derived.begin_import_from(origin, base, facts, share)
        })
        .await?;
        let mut items: u64 = 0;
        loop {
            grant.may(Right::Write, context.volume)?;
            items += chunk.items.len() as u64;
            take_items(open, context, base, chunk.items).await?;
            if let Some(end) = chunk.end {
                if end.items != items {
                    let message = format!("received {items} items, but {} were sent", end.items);
                    return Err(Status::data_loss(message).into());
                }
                break;
            }
            chunk = chunks
                .message()
                .await?
                .ok_or_else(|| Status::cancelled("the import stream ended before the end of the import"))?;
        }
        derive(open, move |derived| derived.finish_import(base).map(drop)).await?;
        blocking(&open.segment, move |segment| {
            segment.complete_import(&context, base, facts)
        })
        .await??;
        Ok(base)
    }

    async fn coalesce_through(&self, grant: Grant, request: v1::CoalesceRequest) -> Result<Lsn, NoAnswer> {
        let admission = Admission::new(&self.segments, grant, request.context, EpochRule::Started).await?;
        let (derived, lsn) = (&admission.open.derived, Lsn(request.lsn));
        admission.wait_readable(lsn).await?;
        derived.request_coalescing();
        let began = Instant::now();
        while derived.applied_lsn() < lsn && began.elapsed() < COALESCE_PATIENCE {
            tokio::time::sleep(COALESCE_POLL).await;
        }
        Ok(derived.applied_lsn())
    }
}

async fn take_items(
    open: &OpenSegment,
    context: RequestContext,
    base: Base,
    items: Vec<v1::StateItem>,
) -> Result<(), NoAnswer> {
    blocking(&open.segment, move |segment| {
        segment.renew_lease_by_import(&context)
    })
    .await??;
    if items.is_empty() {
        return Ok(());
    }
    let (mut content, mut shared) = (Vec::new(), Vec::new());
    for item in items {
        match item.item {
            Some(Item::SharedFork(size)) => {
                let fork = size.fork.ok_or(WireError::Missing("an item's fork"))?;
                shared.push((RelFork::try_from(fork)?, size.blocks));
            }
            _ => content.push(ContentItem::try_from(item)?),
        }
    }
    derive(open, move |derived| {
        derived.import_shared_forks(base, &shared)?;
        derived.import_items(base, content)
    })
    .await
}

/// Runs `work` on the derived state, on a thread that may block.
async fn derive<E: std::fmt::Display>(
    open: &OpenSegment,
    work: impl FnOnce(&Derived) -> Result<(), E> + Send + 'static,
) -> Result<(), NoAnswer> {
    let derived = Arc::clone(&open.derived);
    let done = spawn_blocking(move || {
        work(&derived).map_err(|error| Status::failed_precondition(error.to_string()))
    });
    let done = done.await.map_err(|error| Status::internal(error.to_string()))?;
    Ok(done?)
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
        let health = spawn_blocking(move || node_health(&segments, &grant)).await;
        health
            .map(Response::new)
            .map_err(|panic| Status::internal(panic.to_string()))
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

    async fn coalesce(
        &self,
        request: Request<v1::CoalesceRequest>,
    ) -> Result<Response<v1::CoalesceReply>, Status> {
        let (grant, mut reply) = (Grant::of(&request)?, v1::CoalesceReply::default());
        match self.coalesce_through(grant, request.into_inner()).await {
            Ok(applied) => reply.applied_lsn = applied.0,
            Err(error) => reply.refused = Some(error.into_refusal()?),
        }
        Ok(Response::new(reply))
    }

    async fn import_base(
        &self,
        request: Request<Streaming<v1::ImportChunk>>,
    ) -> Result<Response<v1::ImportReply>, Status> {
        let grant = Grant::of(&request)?;
        let reply = match self.import(&grant, request.into_inner()).await {
            Ok(base) => v1::ImportReply {
                base: Some(base.into()),
                refused: None,
            },
            Err(NoAnswer::Refused(refused)) => v1::ImportReply {
                base: None,
                refused: Some(refused.into()),
            },
            Err(NoAnswer::Failed(status)) => {
                tracing::warn!(node = %self.segments.config().name, "an import has failed: {}", status.message());
                return Err(status);
            }
        };
        Ok(Response::new(reply))
    }
}
