//! Reading a page on a replica: from the local file ([`replica_files`]), or else from storage, as of a position at which
//! redo does not change it.
//!
//! [`crate::shared::Replay`] has the protocol between readers and redo. A scan gets several pages at a time. The pages that
//! it needs later stay in this process, and are used if no record has changed them in the meantime.

use std::cell::Cell;
use std::ops::Range;
use std::time::{Duration, Instant};

use pgrx::PgSqlErrorCode;
use types::{BLOCK_SIZE, ForkNumber, Lsn, RelFork};

use super::replica_files::{self, Admission};
use crate::local::md_files::{Target, page_buffer};
use crate::pg::session::interrupts;
use crate::pg::session::wait_event::WaitEvent;
use crate::pg::storage::page::Page;
use crate::pg::{report, server};
use crate::shared::{self, FetchError, MAX_BLOCKS_PER_REQUEST, PageId, SharedState, Ticket};

/// How long the startup process waits before it tries again.
const PAUSE: Duration = Duration::from_millis(100);
/// How often to log that it is waiting.
const LOG_EVERY: Duration = Duration::from_secs(30);

/// Pages in this process's buffer, from the first one on.
#[derive(Clone, Debug)]
struct Fetched {
    fork: RelFork,
    blocks: Range<u32>,
    /// Each page contains all changes up to here.
    as_of: Lsn,
}

thread_local! {
    static FETCHED: Cell<Option<Fetched>> = const { Cell::new(None) };
    static LAST_READ: Cell<Option<(RelFork, u32)>> = const { Cell::new(None) };
}

/// Forgets the pages in this process's buffer. They are valid until the end of a transaction, because its locks keep their
/// relations from being truncated or removed.
pub fn forget_fetched() {
    FETCHED.set(None);
}

/// Reads `block` into `page`. Raises an ERROR if it cannot be had.
pub fn read(target: Target, block: u32, page: &mut Page) {
    if target.fork.fork == ForkNumber::FreeSpaceMap {
        return page.fill(0); // an empty map, which only servers that insert rows need
    }
    let shared = shared::state();
    let last = LAST_READ.replace(Some((target.fork, block)));
    if take_fetched(shared, target.fork, block, page) || replica_files::read(target, block, page) {
        return;
    }
    let is_scan = block > 0 && last == Some((target.fork, block - 1));
    let end = match is_scan {
        true => target.nblocks().min(block + MAX_BLOCKS_PER_REQUEST as u32),
        false => block + 1,
    };
    let last_missing = (block + 1..end).rfind(|block| !replica_files::has(target.fork, *block));
    let mut blocks = block..last_missing.unwrap_or(block) + 1;
    let mut logged = Instant::now();
    let fetched = loop {
        match fetch(shared, target.fork, blocks.clone()) {
            Ok(fetched) => break fetched,
            Err(FetchError::Interrupted | FetchError::LinkGone) => stop_if_asked(shared),
            // The error may be about another page.
            Err(FetchError::Storage { .. }) if blocks.len() > 1 => blocks.end = block + 1,
            // The startup process cannot continue without the page, and an error would end the server.
            Err(error) if server::is_startup_process() => {
                std::thread::sleep(PAUSE);
                if logged.elapsed() >= LOG_EVERY {
                    logged = Instant::now();
                    pgrx::log!(
                        "pg_quorum: redo waits for block {block} of relation {}: {error}",
                        target.fork
                    );
                }
            }
            Err(error) => refuse(target.fork, block, &error),
        }
    };
    page.copy_from_slice(&page_buffer()[0]);
    let admission = if is_scan {
        Admission::Always
    } else {
        Admission::IfWorthKeeping
    };
    for (block, page) in fetched.blocks.clone().zip(page_buffer().iter()) {
        replica_files::install(target, block, page, fetched.as_of, admission);
    }
    FETCHED.set(Some(fetched));
}

