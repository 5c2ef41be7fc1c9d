//! `Peer`: gossip, and the transfer of log between segments.

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use proto::convert::{PeerQuestion, PullRequest};
use proto::v1;
use proto::v1::peer_server::Peer;
use quorum::catch_up::Progress;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::read_gate::send;
use crate::node::Segments;
use crate::segment::Segment;
use crate::segment::catch_up::CHUNK_BYTES;

/// How many chunks to read ahead of the network.
const CHUNKS_AHEAD: usize = 4;

/// Limits the pulls that the process serves at a time. Each holds a thread of the pool in which Promise and Start run, too.
static PULLS: Semaphore = Semaphore::const_new(64);

/// The `Peer` gRPC service.
pub struct PeerService {
    segments: Arc<Segments>,
}

impl PeerService {
    pub fn new(segments: Arc<Segments>) -> PeerService {
        PeerService { segments }
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type PullLogStream = Pin<Box<dyn Stream<Item = Result<v1::LogChunk, Status>> + Send>>;

    async fn gossip(&self, request: Request<v1::PeerQuestion>) -> Result<Response<v1::PeerState>, Status> {
        let question = PeerQuestion::try_from(request.into_inner())?;
        let asker = Progress {
            epoch: question.landmarks.first().copied().unwrap_or_default(),
            scl: question.intact,
        };
        let found = self
            .segments
            .find_for_gossip(&question.context, |closed| closed.progress() > asker)
            .await;
        let state = found.and_then(|open| {
            Ok(v1::PeerState {
                archive: open.segment.archive.own().map(Into::into),
                is_archive_exempt: open.segment.archive.is_exempt(),
                ..open.segment.answer_peer(&question)?.into()
            })
        });
        let answer = match state {
            Ok(state) => state,
            Err(error) => v1::PeerState {
                refused: Some(error.into_refusal()?),
                ..v1::PeerState::default()
            },
        };
        Ok(Response::new(answer))
    }

    async fn pull_log(
        &self,
        request: Request<v1::PullLogRequest>,
    ) -> Result<Response<Self::PullLogStream>, Status> {
        let request = PullRequest::try_from(request.into_inner())?;
        let open = match self.segments.find(&request.context).await {
            Ok(open) => open,
            Err(error) => {
                let chunk = v1::LogChunk {
                    refused: Some(error.into_refusal()?),
                    ..v1::LogChunk::default()
                };
                return Ok(Response::new(Box::pin(tokio_stream::once(Ok(chunk)))));
            }
        };
        let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
        let turn = PULLS.acquire().await.expect("the semaphore is never closed");
        tokio::task::spawn_blocking(move || {
            hand_out(&open.segment, &request, &sender);
            drop(turn);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

/// Sends the requested log, as far as this segment holds it.
fn hand_out(segment: &Segment, request: &PullRequest, chunks: &mpsc::Sender<Result<v1::LogChunk, Status>>) {
    let allowed = segment
        .check_context(&request.context)
        .and_then(|()| segment.with_machine(|machine| machine.may_hand_out(&request.range)));
    let until = match allowed {
        Ok(until) => until,
        Err(refused) => {
            let chunk = v1::LogChunk {
                refused: Some((*refused).into()),
                ..v1::LogChunk::default()
            };
            send(chunks, Ok(chunk));
            return;
        }
    };
    let mut from = request.range.from;
    while from < until {
        let chunk = match segment.log().read_run(from, until, CHUNK_BYTES) {
            Ok(None) => return,
            Ok(Some(run)) => {
                from = run.end;
                Ok(v1::LogChunk {
                    epoch: Some(run.epoch.into()),
                    previous_end_lsn: run.previous_end.0,
                    end_lsn: run.end.0,
                    records: run.records,
                    gaps: run.gaps,
                    refused: None,
                })
            }
            Err(error) => Err(Status::out_of_range(error.to_string())),
        };
        let is_last = chunk.is_err();
        if !send(chunks, chunk) || is_last {
            return;
        }
    }
}
