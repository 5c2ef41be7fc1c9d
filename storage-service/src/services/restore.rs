//! `Admin.RestoreSegment`: one step of a restore, with reports of its progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use archive::SnapshotName;
use proto::convert::{RestoreRequest, RestoreStep, uuid_to_wire};
use proto::v1;
use proto::v1::restore_reply::Reply;
use quorum::RequestContext;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use types::{Epoch, SegmentId};

use super::clone::wait_until_ready;
use crate::access::{Grant, Right};
use crate::node::{NoAnswer, Segments};

/// How often to report the progress.
const INTERVAL: Duration = Duration::from_millis(250);

type Answer = Result<v1::RestoreReply, Status>;

/// Serves one call. The work ends when the client leaves.
pub(super) fn serve(
    segments: Arc<Segments>,
    grant: Grant,
    request: v1::RestoreRequest,
) -> ReceiverStream<Answer> {
    let (replies, stream) = mpsc::channel(1);
    tokio::spawn(async move {
        let last = match carry_out(&segments, &grant, request, &replies).await {
            Ok(segment) => Ok(Reply::Done(uuid_to_wire(segment.0))),
            Err(error) => error.into_refusal().map(Reply::Refused),
        };
        drop(
            replies
                .send(last.map(|reply| v1::RestoreReply { reply: Some(reply) }))
                .await,
        );
    });
    ReceiverStream::new(stream)
}

async fn carry_out(
    segments: &Arc<Segments>,
    grant: &Grant,
    request: v1::RestoreRequest,
    replies: &mpsc::Sender<Answer>,
) -> Result<SegmentId, NoAnswer> {
    let original_grant = grant.with_token(request.original_token.as_deref());
    let request = RestoreRequest::try_from(request)?;
    grant.may_administer(request.volume)?;
    original_grant.may(Right::Read, request.original)?;
    if request.volume == request.original {
        return Err(Status::invalid_argument("a restored volume needs a UUID of its own").into());
    }
    let snapshot = SnapshotName::parse(&request.snapshot).filter(|snapshot| snapshot.applied <= request.end);
    let snapshot =
        snapshot.ok_or_else(|| Status::invalid_argument("expected a snapshot at or before the end"))?;
    let fetched = AtomicU64::new(0);
    let segment = reporting(replies, segments.restore(&request, snapshot, &fetched), || {
        fetched.load(Ordering::Relaxed)
    })
    .await?;
    if let RestoreStep::Complete(membership) = &request.step {
        let context = RequestContext {
            volume: request.volume,
            epoch: Epoch::NONE,
            membership_version: membership.version,
            segment,
        };
        let open = segments.find(&context).await?;
        reporting(replies, wait_until_ready(&open), || {
            open.derived.indexed_lsn().bytes_since(snapshot.applied)
        })
        .await?;
    }
    Ok(segment)
}

async fn reporting<T>(
    replies: &mpsc::Sender<Answer>,
    work: impl Future<Output = Result<T, NoAnswer>>,
    progress: impl Fn() -> u64,
) -> Result<T, NoAnswer> {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            outcome = &mut work => return outcome,
            () = replies.closed() => return Err(Status::cancelled("the client has left").into()),
            () = tokio::time::sleep(INTERVAL) => {
                // A slow client misses a report.
                drop(replies.try_send(Ok(v1::RestoreReply { reply: Some(Reply::ProgressBytes(progress())) })));
            }
        }
    }
}
