//! `Wal`: WAL as PostgreSQL wrote it.

use std::sync::Arc;

use proto::v1;
use proto::v1::wal_server::Wal;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::Lsn;

use super::follow::follow_log;
use super::read_gate::{Admission, EpochRule, blocking_long, send};
use crate::access::Grant;
use crate::node::{NoAnswer, Segments};

/// How many pieces may wait for the network.
const PIECES_IN_FLIGHT: usize = 4;
/// The maximum number of bytes in one message.
const PIECE_BYTES: usize = 1 << 20;

/// The `Wal` gRPC service.
pub struct WalService {
    segments: Arc<Segments>,
}

type Chunk = Result<v1::WalChunk, Status>;

impl WalService {
    pub fn new(segments: Arc<Segments>) -> WalService {
        WalService { segments }
    }
}

async fn stream_wal(
    segments: Arc<Segments>,
    request: Request<v1::ReadWalRequest>,
    chunks: mpsc::Sender<Chunk>,
) -> Result<(), NoAnswer> {
    let grant = Grant::of(&request)?;
    let request = request.into_inner();
    let admission = Admission::new(&segments, grant, request.context, EpochRule::Started).await?;
    let derived = &admission.open.derived;
    let (start, end) = (Lsn(request.start_lsn), Lsn(request.end_lsn));
    if start > end {
        let problem = format!("the range starts at {start} and ends before it at {end}");
        return Err(NoAnswer::Failed(Status::invalid_argument(problem)));
    }
    admission.wait_readable(end).await?;
    let read = blocking_long(derived, move |derived| {
        derived.read_wal(start, end, &mut |lsn, wal| send_pieces(&chunks, lsn, wal))
    });
    read.await?;
    admission.check()?;
    Ok(())
}

/// Sends WAL in pieces. Returns false if the receiver has disconnected.
fn send_pieces(chunks: &mpsc::Sender<Chunk>, mut lsn: Lsn, wal: Vec<u8>) -> bool {
    let mut wal = bytes::Bytes::from(wal);
    while !wal.is_empty() {
        let piece = wal.split_to(wal.len().min(PIECE_BYTES));
        let chunk = v1::WalChunk {
            lsn: lsn.0,
            wal: piece.clone(),
            refused: None,
        };
        if !send(chunks, Ok(chunk)) {
            return false;
        }
        lsn = lsn + piece.len() as u64;
    }
    true
}

#[tonic::async_trait]
impl Wal for WalService {
    type ReadWalStream = ReceiverStream<Chunk>;
    type FollowLogStream = ReceiverStream<Result<v1::FollowedChunk, Status>>;

    async fn follow_log(
        &self,
        request: Request<v1::FollowLogRequest>,
    ) -> Result<Response<Self::FollowLogStream>, Status> {
        let (sender, receiver) = mpsc::channel(PIECES_IN_FLIGHT);
        let segments = Arc::clone(&self.segments);
        tokio::spawn(async move {
            let last = match follow_log(segments, request, sender.clone()).await {
                Ok(()) => return,
                Err(error) => error.into_refusal().map(|refused| v1::FollowedChunk {
                    refused: Some(refused),
                    ..Default::default()
                }),
            };
            let _gone = sender.send(last).await;
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn read_wal(
        &self,
        request: Request<v1::ReadWalRequest>,
    ) -> Result<Response<Self::ReadWalStream>, Status> {
        let (sender, receiver) = mpsc::channel(PIECES_IN_FLIGHT);
        let segments = Arc::clone(&self.segments);
        tokio::spawn(async move {
            let last = match stream_wal(segments, request, sender.clone()).await {
                Ok(()) => return,
                Err(NoAnswer::Refused(refused)) => Ok(v1::WalChunk {
                    refused: Some(refused.into()),
                    ..Default::default()
                }),
                Err(NoAnswer::Failed(status)) => Err(status),
            };
            // A receiver that has disconnected does not need the reason.
            let _gone = sender.send(last).await;
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}
