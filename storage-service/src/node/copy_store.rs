//! The task that gives a segment a peer's snapshot as its page store: a new member, or one whose store is lost or damaged.
//!
//! ```text
//!  a donor makes a snapshot that this log continues ──► its files ──► opened and indexed as after a restart
//! ```
//! A segment that replaces a damaged one on its node begins with that one's files, and needs no donor if this log continues them.
//! Until then the segment votes but serves no pages, or it continues with what can still be read from the damaged store.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::convert::uuid_to_wire;
use proto::frames::{FrameReader, MAX_FRAME_BYTES, SNAPSHOT_FIRST_BYTE, write_frame};
use proto::{WireError, v1};
use quorum::segment::SegmentMachine;
use tokio::io::AsyncWriteExt;
use tokio::task::block_in_place;
use tokio::time::timeout;
use types::SegmentId;

use super::mend;
use crate::derived::{Derived, DerivedError, IncomingSnapshot, SnapshotListing};
use crate::own_thread;
use crate::segment::Segment;

pub const TASK: &str = "replacing the page store";
/// How often to check whether a copy is needed.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait before asking again. The pause doubles each time that all peers have failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The longest pause after a copy. It doubles with each copy: if every new store looks damaged, for whatever reason,
/// copying must not keep all disks busy.
const MAX_PAUSE_AFTER_COPY: Duration = Duration::from_secs(600);
/// How long a donor may take to accept a connection, with the handshake.
const CONNECT_PATIENCE: Duration = Duration::from_secs(3);
/// How long a donor may send nothing at all. It sends a message every second, unless its disk stalls.
const SILENCE: Duration = Duration::from_secs(6);
/// How long a donor that is alive may take to send a listing, or the next part of a file.
const PATIENCE: Duration = Duration::from_secs(120);
/// How long to wait for a donor that is gone, in addition to the time that copying its files again would take.
const DONOR_PATIENCE: Duration = Duration::from_secs(2);
const EXPECTED_BYTES_PER_SECOND: u64 = 200 << 20;
/// How long to keep asking a donor that is not ready, if this node has other segments. Only copies from one donor share files.
const FIRST_DONOR_PATIENCE: Duration = Duration::from_secs(5);

type Chunks = FrameReader<tls::Connection>;

/// The reason why a snapshot was not copied.
#[derive(Debug, thiserror::Error)]
enum CopyError {
    /// Asking this donor for the same again is useless.
    #[error("{0}")]
    Refused(String),
    /// The same, but it may soon make a new snapshot.
    #[error("{0}")]
    NotYet(String),
    #[error("{0}")]
    Interrupted(String),
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Store(#[from] DerivedError),
}

/// Runs until the task is aborted.
pub async fn run(segment: Arc<Segment>, derived: Arc<Derived>) {
    let mut view = segment.subscribe();
    let mut copies = 0;
    let mut pause_after_copy = INTERVAL;
    while view.wait_for(|view| view.started.is_some()).await.is_ok() {
        let (checked, member) = (Arc::clone(&derived), Arc::clone(&segment));
        let check = move || {
            checked.check_failing_store();
            if checked.has_no_store() {
                checked.set_damaged("they have yet to be copied from a peer".to_owned());
            } else if let Some(store) = checked.share()
                // Read after the store's share, which narrows only after the member's.
                && let Some(share) = member.with_machine(SegmentMachine::share)
                && !store.covers(share)
            {
                checked.set_damaged(format!("they are of share {store}, but share {share} is needed"));
            } else if checked.damage().is_none() {
                checked.abandon_copy();
            }
        };
        if let Err(error) = tokio::task::spawn_blocking(check).await {
            return crate::tasks::resume_panic(error);
        }
        let Some(why) = derived.damage() else {
            segment.clock().tick(INTERVAL).await;
            continue;
        };
        tracing::warn!(node = %segment.settings().node, why, "copying the pages of a peer");
        Receiver {
            segment: Arc::clone(&segment),
            derived: Arc::clone(&derived),
            copies,
        }
        .replace_store()
        .await;
        segment.tasks.note_success(TASK);
        copies += 1;
        tokio::time::sleep(pause_after_copy).await;
        pause_after_copy = (pause_after_copy * 2).min(MAX_PAUSE_AFTER_COPY);
    }
}

#[derive(Clone)]
struct Receiver {
    segment: Arc<Segment>,
    derived: Arc<Derived>,
    /// Number of earlier copies. Each begins with another donor, because the damage may have come with the last one.
    copies: usize,
}

impl Receiver {
    /// Tries one donor after another until the segment has a good store.
    async fn replace_store(&self) {
        let node = &self.segment.settings().node;
        if let Some(incoming) = block_in_place(|| self.derived.resume_copy())
            && let Err(error) = self.complete(incoming).await
        {
            tracing::info!(%node, %error, "the copy that was already here cannot be used");
        }
        let first_donor_timeout = match block_in_place(|| self.derived.settings().siblings.are_any()) {
            true => FIRST_DONOR_PATIENCE,
            // The other segments of a new disk may follow this one.
            false => DONOR_PATIENCE,
        };
        let began = Instant::now();
        let mut pause = RETRY_PAUSE;
        while self.derived.damage().is_some() {
            let mut outcome = Ok(());
            for donor in self.donors() {
                match self.copy_from(donor).await {
                    Ok(()) => return,
                    Err(CopyError::NotYet(_)) if began.elapsed() < first_donor_timeout => {
                        break;
                    }
                    Err(error) => {
                        tracing::info!(%node, %donor, %error, "this peer's pages cannot be copied now");
                        outcome = Err(error);
                    }
                }
            }
            self.segment.tasks.note(TASK, &outcome);
            block_in_place(|| self.derived.abandon_copy());
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(MAX_RETRY_PAUSE);
        }
    }

