//! `Pages`: pages and sizes of relations at an LSN.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use proto::convert::uuid_from_wire;
use proto::v1;
use proto::v1::pages_server::Pages;
use quorum::{Refusal, Refused};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use types::{ComputeId, Lsn, PageKey, RelFork, SlruKind};

use super::hold;
use super::read_gate::{Admission, EpochRule, blocking};
use crate::access::Grant;
use crate::derived::{Derived, DerivedError, ReadPage};
use crate::node::{NoAnswer, Segments};

/// How many questions of one stream to process at a time; more wait.
const MAX_QUESTIONS: usize = 64;
/// The maximum number of pages in one request.
const MAX_BLOCKS: usize = 4096;
/// The maximum number of pages that one stream has in memory: 64 MB. They stay there until the reader has received
/// them.
const MAX_PAGES: usize = 2 * MAX_BLOCKS;
/// A request for at most this many pages may be processed on the thread on which it arrived, because handing it to another
/// thread and back takes longer than a page in memory does. Its stream waits meanwhile.
const MAX_BLOCKS_INLINE: usize = 2;
/// That happens only after this many such requests in a row have taken less than [`SLOW_READ`]. So reads from a disk overlap.
const FAST_READS: u32 = 32;
const SLOW_READ: Duration = Duration::from_micros(200);
/// How long to wait for the log at a replica's position.
const KEEP_PATIENCE: Duration = Duration::from_secs(1);
/// Allows only one such request at a time in the process, however many nodes it has. This leaves another thread of the
/// runtime for work that must not wait for a disk.
static INLINE: Semaphore = Semaphore::const_new(1);

/// The `Pages` gRPC service.
#[derive(Clone)]
pub struct PagesService {
    segments: Arc<Segments>,
    refused: Arc<AtomicU64>,
    /// The number of small requests since the last slow one, up to about [`FAST_READS`].
    fast_reads: Arc<AtomicU32>,
}

impl PagesService {
    pub fn new(segments: Arc<Segments>, refused: Arc<AtomicU64>) -> PagesService {
        PagesService {
            segments,
            refused,
            fast_reads: Arc::default(),
        }
    }

    /// Answers a question of a stream. Returns the answer with the permit for its memory, which is held until the
    /// answer is sent.
    async fn answer(
        self,
        grant: Grant,
        room: Arc<Semaphore>,
        question: Result<v1::PagesQuestion, Status>,
    ) -> Result<(v1::PagesAnswer, OwnedSemaphorePermit), Status> {
        let v1::PagesQuestion { id, request } = question?;
        let request = request.ok_or_else(|| Status::invalid_argument("the request is missing"))?;
        // A request for more blocks is refused.
        let pages = request.blocks.len().min(MAX_BLOCKS) as u32;
        let room = room.acquire_many_owned(pages).await;
        let room = room.map_err(|error| Status::internal(error.to_string()))?;
        let reply = self.reply(grant, request).await?;
        let answer = v1::PagesAnswer {
            id,
            reply: Some(reply),
        };
        Ok((answer, room))
    }

    /// Answers a request. A refusal is a reply too.
    async fn reply(&self, grant: Grant, request: v1::GetPagesRequest) -> Result<v1::GetPagesReply, Status> {
        match self.pages(grant, request).await {
            Ok(reply) => Ok(reply),
            Err(NoAnswer::Refused(refused)) => {
                self.refused.fetch_add(1, Ordering::Relaxed);
                Ok(v1::GetPagesReply {
                    refused: Some(refused.into()),
                    ..Default::default()
                })
            }
            Err(NoAnswer::Failed(status)) => Err(status),
        }
    }

    async fn pages(&self, grant: Grant, request: v1::GetPagesRequest) -> Result<v1::GetPagesReply, NoAnswer> {
        let started = Instant::now();
        let admission = Admission::new(&self.segments, grant, request.context, EpochRule::Started).await?;
        let derived = &admission.open.derived;
        let (lsn, not_modified_since) = (Lsn(request.lsn), Lsn(request.not_modified_since));
        if request.blocks.len() > MAX_BLOCKS || lsn < not_modified_since {
            let problem = format!(
                "expected at most {MAX_BLOCKS} blocks, and not_modified_since at or below lsn, but got {} blocks, {not_modified_since}, {lsn}",
                request.blocks.len()
            );
            return Err(NoAnswer::Failed(Status::invalid_argument(problem)));
        }
        let readable = admission.wait_readable(not_modified_since).await?;
        let at = lsn.min(readable);
        let keys = keys(request.fork, request.slru, &request.blocks)?;
        let is_small = keys.len() <= MAX_BLOCKS_INLINE;
        let read = move |derived: &Derived| {
            let began = Instant::now();
            let pages = read(derived, &keys, at, request.accepts_compressed)?;
            Ok((pages, began.elapsed()))
        };
        let may_inline = is_small && self.fast_reads.load(Ordering::Relaxed) >= FAST_READS;
        let (pages, took) = match may_inline.then(|| INLINE.try_acquire().ok()).flatten() {
            Some(_permit) => read(derived)?,
            None => blocking(derived, read).await?,
        };
        if is_small && took >= SLOW_READ {
            self.fast_reads.store(0, Ordering::Relaxed);
        } else if is_small && !may_inline {
            self.fast_reads.fetch_add(1, Ordering::Relaxed);
        }
        admission.check()?;
        admission.open.page_request_time.record(started.elapsed());
        Ok(v1::GetPagesReply {
            pages,
            lsn: at.0,
            refused: None,
        })
    }

