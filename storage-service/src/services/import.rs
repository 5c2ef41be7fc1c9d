//! Imports a volume's base, for `Admin` and for `Origins`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::convert::WireError;
use proto::v1;
use proto::v1::origins_server::Origins;
use proto::v1::state_item::RelationSize;
use quorum::RequestContext;
use tokio::task::spawn_blocking;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};
use types::{Base, ClusterFacts, ContentItem, Lsn, RelFork};

use super::read_gate::{Admission, EpochRule};
use super::segment::blocking;
use crate::access::{Grant, Right};
use crate::derived::Derived;
use crate::node::{NoAnswer, OpenSegment, Segments};

/// How long `Coalesce` waits for a round, and how often it looks.
const COALESCE_PATIENCE: Duration = Duration::from_secs(1);
const COALESCE_POLL: Duration = Duration::from_millis(10);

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

pub(super) async fn answer(
    segments: &Arc<Segments>,
    grant: &Grant,
    messages: impl Stream<Item = Result<v1::OriginChunk, Status>> + Unpin,
) -> Result<Response<v1::ImportReply>, Status> {
    let mut reply = v1::ImportReply::default();
    match import(segments, grant, messages).await {
        Ok(base) => reply.base = Some(base.into()),
        Err(NoAnswer::Refused(refused)) => reply.refused = Some(refused.into()),
        Err(NoAnswer::Failed(status)) => {
            tracing::warn!(node = %segments.config().name, "an import has failed: {}", status.message());
            return Err(status);
        }
    }
    Ok(Response::new(reply))
}

async fn import(
    segments: &Arc<Segments>,
    grant: &Grant,
    mut messages: impl Stream<Item = Result<v1::OriginChunk, Status>> + Unpin,
) -> Result<Base, NoAnswer> {
    let mut message = messages
        .try_next()
        .await?
        .ok_or_else(|| Status::invalid_argument("the import has no header"))?;
    let header = message.chunk.as_mut().and_then(|chunk| chunk.header.take());
    let header = header.ok_or(WireError::Missing("the header"))?;
    let Header { context, base, facts } = header.try_into()?;
    grant.may(Right::Write, context.volume)?;
    let origin = match message.origin.take() {
        Some(origin) => {
            let grant = grant.with_token(origin.token.as_deref());
            let admission = Admission::new(segments, grant, origin.context, EpochRule::Started);
            Some((admission.await?.open, Lsn(origin.lsn)))
        }
        None => None,
    };
    let open = &segments.find(&context).await?;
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
        let chunk = message.chunk.unwrap_or_default();
        items += chunk.items.len() as u64;
        take_items(open, context, base, message.shared_forks, chunk.items).await?;
        if let Some(end) = chunk.end {
            if end.items != items {
                let message = format!("received {items} items, but {} were sent", end.items);
                return Err(Status::data_loss(message).into());
            }
            break;
        }
        message = messages
            .try_next()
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

async fn take_items(
    open: &OpenSegment,
    context: RequestContext,
    base: Base,
    shared: Vec<RelationSize>,
    items: Vec<v1::StateItem>,
) -> Result<(), NoAnswer> {
    blocking(&open.segment, move |segment| {
        segment.renew_lease_by_import(&context)
    })
    .await??;
    if items.is_empty() && shared.is_empty() {
        return Ok(());
    }
    let fork = |size: RelationSize| {
        let fork = size.fork.ok_or(WireError::Missing("an item's fork"))?;
        Ok((RelFork::try_from(fork)?, size.blocks))
    };
    let shared: Result<Vec<_>, WireError> = shared.into_iter().map(fork).collect();
    let items: Result<Vec<_>, WireError> = items.into_iter().map(ContentItem::try_from).collect();
    let (shared, items) = (shared?, items?);
    derive(open, move |derived| {
        derived.import_shared_forks(base, &shared)?;
        derived.import_items(base, items)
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

/// The `Origins` gRPC service.
pub(crate) struct OriginsService(pub Arc<Segments>);

impl OriginsService {
    async fn coalesce_through(&self, grant: Grant, request: v1::CoalesceRequest) -> Result<Lsn, NoAnswer> {
        let admission = Admission::new(&self.0, grant, request.context, EpochRule::Started).await?;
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

#[tonic::async_trait]
impl Origins for OriginsService {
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
        request: Request<Streaming<v1::OriginChunk>>,
    ) -> Result<Response<v1::ImportReply>, Status> {
        let grant = Grant::of(&request)?;
        answer(&self.0, &grant, request.into_inner()).await
    }
}
