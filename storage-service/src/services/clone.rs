//! `Admin.CloneSegment`: the conversation in which a segment is cloned.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::convert::CloneRequest;
use proto::v1::clone_reply::Reply;
use proto::v1::clone_step::Step;
use proto::{WireError, v1};
use quorum::RequestContext;
use quorum::fork::{Fork, Offer};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::access::{Grant, Right};
use crate::node::{NoAnswer, OpenSegment, Segments};

/// How long to wait for the client's next message. The original's log is not trimmed in the meantime.
const CLIENT_PATIENCE: Duration = Duration::from_secs(60);
/// How long to wait for the log up to a requested LSN, which may be on its way from the writer.
const LOG_PATIENCE: Duration = Duration::from_secs(1);
/// How long the new segment may make no progress.
const STALL_PATIENCE: Duration = Duration::from_secs(60);
/// How often to check its progress, and to ask for missing log.
const POLL: Duration = Duration::from_millis(20);

type Answer = Result<v1::CloneReply, Status>;

/// Serves one call. The segment is completed even if the client leaves after it has sent the fork.
pub(super) fn serve(
    segments: Arc<Segments>,
    grant: Grant,
    steps: Streaming<v1::CloneStep>,
) -> ReceiverStream<Answer> {
    let (replies, stream) = mpsc::channel(2);
    tokio::spawn(async move {
        let last = match converse(segments, &grant, steps, replies.clone()).await {
            Ok(()) => Ok(Reply::Ready(v1::clone_reply::Ready {})),
            Err(error) => error.into_refusal().map(Reply::Refused),
        };
        drop(
            replies
                .send(last.map(|reply| v1::CloneReply { reply: Some(reply) }))
                .await,
        );
    });
    ReceiverStream::new(stream)
}

async fn converse(
    segments: Arc<Segments>,
    grant: &Grant,
    mut steps: Streaming<v1::CloneStep>,
    replies: mpsc::Sender<Answer>,
) -> Result<(), NoAnswer> {
    let Some(Step::Begin(begin)) = next(&mut steps).await else {
        return Err(WireError::Missing("the first step").into());
    };
    let clone_grant = grant.with_token(begin.clone_token.as_deref());
    let request = CloneRequest::try_from(begin)?;
    let (context, volume) = (request.context, request.clone);
    grant.may(Right::Read, context.volume)?;
    clone_grant.may_administer(volume)?;
    let original = segments.find(&context).await?;
    original.segment.check_context(&context)?;
    if let Some(until) = request.until {
        let mut view = original.segment.subscribe();
        drop(timeout(LOG_PATIENCE, view.wait_for(|view| view.scl >= until)).await);
    }
    let agree = move |offer: &Offer| {
        let reply = Some(Reply::Offer(offer.clone().into()));
        drop(replies.blocking_send(Ok(v1::CloneReply { reply })));
        match Handle::current().block_on(next(&mut steps)) {
            Some(Step::Fork(fork)) => Fork::try_from(fork).map_err(io::Error::other),
            Some(Step::Begin(_)) | None => Err(io::Error::other("the client has not accepted the offer")),
        }
    };
    let registry = Arc::clone(&segments);
    let segment =
        tokio::task::spawn_blocking(move || registry.add_clone(&original, &request, agree)).await??;
    let clone = segments
        .find(&RequestContext {
            volume,
            segment,
            ..context
        })
        .await?;
    wait_until_ready(&clone).await
}

async fn next(steps: &mut Streaming<v1::CloneStep>) -> Option<Step> {
    timeout(CLIENT_PATIENCE, steps.message()).await.ok()?.ok()??.step
}

/// Waits until the segment has the log up to the fork, and has indexed it if it has pages.
pub(super) async fn wait_until_ready(clone: &OpenSegment) -> Result<(), NoAnswer> {
    let OpenSegment { segment, derived, .. } = clone;
    let has_pages = derived.base().is_some();
    let fork = *segment.subscribe().borrow();
    let mut last_progress = (None, Instant::now());
    loop {
        segment.with_machine(|machine| machine.check_undamaged(segment.now()))?;
        let view = *segment.subscribe().borrow();
        if view.started < fork.promised {
            segment.catch_up_soon();
        } else if !has_pages || derived.wait_indexed(fork.vdl, POLL).await >= fork.vdl {
            return Ok(());
        }
        let stats = derived.stats();
        let progress = Some((view.scl, stats.indexed, stats.images_written));
        if progress != last_progress.0 {
            last_progress = (progress, Instant::now());
        } else if last_progress.1.elapsed() >= STALL_PATIENCE {
            let why = stats
                .trouble()
                .unwrap_or_else(|| "no peer provides the missing log".to_owned());
            return Err(Status::deadline_exceeded(format!(
                "the new segment does not reach {}: {why}",
                fork.vdl
            ))
            .into());
        }
        tokio::time::sleep(POLL).await;
    }
}
