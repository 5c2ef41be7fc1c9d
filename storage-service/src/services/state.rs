//! `State`: what a compute needs besides pages.

use std::sync::Arc;
use std::time::Duration;

use proto::v1;
use proto::v1::state_server::State;
use quorum::{Refusal, Refused};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::Lsn;

use super::read_gate::{Admission, EpochRule, blocking_long, send};
use crate::access::Grant;
use crate::derived::{Derived, ImagePart, ImageScope};
use crate::node::{NoAnswer, Segments};

/// How many parts may wait for the network.
const PARTS_IN_FLIGHT: usize = 4;
/// How long to wait for the index: an attach may come right after a restart, while the log is being indexed.
const INDEX_WAIT: Duration = Duration::from_secs(60);

/// The `State` gRPC service.
pub struct StateService {
    segments: Arc<Segments>,
}

type Chunk = Result<v1::ComputeImageChunk, Status>;

impl StateService {
    pub fn new(segments: Arc<Segments>) -> StateService {
        StateService { segments }
    }
}

/// Sends all chunks but the last one, which it returns.
async fn stream_image(
    segments: Arc<Segments>,
    request: Request<v1::GetComputeImageRequest>,
    chunks: mpsc::Sender<Chunk>,
) -> Result<v1::ComputeImageChunk, NoAnswer> {
    let grant = Grant::of(&request)?;
    let request = request.into_inner();
    let (scope, rule) = if request.control_file_only {
        (ImageScope::ControlFile, EpochRule::StartedOrNone)
    } else if request.omit_old_slru_files {
        (ImageScope::WithoutOldSlruFiles, EpochRule::Started)
    } else {
        (ImageScope::Whole, EpochRule::Started)
    };
    let admission = Admission::new(&segments, grant, request.context, rule).await?;
    let derived = &admission.open.derived;
    let at = read_at(&admission, derived, Lsn(request.lsn)).await?;
    let image = blocking_long(derived, move |derived| {
        let mut is_sent = true;
        let omitted = derived.scoped_image(at, scope, &mut |part| {
            is_sent &= send(&chunks, Ok(chunk(part)));
            is_sent
        })?;
        Ok(is_sent.then_some(omitted))
    });
    // A receiver that has stalled would take a regular end of the stream for the end of the image.
    let omitted = image
        .await?
        .ok_or_else(|| Status::aborted("the image was not received in time"))?;
    admission.check()?;
    let omitted = omitted.into_iter().map(|(kind, numbers)| v1::SlruFiles {
        slru: kind as u32,
        numbers,
    });
    Ok(v1::ComputeImageChunk {
        omitted: omitted.collect(),
        ..Default::default()
    })
}

/// Returns the LSN of the image: the requested one, or, for a client without an epoch, the one that is durable and
/// indexed here.
async fn read_at(admission: &Admission, derived: &Derived, asked: Lsn) -> Result<Lsn, NoAnswer> {
    if !admission.has_epoch() {
        return Ok(admission
            .view()
            .vdl
            .min(derived.indexed_lsn())
            .max(derived.applied_lsn()));
    }
    if asked > admission.visible_end() {
        admission.wait_readable(asked).await?;
    }
    let indexed = derived.wait_indexed(asked, INDEX_WAIT).await;
    if indexed < asked {
        let message =
            format!("{asked} was requested, but this node has indexed the log only up to {indexed}");
        return Err(Refused::plain(Refusal::OutOfRange, message).into());
    }
    Ok(asked)
}

fn chunk(part: ImagePart) -> v1::ComputeImageChunk {
    v1::ComputeImageChunk {
        items: part.items.into_iter().map(v1::StateItem::from).collect(),
        last_record_lsn: part.last_record_start.map_or(0, |lsn| lsn.0),
        ..Default::default()
    }
}

#[tonic::async_trait]
impl State for StateService {
    type GetComputeImageStream = ReceiverStream<Chunk>;

    async fn get_compute_image(
        &self,
        request: Request<v1::GetComputeImageRequest>,
    ) -> Result<Response<Self::GetComputeImageStream>, Status> {
        let (sender, receiver) = mpsc::channel(PARTS_IN_FLIGHT);
        let segments = Arc::clone(&self.segments);
        tokio::spawn(async move {
            let last = match stream_image(segments, request, sender.clone()).await {
                Ok(last) => Ok(last),
                Err(NoAnswer::Refused(refused)) => Ok(v1::ComputeImageChunk {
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
