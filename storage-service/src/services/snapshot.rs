//! `Peer.PullSnapshot`: the donor's side of a copy of the page store.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use proto::convert::uuid_from_wire;
use proto::{WireError, v1};
use quorum::{Refusal, Refused, RequestContext};
use rustix::io::ReadWriteFlags;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use types::Lsn;

use super::copy_pace::CopyPace;
use super::read_gate::blocking;
use crate::derived::{Derived, DerivedError, LentSnapshot, ListedFile};
use crate::node::{NoAnswer, Segments};
use crate::segment::Segment;

/// The maximum number of bytes of a file in one message. A sync of a log can have to wait until so many are written.
const CHUNK_BYTES: u64 = 256 << 10;
/// How many chunks to read ahead of the network.
const CHUNKS_AHEAD: usize = 4;

type Chunk = Result<v1::SnapshotChunk, Status>;
pub(super) type SnapshotChunks = ReceiverStream<Chunk>;

/// Answers a request in a task of its own.
pub(super) fn answer(segments: Arc<Segments>, request: v1::PullSnapshotRequest) -> SnapshotChunks {
    let (chunks, receiver) = mpsc::channel(CHUNKS_AHEAD);
    tokio::spawn(async move {
        if let Err(error) = serve_while_wanted(&segments, request, &chunks).await {
            let last = error.into_refusal().map(|refused| v1::SnapshotChunk {
                refused: Some(refused),
                ..Default::default()
            });
            let _gone = chunks.send(last).await;
        }
    });
    ReceiverStream::new(receiver)
}

async fn serve_while_wanted(
    segments: &Arc<Segments>,
    mut request: v1::PullSnapshotRequest,
    chunks: &mpsc::Sender<Chunk>,
) -> Result<(), NoAnswer> {
    let context = request.context.take().ok_or(WireError::Missing("the context"));
    let context = context.and_then(RequestContext::try_from).map_err(Status::from)?;
    let open = segments.find(&context).await?;
    let donor = Donor {
        segment: &open.segment,
        derived: &open.derived,
        chunks,
    };
    tokio::select! {
        served = donor.serve(&context, &request) => served,
        () = open.derived.wait_shut_down() => Err(DerivedError::Stopping.into()),
        () = chunks.closed() => Ok(()),
    }
}

struct Donor<'a> {
    segment: &'a Segment,
    derived: &'a Arc<Derived>,
    chunks: &'a mpsc::Sender<Chunk>,
}

impl Donor<'_> {
    async fn serve(
        &self,
        context: &RequestContext,
        request: &v1::PullSnapshotRequest,
    ) -> Result<(), NoAnswer> {
        self.segment.check_context(context)?;
        if request.snapshot.is_empty() {
            return self.lend(context, Lsn(request.log_begin)).await;
        }
        let id = uuid_from_wire(&request.snapshot, "the snapshot").map_err(Status::from)?;
        let snapshot = blocking(self.derived, move |derived| derived.lent_snapshot(id)).await?;
        let files = snapshot
            .listing
            .files
            .get(request.first_file as usize..)
            .unwrap_or_default();
        if files.is_empty() {
            tokio::task::block_in_place(|| self.derived.release_snapshot(id));
        }
        let mut pace = CopyPace::new(
            &self.segment.log().counters,
            self.derived.settings().copy_bytes_per_second,
        );
        for file in files {
            let sent = self.send_file(&snapshot, file, &mut pace).await;
            sent.map_err(|error| DerivedError::NoSnapshot(format!("reading {}: {error}", file.path)))?;
        }
        Ok(())
    }

    async fn lend(&self, context: &RequestContext, log_begin: Lsn) -> Result<(), NoAnswer> {
        self.check_history(context)?;
        let snapshot = blocking(self.derived, move |derived| derived.lend_snapshot(log_begin)).await?;
        self.check_history(context)?;
        let listing = Some(snapshot.listing.clone().into());
        self.send(Ok(v1::SnapshotChunk {
            listing,
            ..Default::default()
        }))
        .await;
        Ok(())
    }

    /// Checks that the pages here are made of the same log as the peer has.
    fn check_history(&self, context: &RequestContext) -> Result<(), Box<Refused>> {
        self.segment.with_machine(|machine| {
            machine.check_undamaged(self.segment.now())?;
            if machine.started() != context.epoch {
                let message = format!(
                    "it has started epoch {}, not {}",
                    machine.started(),
                    context.epoch
                );
                return Err(machine.refuse(Refusal::NotStarted, self.segment.now(), message));
            }
            Ok(())
        })
    }

    async fn send_file(
        &self,
        snapshot: &LentSnapshot,
        listed: &ListedFile,
        pace: &mut CopyPace<'_>,
    ) -> io::Result<()> {
        let file = tokio::task::block_in_place(|| snapshot.open(listed))?;
        let (mut left, mut crc32c) = (listed.bytes, 0);
        loop {
            let mut content = vec![0; left.min(CHUNK_BYTES) as usize];
            let pause = pace.take(content.len());
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            crc32c = tokio::task::block_in_place(|| {
                read_uncached(&file, listed.bytes - left, &mut content)
                    .map(|()| crc32c::crc32c_append(crc32c, &content))
            })?;
            left -= content.len() as u64;
            let chunk = v1::SnapshotChunk {
                content: content.into(),
                crc32c: (left == 0).then_some(crc32c),
                ..Default::default()
            };
            self.send(Ok(chunk)).await;
            if left == 0 {
                return Ok(());
            }
        }
    }

    /// Sends a chunk. If the peer has disconnected, [`serve_while_wanted`] ends the task.
    async fn send(&self, chunk: Chunk) {
        if self.chunks.send(chunk).await.is_err() {
            tokio::task::yield_now().await;
        }
    }
}

/// Fills `content` from `offset` on, and adds nothing to the kernel's cache if that can be avoided.
fn read_uncached(file: &File, offset: u64, content: &mut [u8]) -> io::Result<()> {
    // Linux before 6.14 and some file systems refuse this flag of preadv2(2). The second read repeats any other error.
    let flags = ReadWriteFlags::from_bits_retain(libc::RWF_DONTCACHE.cast_unsigned());
    let read = rustix::io::preadv2(file, &mut [IoSliceMut::new(content)], offset, flags).unwrap_or(0);
    file.read_exact_at(&mut content[read..], offset + read as u64)
}