    async fn unchanged(
        &self,
        request: Request<v1::GetUnchangedRequest>,
    ) -> Result<v1::GetUnchangedReply, NoAnswer> {
        let grant = Grant::of(&request)?;
        let request = request.into_inner();
        let admission = Admission::new(&self.segments, grant, request.context, EpochRule::Started).await?;
        let derived = &admission.open.derived;
        let fork = fork(request.fork)?;
        let (since, at) = (Lsn(request.since), Lsn(request.lsn));
        admission.wait_readable(at).await?;
        let first_block = request.first_block;
        let look = move |derived: &Derived| derived.unchanged(fork, first_block, since, at);
        let unchanged = blocking(derived, look).await?;
        admission.check()?;
        Ok(v1::GetUnchangedReply {
            unchanged: Bytes::copy_from_slice(&unchanged.to_le_bytes()),
            refused: None,
        })
    }

    /// Keeps a replica's position. Sets `is_lost` if that is no longer possible.
    async fn keep(
        &self,
        request: Request<v1::KeepReadableRequest>,
        is_lost: &mut bool,
    ) -> Result<v1::KeepReadableReply, NoAnswer> {
        let grant = Grant::of(&request)?;
        let request = request.into_inner();
        let admission = Admission::new(&self.segments, grant, request.context, EpochRule::Started).await?;
        let derived = &admission.open.derived;
        let by = uuid_from_wire(&request.compute, "the replica").map_err(Status::from)?;
        let at = Lsn(request.lsn);
        let kept = blocking(derived, move |derived| {
            let kept = match request.only_pages {
                true => derived.keep_pages_readable(ComputeId(by), at),
                false => derived.keep_readable(ComputeId(by), at),
            };
            Ok(match kept {
                Err(error @ DerivedError::TooOld { .. }) => Err(error),
                other => Ok(other?),
            })
        });
        if let Err(too_old) = kept.await? {
            *is_lost = true;
            return Err(too_old.into());
        }
        // A node that does not have the log yet cannot answer reads there.
        let indexed = derived.wait_indexed(at, KEEP_PATIENCE).await;
        if indexed < at {
            let message =
                format!("{at} was requested, but this node has indexed the log only up to {indexed}");
            return Err(Refused::plain(Refusal::OutOfRange, message).into());
        }
        let membership = admission.open.segment.membership();
        Ok(v1::KeepReadableReply {
            membership_version: membership.map_or(0, |membership| membership.version),
            share: derived.base().ok_or(DerivedError::NoBase)?.share.number().into(),
            ..Default::default()
        })
    }

    async fn size(
        &self,
        request: Request<v1::GetRelationSizeRequest>,
    ) -> Result<v1::GetRelationSizeReply, NoAnswer> {
        let grant = Grant::of(&request)?;
        let request = request.into_inner();
        let admission = Admission::new(&self.segments, grant, request.context, EpochRule::Started).await?;
        let derived = &admission.open.derived;
        let fork = fork(request.fork)?;
        let at = Lsn(request.lsn);
        admission.wait_readable(at).await?;
        let size = blocking(derived, move |derived| derived.relation_size(fork, at)).await?;
        admission.check()?;
        Ok(v1::GetRelationSizeReply {
            exists: size.is_some(),
            blocks: size.unwrap_or(0),
            refused: None,
        })
    }
}

/// Returns the keys of the pages that a request names.
fn keys(
    fork_named: Option<v1::RelationFork>,
    slru: Option<u32>,
    numbers: &[u32],
) -> Result<Vec<PageKey>, NoAnswer> {
    let Some(slru) = slru else {
        let rel = fork(fork_named)?;
        let key = |block: &u32| PageKey::Relation { rel, block: *block };
        return Ok(numbers.iter().map(key).collect());
    };
    let kind = u8::try_from(slru).ok().and_then(SlruKind::from_number);
    let (Some(kind), None) = (kind, fork_named) else {
        let problem = format!("{slru} is not a kind of transaction state, or the request also names a fork");
        return Err(NoAnswer::Failed(Status::invalid_argument(problem)));
    };
    let key = |page: &u32| PageKey::Slru { kind, page: *page };
    Ok(numbers.iter().map(key).collect())
}

