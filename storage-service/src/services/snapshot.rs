//! The donor's side of a snapshot stream: one request of a peer, for a listing or for files of the page store.
//!
//! Files are read, encrypted and sent by one background thread, so that commits get the processors first.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use proto::convert::{share_from_wire, uuid_from_wire};
use proto::frames::{FrameReader, write_frame};
use proto::{WireError, v1};
use quorum::{Refusal, Refused, RequestContext};
use rustix::io::ReadWriteFlags;
use tls::Connection;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tonic::transport::server::Connected;
use types::Lsn;

use super::copy_pace::CopyPace;
use super::read_gate::blocking;
use crate::access::Access;
use crate::derived::{DerivedError, LentSnapshot, ListedFile};
use crate::node::{NoAnswer, OpenSegment, Segments};
use crate::own_thread;
use crate::segment::Segment;

/// The maximum number of bytes of a file in one message. A sync of a log can have to wait until so many are written.
const CHUNK_BYTES: u64 = 256 << 10;
const MAX_REQUEST_BYTES: usize = 1 << 10;
/// How long the peer may take to send its request, or to make room for a message.
const PATIENCE: Duration = Duration::from_secs(30);
/// How often to send an empty message while there is nothing else to send.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Serves one connection until its request is answered, or the future is dropped.
pub async fn serve_snapshot(mut connection: Connection, segments: Arc<Segments>, access: Arc<Access>) {
    let admitted = access.admit_peer(connection.connect_info());
    let Ok(Ok(Some(request))) = timeout(PATIENCE, read_request(&mut connection)).await else {
        return;
    };
    let mut replies = Replies(connection);
    let answer = async {
        admitted?;
        Ok(replies.while_waiting(look_up(&segments, request)).await??)
    };
    match answer.await {
        Ok(Answer::Listing(listing)) => {
            let chunk = v1::SnapshotChunk {
                listing: Some(listing),
                ..Default::default()
            };
            let sent = replies.send(&chunk).await;
            replies.close(sent).await;
        }
        Ok(Answer::Released) => replies.close(Ok(())).await,
        Ok(Answer::Files(open, files)) => send_in_background(&open, files, replies).await,
        Err(reason) => replies.close(Err(reason)).await,
    }
}

async fn read_request(connection: &mut Connection) -> io::Result<Option<v1::PullSnapshotRequest>> {
    let _first_byte = connection.read_u8().await?;
    FrameReader::new(connection).read(MAX_REQUEST_BYTES).await
}

enum Answer {
    Listing(v1::SnapshotListing),
    Files(Arc<OpenSegment>, Files),
    Released,
}

async fn look_up(segments: &Arc<Segments>, request: v1::PullSnapshotRequest) -> Result<Answer, NoAnswer> {
    let context = RequestContext::try_from(request.context.ok_or(WireError::Missing("the context"))?)?;
    let open = segments.find(&context).await?;
    let (segment, derived) = (&open.segment, &open.derived);
    segment.check_context(&context)?;
    if request.snapshot.is_empty() {
        check_history(segment, &context)?;
        let share = share_from_wire(request.share)?;
        if let Some(own) = derived.share().filter(|own| !own.covers(share)) {
            let message = format!("it has share {own}, but share {share} is needed");
            return Err(Refused::plain(Refusal::Membership, message).into());
        }
        let log_begin = Lsn(request.log_begin);
        let snapshot = blocking(derived, move |derived| derived.lend_snapshot(log_begin)).await?;
        check_history(segment, &context)?;
        return Ok(Answer::Listing(snapshot.listing.clone().into()));
    }
    let id = uuid_from_wire(&request.snapshot, "the snapshot")?;
    let files = Files {
        snapshot: blocking(derived, move |derived| derived.lent_snapshot(id)).await?,
        first: request.first_file as usize,
        segment: Arc::clone(segment),
        max_bytes_per_second: derived.settings().copy_bytes_per_second,
    };
    if files.first < files.snapshot.listing.files.len() {
        return Ok(Answer::Files(open, files));
    }
    tokio::task::block_in_place(|| derived.release_snapshot(id));
    Ok(Answer::Released)
}

