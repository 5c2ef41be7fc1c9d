//! The link worker's page threads: page requests from shared memory to the nodes and back.
//!
//! Each has its own slots, streams and runtime, receives no signals, and calls no PostgreSQL functions.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use client::{Attachment, PageContent, PageError, PageReader, Transport, UnchangedRequest};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use types::{BLOCK_SIZE, Lsn, RelFork};

use super::epoch_check::EpochCheck;
use super::read_point::ReadPoints;
use crate::os::eventfd::{self, EventFd};
use crate::shared::{Asked, PageSlots, SharedState, SlotRequest};

/// How long to ask segments, one after the other, before the backend gets an error. Sessions that wait can be canceled
/// at any time.
const PATIENCE: Duration = Duration::from_secs(30);
/// The same for one attempt of a replica, which then tries again at its current position.
const REPLICA_PATIENCE: Duration = Duration::from_secs(1);
const REPLICA_PAUSE: Duration = Duration::from_millis(10);
/// How long to look for the answer to a request and for more requests before sleeping: about as long as they take to
/// come. Waking the thread twice for each page takes a quarter of a page's time.
const STAYS_AWAKE: Duration = Duration::from_micros(200);
/// If requests are further apart than this, as with distant nodes, staying awake would only waste the core.
const REQUESTS_APART: Duration = Duration::from_micros(300);
/// If it takes this long to get the core back after a yield, others need it, and the thread sleeps instead.
const OTHERS_RUN: Duration = Duration::from_micros(100);
/// How often to publish the status, and to look at the slots in case a wake-up was lost.
const TICK: Duration = Duration::from_millis(500);

/// How many pages each member has served to each thread.
#[derive(Default)]
pub struct PagesServed(Mutex<HashMap<ThreadId, Vec<u64>>>);

impl PagesServed {
    fn publish(&self, state: &SharedState, own: Vec<u64>) {
        let (mut threads, members) = (self.0.lock().expect("holders only count"), 0..own.len());
        threads.insert(std::thread::current().id(), own);
        let of_member = |member: usize| threads.values().filter_map(|pages| pages.get(member)).sum();
        state.segments.publish_pages_served(members.map(of_member));
    }
}

/// Serves the requests of one pool until the process ends.
///
/// # Errors
/// A problem with descriptors or addresses.
pub fn serve(
    state: &'static SharedState,
    slots: &'static PageSlots,
    attachment: watch::Receiver<Arc<Attachment>>,
    transport: &Transport,
    read_points: &Arc<ReadPoints>,
    served: &PagesServed,
) -> anyhow::Result<()> {
    let wakeup = slots
        .wakeup()
        .ok_or_else(|| anyhow::anyhow!("no wake-up was made"))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async move {
        let wakeup = eventfd::register(wakeup)?;
        let epoch = Arc::new(EpochCheck::new(attachment.clone(), transport.clone()));
        let mut reader = Arc::new(PageReader::following(attachment.clone(), transport)?);
        let begin_requests = |reader: &Arc<PageReader>| {
            let requests = slots.take_requests();
            let has_begun = !requests.is_empty();
            for request in requests {
                tokio::spawn(answer(
                    state,
                    slots,
                    reader.clone(),
                    epoch.clone(),
                    read_points.clone(),
                    request,
                ));
            }
            has_begun
        };
        let mut published = Instant::now();
        let (mut awake_until, mut last_request) = (published, published);
        loop {
            if begin_requests(&reader) {
                let now = Instant::now();
                if now - std::mem::replace(&mut last_request, now) < REQUESTS_APART {
                    awake_until = now + STAYS_AWAKE;
                }
            }
            if published.elapsed() >= TICK {
                published = Instant::now();
                let mut membership = attachment.borrow().membership.clone();
                state.segments.locate(&mut membership);
                // An invalid address changes nothing.
                if let Ok(renewed) = reader.with_members(&membership) {
                    reader = Arc::new(renewed);
                }
                let stats = reader.stats();
                served.publish(state, stats.iter().map(|segment| segment.pages).collect());
            }
            if Instant::now() < awake_until {
                // Others get the core if they need it, and the runtime looks at its sockets.
                let yielded = Instant::now();
                std::thread::yield_now();
                if yielded.elapsed() >= OTHERS_RUN {
                    awake_until = yielded;
                }
                tokio::task::yield_now().await;
                continue;
            }
            // This comes before the last look, so that any later request wakes the thread.
            slots.set_thread_sleeps();
            if !begin_requests(&reader) {
                wait(&wakeup).await?;
            }
        }
    })
}

