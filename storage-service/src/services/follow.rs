//! `FollowLog`: the durable log as it grows, for a relay or a follower's replica.
//!
//! The stream ends at the lower of VDL and SCL, whatever the token allows. That log never changes, so no epoch is needed.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use proto::convert::history_to_wire;
use proto::{WireError, v1};
use quorum::segment::FollowedLog;
use quorum::{Refusal, Refused, RequestContext};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tonic::{Request, Status};
use types::Lsn;

use super::follow_archive::send_source_archive;
use super::segment::blocking;
use crate::access::{Grant, Right};
use crate::node::{NoAnswer, OpenSegment, Segments};
use crate::segment::catch_up::CHUNK_BYTES;

/// How often to send a chunk when there are no records.
const HEARTBEAT: Duration = Duration::from_millis(500);
/// How long a receiver may leave the stream unread. It opens another one when it needs more.
pub(super) const RECEIVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits the streams of the process, each of which holds a few chunks.
static STREAMS: Semaphore = Semaphore::const_new(1024);

pub(super) type Chunks = mpsc::Sender<Result<v1::FollowedChunk, Status>>;

/// One stream to a receiver.
pub(super) struct FollowStream {
    pub open: Arc<OpenSegment>,
    grant: Grant,
    context: RequestContext,
    chunks: Chunks,
    /// The end of the last record that the receiver has.
    pub position: Lsn,
    /// The state in the last chunk, and when that was sent.
    sent: Option<(FollowedLog, Instant)>,
}

/// Sends the log until the receiver leaves.
pub(super) async fn follow_log(
    segments: Arc<Segments>,
    request: Request<v1::FollowLogRequest>,
    chunks: Chunks,
) -> Result<(), NoAnswer> {
    let grant = Grant::of(&request)?;
    let is_for_source_archive = request.metadata().contains_key(proto::SOURCE_ARCHIVE_HEADER);
    let request = request.into_inner();
    let context = RequestContext::try_from(
        request
            .context
            .ok_or(WireError::Missing("the context"))
            .map_err(Status::from)?,
    )
    .map_err(Status::from)?;
    grant.may(Right::Read, context.volume)?;
    let _turn = STREAMS
        .try_acquire()
        .map_err(|_| Status::resource_exhausted("the node has too many streams of log"))?;
    let open = segments.find(&context).await?;
    if is_for_source_archive {
        return send_source_archive(segments.config(), &open.segment, Lsn(request.from_lsn), &chunks).await;
    }
    let stream = FollowStream {
        open,
        grant,
        context,
        chunks,
        position: Lsn(request.from_lsn),
        sent: None,
    };
    let _counted = stream.open.segment.count_follow_stream();
    stream.run().await
}

impl FollowStream {
    async fn run(mut self) -> Result<(), NoAnswer> {
        let mut view = self.open.segment.subscribe();
        loop {
            view.mark_unchanged();
            let state = self.state()?;
            // The lineage comes first. A receiver that has diverged may ask for a position at which no record ends.
            if self.position < state.end && self.sent.is_some() {
                let (from, until) = (self.position, state.end);
                let read = blocking(&self.open.segment, move |segment| {
                    segment.log().read_run(from, until, CHUNK_BYTES)
                });
                let run = match read.await? {
                    Ok(Some(run)) => run,
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        self.send_archived(self.context.volume).await?;
                        continue;
                    }
                    Ok(None) => {
                        return Err(Status::invalid_argument(format!("no record ends at {from}")).into());
                    }
                    Err(error) => return Err(Refused::plain(Refusal::Damaged, error.to_string()).into()),
                };
                let records = v1::FollowedChunk {
                    previous_end_lsn: run.previous_end.0,
                    end_lsn: run.end.0,
                    records: run.records,
                    gaps: run.gaps,
                    ..v1::FollowedChunk::default()
                };
                self.send(state, records).await?;
                continue;
            }
            let due = match &self.sent {
                Some((sent, at)) if sent.has_same_origin(&state) => *at + HEARTBEAT,
                _ => Instant::now(),
            };
            if due <= Instant::now() {
                self.send(state, v1::FollowedChunk::default()).await?;
                continue;
            }
            tokio::select! {
                _ = tokio::time::timeout_at(due, view.changed()) => {}
                () = self.chunks.closed() => return Ok(()),
            }
        }
    }

    /// Returns the end of the durable log, with the lineage that belongs to it. Tokens expire, so this checks the permission again.
    pub fn state(&self) -> Result<FollowedLog, NoAnswer> {
        self.grant.may(Right::Read, self.context.volume)?;
        let segment = &self.open.segment;
        Ok(segment.with_machine(|machine| machine.followed_log(&self.context, segment.now()))?)
    }

    /// Sends a chunk, whose records must not end above `state.end`.
    pub async fn send(&mut self, state: FollowedLog, mut chunk: v1::FollowedChunk) -> Result<(), NoAnswer> {
        chunk.durable_lsn = state.end.0;
        if self
            .sent
            .as_ref()
            .is_none_or(|(sent, _)| !sent.has_same_origin(&state))
        {
            chunk.lineage = history_to_wire(state.lineage.history());
            chunk.writer = state.writer.clone().map(Into::into);
        }
        self.position = self.position.max(Lsn(chunk.end_lsn));
        self.sent = Some((state, Instant::now()));
        let sending = self.chunks.send_timeout(Ok(chunk), RECEIVER_TIMEOUT);
        sending
            .await
            .map_err(|_| Status::cancelled("the stream is not read").into())
    }
}