/// Copies a page that came with an earlier request, if it is still up to date.
fn take_fetched(shared: &SharedState, fork: RelFork, block: u32, page: &mut Page) -> bool {
    let Some(fetched) = FETCHED.take() else {
        return false;
    };
    let is_there = fetched.fork == fork && fetched.blocks.contains(&block);
    let is_current = is_there && shared.replay.last_change(PageId::new(fork, block)) <= fetched.as_of;
    if is_current {
        let place = (block - fetched.blocks.start) as usize;
        page.copy_from_slice(&page_buffer()[place]);
        FETCHED.set(Some(fetched));
    }
    is_current
}

/// Fetches pages into this process's buffer.
fn fetch(shared: &SharedState, fork: RelFork, blocks: Range<u32>) -> Result<Fetched, FetchError> {
    FETCHED.set(None);
    let counters = &shared.counters;
    let _waiting = WaitEvent::DataFileRead.begin();
    let started = Instant::now();
    let replayed = shared.vdl();
    let last_change = |block| shared.replay.last_change(PageId::new(fork, block));
    let mut blocks = blocks;
    let mut as_of = last_change(blocks.start);
    let latest = (blocks.start + 1..blocks.end)
        .map(last_change)
        .fold(as_of, Lsn::max);
    if latest > replayed {
        // The record that is being replayed has changed one of the pages. The others may have to be read as of before it.
        blocks.end = blocks.start + 1;
    } else {
        as_of = latest;
    }
    let as_of = as_of.max(shared.read_floor());
    let list: Vec<u32> = blocks.clone().collect();
    let is_interrupted = || interrupts::may_leave() || is_startup_stopping(shared);
    let ticket = Ticket::begin(fork, &list, as_of, &is_interrupted)?;
    let collected = ticket.collect(&mut page_buffer()[..list.len()], &is_interrupted);
    if let Err(error) = collected {
        shared::add(&counters.page_errors, 1);
        return Err(error);
    }
    shared::add(&counters.cache_misses, 1);
    shared::add(&counters.page_requests, 1);
    shared::add(&counters.pages_fetched, list.len() as u64);
    if server::is_startup_process() {
        shared::add(&counters.pages_fetched_by_redo, list.len() as u64);
    } else if shared.replay.is_being_replayed(PageId::new(fork, blocks.start)) {
        shared::add(&counters.reads_raced, 1);
    }
    counters.page_wait.record(started.elapsed());
    Ok(Fetched { fork, blocks, as_of })
}

/// The startup process notes a request to stop where it cannot be seen from here.
fn is_startup_stopping(shared: &SharedState) -> bool {
    shared.is_stopping() && server::is_startup_process()
}

fn stop_if_asked(shared: &SharedState) {
    interrupts::leave();
    if shared.is_stopping() || shared.link_gone() {
        report::fatal(
            PgSqlErrorCode::ERRCODE_ADMIN_SHUTDOWN,
            "terminating process because the server is shutting down",
            |report| report,
        );
    }
}

fn refuse(fork: RelFork, block: u32, error: &FetchError) -> ! {
    report::error(
        PgSqlErrorCode::ERRCODE_IO_ERROR,
        format!("could not read block {block} of relation {fork} from storage"),
        |report| {
            report
                .set_detail(error.to_string())
                .set_hint("See the view quorum.segments for the state of the storage nodes.")
        },
    )
}

/// Notes that a page leaves shared buffers. It need not be written anywhere, because storage has replayed its records.
pub fn note_written(fork: RelFork, block: u32, page: &[u8; BLOCK_SIZE]) {
    // Redo clears bits of a visibility map without a new LSN.
    let lsn = (fork.fork != ForkNumber::VisibilityMap).then(|| page_lsn(page));
    shared::state().replay.note_written(PageId::new(fork, block), lsn);
}

/// The LSN with which a page begins, the high half first (`PageXLogRecPtr`, bufpage.h 15.18).
fn page_lsn(page: &[u8; BLOCK_SIZE]) -> Lsn {
    let [a, b, c, d, e, f, g, h, ..] = *page;
    Lsn(u64::from_le_bytes([a, b, c, d, e, f, g, h]).rotate_left(32))
}