async fn wait(wakeup: &AsyncFd<&'static EventFd>) -> anyhow::Result<()> {
    match tokio::time::timeout(TICK, wakeup.readable()).await {
        Ok(ready) => {
            let mut ready = ready?;
            ready.get_inner().drain();
            ready.clear_ready();
        }
        Err(_) => {
            wakeup.get_ref().drain();
        }
    }
    Ok(())
}

async fn answer(
    state: &'static SharedState,
    slots: &PageSlots,
    reader: Arc<PageReader>,
    epoch: Arc<EpochCheck>,
    read_points: Arc<ReadPoints>,
    request: SlotRequest,
) {
    let SlotRequest {
        slot,
        fork,
        wanted,
        not_modified_since,
    } = request;
    let answered = match wanted {
        Asked::Pages(blocks) if state.is_replica() => {
            let pages = read_on_replica(state, &reader, &epoch, fork, &blocks, not_modified_since).await;
            pages.map(|pages| slots.complete(slot, pages.iter().map(bytes)))
        }
        Asked::Pages(blocks) => {
            let read_point = read_points.begin(|| state.vdl().max(not_modified_since));
            let pages = read(&reader, read_point.lsn(), fork, &blocks, not_modified_since).await;
            pages.map(|pages| slots.complete(slot, pages.iter().map(bytes)))
        }
        Asked::Unchanged { first_block, since } => {
            let unchanged = unchanged(&reader, fork, first_block, since, not_modified_since).await;
            unchanged.map(|unchanged| slots.complete_unchanged(slot, unchanged))
        }
    };
    if let Err(error) = answered {
        slots.fail(slot, &error.to_string());
    }
}

/// Returns pages as of the position that redo has reached. That position and the volume's epoch may change in the meantime,
/// and nodes may no longer keep an old position.
async fn read_on_replica(
    state: &SharedState,
    reader: &PageReader,
    epoch: &EpochCheck,
    fork: RelFork,
    blocks: &[u32],
    not_modified_since: Lsn,
) -> Result<Vec<PageContent>, PageError> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let request = client::PageRequest {
            fork,
            blocks,
            lsn: state.vdl().max(not_modified_since),
            not_modified_since,
            patience: REPLICA_PATIENCE,
        };
        // The checkpoint is read after the position, because redo publishes it before the position.
        let pages = match epoch.confirm(state.replay.last_shutdown_checkpoint()).await {
            Ok(()) => reader.get_pages(request).await,
            Err(error) => Err(error),
        };
        match pages {
            Ok(pages) => return Ok(pages.pages),
            Err(PageError::NoAnswer(_) | PageError::Fenced(_)) if Instant::now() < deadline => {
                tokio::time::sleep(REPLICA_PAUSE).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns the blocks that have not been changed by a record that ends above `since`, in a log up to `lsn` or further.
///
/// # Errors
/// The errors that the nodes return.
pub async fn unchanged(
    reader: &PageReader,
    fork: RelFork,
    first_block: u32,
    since: Lsn,
    lsn: Lsn,
) -> Result<u128, PageError> {
    let request = UnchangedRequest {
        fork,
        first_block,
        since,
        lsn,
        patience: PATIENCE,
    };
    reader.get_unchanged(request).await
}

/// Returns the pages as of `lsn` or a little earlier. None of them was changed after `not_modified_since`.
///
/// # Errors
/// The errors that the nodes return.
pub async fn read(
    reader: &PageReader,
    lsn: Lsn,
    fork: RelFork,
    blocks: &[u32],
    not_modified_since: Lsn,
) -> Result<Vec<PageContent>, PageError> {
    let request = client::PageRequest {
        fork,
        blocks,
        lsn,
        not_modified_since,
        patience: PATIENCE,
    };
    Ok(reader.get_pages(request).await?.pages)
}

/// Returns the page's bytes as they are in a file.
pub fn bytes(page: &PageContent) -> &[u8] {
    const ZEROS: &[u8] = &[0; BLOCK_SIZE];
    match page {
        PageContent::Zeros => ZEROS,
        PageContent::Bytes(bytes) => bytes,
    }
}