/// Checks that the pages here are made of the same log as the peer has.
fn check_history(segment: &Segment, context: &RequestContext) -> Result<(), Box<Refused>> {
    segment.with_machine(|machine| {
        machine.check_undamaged(segment.now())?;
        if machine.started() != context.epoch {
            let message = format!(
                "it has started epoch {}, not {}",
                machine.started(),
                context.epoch
            );
            return Err(machine.refuse(Refusal::NotStarted, segment.now(), message));
        }
        Ok(())
    })
}

/// Breaks the connection if the segment closes meanwhile. `OpenSegment::settle` then waits for the thread.
async fn send_in_background(open: &OpenSegment, files: Files, mut replies: Replies) {
    let node = &open.segment.settings().node;
    let sending = own_thread::run_in_background(format!("lend {node}"), async move {
        replies.0.move_to_current_runtime()?;
        let sent = files.send(&mut replies).await;
        replies.close(sent).await;
        Ok(())
    });
    tokio::select! {
        outcome = sending => if let Err(error) = outcome.flatten() {
            tracing::warn!(%node, "cannot send a snapshot: {error}");
        },
        () = open.derived.wait_shut_down() => {}
    }
}

/// The files of a snapshot from the index `first` on.
struct Files {
    snapshot: Arc<LentSnapshot>,
    first: usize,
    segment: Arc<Segment>,
    max_bytes_per_second: u64,
}

/// These functions block on disk I/O.
impl Files {
    async fn send(self, replies: &mut Replies) -> Result<(), Stop> {
        let mut pace = CopyPace::new(&self.segment.log().counters, self.max_bytes_per_second);
        for listed in &self.snapshot.listing.files[self.first..] {
            self.send_one(listed, &mut pace, replies).await?;
        }
        Ok(())
    }

    async fn send_one(
        &self,
        listed: &ListedFile,
        pace: &mut CopyPace<'_>,
        replies: &mut Replies,
    ) -> Result<(), Stop> {
        let unreadable = |error| DerivedError::NoSnapshot(format!("reading {}: {error}", listed.path));
        let file = self.snapshot.open(listed).map_err(unreadable)?;
        let (mut left, mut crc32c) = (listed.bytes, 0);
        loop {
            let mut content = vec![0; left.min(CHUNK_BYTES) as usize];
            let pause = pace.take(content.len());
            if !pause.is_zero() {
                replies.while_waiting(sleep(pause)).await?;
            }
            read_uncached(&file, listed.bytes - left, &mut content).map_err(unreadable)?;
            crc32c = crc32c::crc32c_append(crc32c, &content);
            left -= content.len() as u64;
            let chunk = v1::SnapshotChunk {
                content: content.into(),
                crc32c: (left == 0).then_some(crc32c),
                ..Default::default()
            };
            replies.send(&chunk).await?;
            if left == 0 {
                return Ok(());
            }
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

/// The sending side of the connection.
struct Replies(Connection);

/// Why a stream ends early.
enum Stop {
    NoAnswer(NoAnswer),
    /// The connection may have a part of a message, so nothing more can be sent.
    PeerGone,
}

impl<E: Into<NoAnswer>> From<E> for Stop {
    fn from(reason: E) -> Stop {
        Stop::NoAnswer(reason.into())
    }
}

impl Replies {
    async fn send(&mut self, chunk: &v1::SnapshotChunk) -> Result<(), Stop> {
        let sent = timeout(PATIENCE, write_frame(&mut self.0, chunk)).await;
        sent.ok().and_then(Result::ok).ok_or(Stop::PeerGone)
    }

    /// Waits for `result`, and shows the peer meanwhile that this node is alive.
    async fn while_waiting<T>(&mut self, result: impl Future<Output = T>) -> Result<T, Stop> {
        let mut result = std::pin::pin!(result);
        loop {
            match timeout(HEARTBEAT, &mut result).await {
                Ok(result) => return Ok(result),
                Err(_) => self.send(&v1::SnapshotChunk::default()).await?,
            }
        }
    }

    /// Ends the stream, with the reason if there is one.
    async fn close(mut self, outcome: Result<(), Stop>) {
        let mut last = v1::SnapshotChunk::default();
        match outcome {
            Ok(()) => {}
            Err(Stop::PeerGone) => return,
            Err(Stop::NoAnswer(reason)) => (last.refused, last.failure) = reason.into_last_message(),
        }
        if self.send(&last).await.is_ok() {
            let _gone = timeout(PATIENCE, self.0.shutdown()).await;
        }
    }
}