    /// Returns the other holders of this member's share, those of this zone first. There are none for a segment that has no use for pages.
    fn donors(&self) -> Vec<SegmentId> {
        let is_well = self.segment.with_machine(|machine| machine.trouble().is_none())
            && self.segment.left_behind().is_none();
        let membership = self.segment.membership().filter(|_| is_well);
        let share = self.segment.share();
        let mut members = Vec::from_iter(membership.iter().flat_map(|membership| membership.holders(share)));
        members.retain(|member| member.segment != self.segment.id());
        members.sort_by_key(|member| member.az != self.segment.settings().az);
        let first = self.copies % members.len().max(1);
        members.rotate_left(first);
        members.iter().map(|member| member.segment).collect()
    }

    async fn copy_from(&self, donor: SegmentId) -> Result<(), CopyError> {
        let request = v1::PullSnapshotRequest {
            log_begin: self.segment.log().begin().0,
            share: self.segment.share().number().into(),
            ..Default::default()
        };
        let listing = next(&mut self.ask(donor, request).await?).await?.listing;
        let listing = SnapshotListing::try_from(listing.ok_or(WireError::Missing("the listing"))?)?;
        let release = files_request(&listing, listing.files.len());
        match block_in_place(|| self.derived.begin_copy(donor, listing)) {
            Ok(incoming) => self.complete(incoming).await,
            Err(error) => {
                self.release(donor, release).await;
                Err(error.into())
            }
        }
    }

    async fn complete(&self, incoming: IncomingSnapshot) -> Result<(), CopyError> {
        let incoming = self.pull_in_background(incoming).await?;
        let (donor, applied) = (incoming.donor, incoming.listing().applied);
        self.release(donor, files_request(incoming.listing(), incoming.next_file()))
            .await;
        // Any other snapshot would be ahead of the log as well, so there is no limit to this wait.
        let mut view = self.segment.subscribe();
        let is_reached = view
            .wait_for(|view| view.vdl.min(view.scl) >= applied)
            .await
            .is_ok();
        let base = self
            .segment
            .with_machine(|machine| machine.meta().base)
            .filter(|_| is_reached);
        let base = base.ok_or(DerivedError::NoBase)?.base;
        block_in_place(|| {
            self.derived.finish_copy_of_share(
                incoming,
                base,
                self.segment.log().begin(),
                self.segment.share(),
            )
        })?;
        tracing::info!(node = %self.segment.settings().node, %donor, %applied, "a snapshot is now the page store");
        Ok(())
    }

    /// Receives the missing files on a background thread. The connection is made there, so that includes decrypting.
    /// Dropping the future ends the thread, and `OpenSegment::settle` waits for that.
    async fn pull_in_background(
        &self,
        mut incoming: IncomingSnapshot,
    ) -> Result<IncomingSnapshot, CopyError> {
        let name = format!("copy {}", self.segment.settings().node);
        let receiver = self.clone();
        let pull = async move { receiver.pull_with_retries(&mut incoming).await.map(|()| incoming) };
        own_thread::run_in_background(name, pull).await?
    }