fn fork(wire: Option<v1::RelationFork>) -> Result<RelFork, NoAnswer> {
    let wire = wire.ok_or_else(|| Status::invalid_argument("the fork is missing"));
    wire.and_then(|wire| Ok(RelFork::try_from(wire)?))
        .map_err(NoAnswer::Failed)
}

fn read(
    derived: &Derived,
    keys: &[PageKey],
    at: Lsn,
    accepts_compressed: bool,
) -> Result<Vec<v1::Page>, DerivedError> {
    let images = match accepts_compressed {
        true => derived.compressed_pages(keys, at)?,
        false => vec![None; keys.len()],
    };
    let others: Vec<_> = keys
        .iter()
        .zip(&images)
        .filter_map(|(key, image)| image.is_none().then_some(*key))
        .collect();
    let mut built = derived.pages(&others, at)?.into_iter();
    let pages = images.into_iter().map(|image| match image {
        Some(compressed) => v1::Page {
            compressed,
            ..v1::Page::default()
        },
        None => page(built.next().expect("a page for each key")),
    });
    Ok(pages.collect())
}

fn page(page: ReadPage) -> v1::Page {
    match page {
        ReadPage::Page(page) => v1::Page {
            page: Bytes::from(page as Box<[u8]>),
            ..v1::Page::default()
        },
        ReadPage::Zeros => v1::Page::default(),
        ReadPage::Failed(error) => v1::Page {
            error,
            ..v1::Page::default()
        },
    }
}

#[tonic::async_trait]
impl Pages for PagesService {
    type HoldReadPointStream = ReceiverStream<hold::Answer>;
    type StreamPagesStream = BoxStream<'static, Result<v1::PagesAnswer, Status>>;

    async fn get_pages(
        &self,
        request: Request<v1::GetPagesRequest>,
    ) -> Result<Response<v1::GetPagesReply>, Status> {
        let grant = Grant::of(&request)?;
        Ok(Response::new(self.reply(grant, request.into_inner()).await?))
    }

    async fn stream_pages(
        &self,
        request: Request<Streaming<v1::PagesQuestion>>,
    ) -> Result<Response<Self::StreamPagesStream>, Status> {
        let grant = Grant::of(&request)?;
        let service = self.clone();
        let room = Arc::new(Semaphore::new(MAX_PAGES));
        // Everything happens in the stream's own task, so that an answer that needs no disk needs no hop either.
        let answers = request
            .into_inner()
            .map(move |question| service.clone().answer(grant.clone(), Arc::clone(&room), question))
            .buffer_unordered(MAX_QUESTIONS)
            .map(|answer| answer.map(|(answer, _room)| answer));
        Ok(Response::new(Box::pin(answers)))
    }

    async fn get_unchanged(
        &self,
        request: Request<v1::GetUnchangedRequest>,
    ) -> Result<Response<v1::GetUnchangedReply>, Status> {
        match self.unchanged(request).await {
            Ok(reply) => Ok(Response::new(reply)),
            Err(NoAnswer::Refused(refused)) => Ok(Response::new(v1::GetUnchangedReply {
                refused: Some(refused.into()),
                ..Default::default()
            })),
            Err(NoAnswer::Failed(status)) => Err(status),
        }
    }

    async fn get_relation_size(
        &self,
        request: Request<v1::GetRelationSizeRequest>,
    ) -> Result<Response<v1::GetRelationSizeReply>, Status> {
        match self.size(request).await {
            Ok(reply) => Ok(Response::new(reply)),
            Err(NoAnswer::Refused(refused)) => Ok(Response::new(v1::GetRelationSizeReply {
                refused: Some(refused.into()),
                ..Default::default()
            })),
            Err(NoAnswer::Failed(status)) => Err(status),
        }
    }

    async fn keep_readable(
        &self,
        request: Request<v1::KeepReadableRequest>,
    ) -> Result<Response<v1::KeepReadableReply>, Status> {
        let mut is_lost = false;
        match self.keep(request, &mut is_lost).await {
            Ok(reply) => Ok(Response::new(reply)),
            Err(NoAnswer::Refused(refused)) => Ok(Response::new(v1::KeepReadableReply {
                refused: Some(refused.into()),
                is_lost,
                ..Default::default()
            })),
            Err(NoAnswer::Failed(status)) => Err(status),
        }
    }

    async fn hold_read_point(
        &self,
        request: Request<v1::HoldReadPointRequest>,
    ) -> Result<Response<Self::HoldReadPointStream>, Status> {
        let (sender, receiver) = mpsc::channel(1);
        let grant = Grant::of(&request)?;
        let segments = Arc::clone(&self.segments);
        tokio::spawn(hold::hold(segments, grant, request.into_inner(), sender));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}