    /// Blocks on disk I/O.
    async fn pull_with_retries(&self, incoming: &mut IncomingSnapshot) -> Result<(), CopyError> {
        let mut progressed_at = Instant::now();
        while !incoming.is_complete() {
            let before = incoming.next_file();
            let Err(error) = self.pull(incoming).await else {
                break;
            };
            incoming.rewind();
            if incoming.next_file() > before {
                progressed_at = Instant::now();
            }
            let worth = Duration::from_secs(incoming.whole_bytes() / EXPECTED_BYTES_PER_SECOND);
            let patience = DONOR_PATIENCE + worth.min(self.derived.settings().snapshot_expiry);
            if matches!(error, CopyError::Refused(_) | CopyError::NotYet(_))
                || progressed_at.elapsed() > patience
            {
                return Err(error);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    async fn pull(&self, incoming: &mut IncomingSnapshot) -> Result<(), CopyError> {
        let request = files_request(incoming.listing(), incoming.next_file());
        let mut chunks = self.ask(incoming.donor, request).await?;
        while !incoming.is_complete() {
            let chunk = next(&mut chunks).await?;
            incoming.receive(&chunk.content, chunk.crc32c)?;
        }
        Ok(())
    }

    /// Sends the request for no more files. If it fails, the snapshot expires.
    async fn release(&self, donor: SegmentId, request: v1::PullSnapshotRequest) {
        if let Ok(mut chunks) = self.ask(donor, request).await {
            let _ended = next(&mut chunks).await;
        }
    }

    async fn ask(&self, donor: SegmentId, request: v1::PullSnapshotRequest) -> Result<Chunks, CopyError> {
        let started = self.segment.subscribe().borrow().started;
        let route = self.segment.membership().and_then(|membership| {
            let member = membership.member(donor)?;
            Some((
                member.address.clone(),
                mend::context(&self.segment, member, started)?,
            ))
        });
        let (address, context) = route.ok_or_else(|| CopyError::Refused("it is not a member".to_owned()))?;
        let request = v1::PullSnapshotRequest {
            context: Some(context.into()),
            ..request
        };
        let asking = async {
            let mut connection = tls::connect(&address, self.segment.settings().tls.as_ref()).await?;
            connection.write_u8(SNAPSHOT_FIRST_BYTE).await?;
            write_frame(&mut connection, &request).await?;
            Ok(FrameReader::new(connection))
        };
        in_time(CONNECT_PATIENCE, asking).await
    }
}

fn files_request(listing: &SnapshotListing, first_file: usize) -> v1::PullSnapshotRequest {
    v1::PullSnapshotRequest {
        snapshot: uuid_to_wire(listing.id),
        first_file: first_file as u32,
        ..Default::default()
    }
}

/// Returns the next chunk that is not empty.
async fn next(chunks: &mut Chunks) -> Result<v1::SnapshotChunk, CopyError> {
    let filled = async {
        loop {
            let chunk: Option<v1::SnapshotChunk> = in_time(SILENCE, chunks.read(MAX_FRAME_BYTES)).await?;
            if chunk != Some(v1::SnapshotChunk::default()) {
                return chunk.ok_or_else(|| CopyError::Interrupted("its answer ends early".to_owned()));
            }
        }
    };
    let chunk = timeout(PATIENCE, filled).await;
    let chunk = chunk.map_err(|_| CopyError::Interrupted("it makes no progress".to_owned()))??;
    match (&chunk.refused, &chunk.failure) {
        (Some(refused), _) => Err(match refused.reason() {
            v1::Refusal::NotStarted | v1::Refusal::OutOfRange => CopyError::NotYet(refused.message.clone()),
            _ => CopyError::Refused(refused.message.clone()),
        }),
        (_, Some(failure)) => Err(CopyError::Interrupted(failure.message.clone())),
        (None, None) => Ok(chunk),
    }
}

async fn in_time<T>(patience: Duration, answer: impl Future<Output = io::Result<T>>) -> Result<T, CopyError> {
    match timeout(patience, answer).await {
        Ok(answer) => answer.map_err(|error| CopyError::Interrupted(error.to_string())),
        Err(_) => Err(CopyError::Interrupted("it does not answer".to_owned())),
    }
}
