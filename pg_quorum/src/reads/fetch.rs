//! Reading a page: from the md file if it is there, else from storage.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use pgrx::PgSqlErrorCode;
use types::{ForkNumber as Fork, RelFork};

use super::kept_pages;
use super::read_ahead::{self, Blocks, InFlight, Wanted};
use crate::cache::{ChunkHold, SeenChunk, Stamp, Surroundings};
use crate::link;
use crate::local::cache_files::{self, Server};
use crate::local::md_files::{Target, page_buffer};
use crate::local::presence_file::table;
use crate::os::clock::{self, Tick};
use crate::pg::report;
use crate::pg::session::interrupts;
use crate::pg::session::wait_event::WaitEvent;
use crate::pg::storage::page::Page;
use crate::shared::{self, FetchError, Ticket};

/// Reads the blocks from `first` on into `pages`. Raises an ERROR if one of them cannot be had.
pub fn read(target: Target, first: u32, pages: &mut [&mut Page]) {
    let mut done = 0;
    while done < pages.len() {
        done += read_some(target, first + done as u32, &mut pages[done..]);
    }
}

/// Reads `block`, and those after it that come from the same place. Returns how many pages it has filled: none if the caller
/// must try again.
fn read_some(target: Target, block: u32, pages: &mut [&mut Page]) -> usize {
    read_ahead::before_read(target.fork, block);
    let held = target.hold(block);
    if held.is_present(block) {
        return read_present(target, held, block, pages);
    }
    if held.is_kept(block) {
        return match kept_pages::settle(held, block) {
            Ok(()) => 0,
            Err(error) => raise_or_do_without(target.fork, block, error, pages[0]),
        };
    }
    let is_scan = read_ahead::is_scan(target.fork, block);
    let end = if is_scan {
        u32::MAX
    } else {
        block.saturating_add(pages.len() as u32)
    };
    let blocks = Blocks::absent_from(&held, block, end);
    let is_logged = held.is_logged();
    let wanted = Wanted::new(target.fork, blocks, held);
    if !is_logged && target.is_local() {
        mark_local(wanted.seen, block);
        return 0;
    }
    let nblocks = target.nblocks();
    if block >= nblocks {
        target.read(block, &mut pages[..1]); // md.c's own error, or its zeros
        return 1;
    }
    let filled = fetch_and_install(target, block, wanted.before(nblocks), pages);
    cache_files::after_growth(target.fork.rel.spc);
    filled
}

/// Reads the present blocks from `first` on from the md file. Returns how many of them are the pages that were written there.
fn read_present(target: Target, held: ChunkHold, first: u32, pages: &mut [&mut Page]) -> usize {
    let blocks = (first..held.key().end_block()).take(pages.len());
    let pages = &mut pages[..blocks.take_while(|block| held.is_present(*block)).count()];
    target.read(first, pages);
    let mut good = 0;
    for (block, page) in (first..).zip(pages) {
        if !held.is_as_written(block, Stamp::of_page(target.fork.fork, page)) {
            look_for_lost_write(target, block, held.leave());
            return good;
        }
        read_ahead::after_hit(target.fork, block);
        shared::state().counters.cache_hits.add_one();
        good += 1;
    }
    held.touch(clock::tick());
    good
}

/// Called when the md file seems to have an older page than the one that was written last. If that is still so while no
/// other process writes to the chunk, makes the block absent, or raises an error if storage cannot replace the page.
fn look_for_lost_write(target: Target, block: u32, seen: SeenChunk) {
    let is_unlogged = target.is_local();
    let Some(held) = table().hold_for_install(seen) else {
        return;
    };
    let page = &mut page_buffer()[0];
    target.read(block, &mut [&mut *page]);
    if !held.is_present(block) || held.is_as_written(block, Stamp::of_page(target.fork.fork, page)) {
        return;
    }
    if is_unlogged || !held.forget_lost(block, cache_files::insert_lsn(), || Server.ended()) {
        drop(held);
        report::error(
            PgSqlErrorCode::ERRCODE_DATA_CORRUPTED,
            format!(
                "the file system has lost block {block} of relation {}",
                target.fork
            ),
            |report| {
                report
                    .set_detail("The file has an older page than the one that was last written.")
                    .set_hint("Check the disk that holds the data directory. Unlogged tables are stored only there.")
            },
        );
    }
    drop(held);
    // Log this at most once a second: where one block is lost, many are.
    static LOGGED_AT: AtomicU32 = AtomicU32::new(0);
    let now = clock::tick();
    if now.since(Tick(LOGGED_AT.load(Ordering::Relaxed))) > Tick::PER_SECOND {
        LOGGED_AT.store(now.0, Ordering::Relaxed);
        pgrx::log!(
            "pg_quorum: the file system has lost block {block} of relation {}, and perhaps others, which will be read from the storage nodes",
            target.fork
        );
    }
}

/// Makes a block present that exists only in the md file.
fn mark_local(seen: SeenChunk, block: u32) {
    if let Some(held) = table().hold_for_install(seen) {
        held.set_present(block);
    }
}

/// Gets `block` from storage, by the request that is already in flight for it or by a new one for `wanted`. Requests
/// more blocks if this is a scan. Puts the pages into the md file, unless another process has done so, and those from `block`
/// on into `needed`. Returns how many of these it has filled: none if the chunk has changed in the meantime, or the request
/// that was in flight has failed.
fn fetch_and_install(target: Target, block: u32, wanted: Wanted, needed: &mut [&mut Page]) -> usize {
    let counters = &shared::state().counters;
    shared::add(&counters.cache_misses, 1);
    let _waiting = WaitEvent::DataFileRead.begin();
    let (wanted, outcome, was_under_way) = match read_ahead::take(target.fork, block) {
        Some(InFlight { wanted, ticket, .. }) => {
            shared::add(&counters.misses_in_flight, 1);
            (wanted, wait_for_pages(target, &wanted, Some(ticket), block), true)
        }
        None => {
            let fetched = begin(&wanted).and_then(|ticket| wait_for_pages(target, &wanted, ticket, block));
            (wanted, fetched, false)
        }
    };
    let pages = match outcome {
        Ok(pages) => pages,
        // The caller did not begin this request, so the error may be about another block.
        Err(FetchError::Storage { .. }) if was_under_way => return 0,
        Err(error) => return raise_or_do_without(target.fork, block, error, needed[0]),
    };
    install(target, block, &wanted, pages, needed)
}

/// Fills `buffer` with zeros, which the server takes for a page that knows of no free space (`fsm_readbuf`, freespace.c
/// 15.18). A free space map is a hint, so nothing may fail because one of its pages is missing.
fn read_as_unknown(fork: RelFork, block: u32, message: &str, page: &mut Page) {
    pgrx::warning!("pg_quorum: could not read block {block} of the free space map {fork}: {message}");
    page.fill(0);
}

/// Begins a request. Returns `None` if there is no longer a link worker.
fn begin(wanted: &Wanted) -> Result<Option<Ticket>, FetchError> {
    let begun = Ticket::begin(
        wanted.fork,
        wanted.blocks.as_slice(),
        wanted.not_modified_since(),
        &interrupts::may_leave,
    );
    match begun {
        Ok(ticket) => Ok(Some(ticket)),
        Err(FetchError::LinkGone) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Waits for the answer to a request. Without a ticket, fetches the pages directly.
fn wait_for_pages(
    target: Target,
    wanted: &Wanted,
    ticket: Option<Ticket>,
    block: u32,
) -> Result<&'static mut [Page], FetchError> {
    let counters = &shared::state().counters;
    let blocks = wanted.blocks.as_slice();
    let pages = &mut page_buffer()[..blocks.len()];
    let started = Instant::now();
    let by_ticket = ticket.map_or(Err(FetchError::LinkGone), |ticket| {
        read_ahead::after_miss(wanted.fork, block, &wanted.blocks, || target.nblocks());
        ticket.collect(pages, &interrupts::may_leave)
    });
    let fetched = match by_ticket {
        Err(FetchError::LinkGone) => {
            link::fetch_without_worker(wanted.fork, blocks, wanted.not_modified_since(), pages)
        }
        outcome => outcome,
    };
    if fetched.is_err() {
        shared::add(&counters.page_errors, 1);
    }
    fetched?;
    shared::add(&counters.page_requests, 1);
    shared::add(&counters.pages_fetched, blocks.len() as u64);
    counters.page_wait.record(started.elapsed());
    Ok(pages)
}

/// Puts the pages from block `first` on into `needed`, and the pages that are worth keeping into the md file. Returns how many
/// of `needed` it has filled: none if the chunk has changed since the pages were requested.
fn install(target: Target, first: u32, wanted: &Wanted, pages: &[Page], needed: &mut [&mut Page]) -> usize {
    // Some of several pages may be needed only later. If they were not kept, they would have to be fetched again.
    let is_kept = pages.len() > 1 || cache_files::is_worth_keeping(target.fork.rel.spc);
    let Some(held) = table().hold_for_install(wanted.seen) else {
        return 0;
    };
    if held.is_present(first) {
        return 0;
    }
    let blocks = wanted.blocks.as_slice();
    let (mut fetched, mut filled) = (0, 0);
    // A block that has become present may be newer than the answer.
    for (block, page) in blocks
        .iter()
        .zip(pages)
        .filter(|(block, _)| !held.is_present(**block))
    {
        fetched += 1;
        if *block == first + filled as u32 && filled < needed.len() {
            needed[filled].copy_from_slice(page);
            filled += 1;
        }
    }
    match is_kept {
        true => keep(target, &held, blocks, pages),
        false => held.note_passed_by(),
    }
    // Pages that are requested after a drop may be newer than what is durable.
    held.note_written_at(cache_files::insert_lsn());
    held.touch(clock::tick());
    held.set_logged();
    let counters = &shared::state().counters;
    if wanted.dropped_at.is_valid() {
        shared::add(&counters.pages_refetched, fetched);
    }
    if !is_kept {
        shared::add(&counters.pages_passed_by, fetched);
    }
    filled
}

/// Writes those of the blocks to the md file that are still absent, consecutive ones together. On a full disk, pages are used
/// without being kept.
fn keep(target: Target, held: &ChunkHold, blocks: &[u32], mut pages: &[Page]) {
    let continues =
        |one: &u32, next: &u32| one + 1 == *next && held.is_present(*one) == held.is_present(*next);
    for run in blocks.chunk_by(continues) {
        let (of_run, rest) = pages.split_at(run.len());
        pages = rest;
        if held.is_present(run[0]) || !target.write_if_room(run[0], of_run) {
            continue;
        }
        for (block, page) in run.iter().zip(of_run) {
            held.set_present(*block);
            held.set_stamp(*block, Stamp::of_page(target.fork.fork, page));
        }
    }
}

/// Raises the error that the interrupt or the failure calls for. If there is none to raise, returns how many pages it has
/// filled: one, or none if the caller must try again.
fn raise_or_do_without(fork: RelFork, block: u32, error: FetchError, page: &mut Page) -> usize {
    match error {
        FetchError::Storage { message } if fork.fork == Fork::FreeSpaceMap => {
            read_as_unknown(fork, block, &message, page);
            return 1;
        }
        FetchError::Interrupted => interrupts::leave(),
        FetchError::Fenced { message } => report::error(
            PgSqlErrorCode::ERRCODE_ADMIN_SHUTDOWN,
            format!("could not read block {block} of relation {fork}: this server no longer owns its volume"),
            |report| report.set_detail(message),
        ),
        FetchError::LinkGone => {} // looked at by those that wait
        FetchError::Storage { message } => report::error(
            PgSqlErrorCode::ERRCODE_IO_ERROR,
            format!("could not read block {block} of relation {fork} from storage"),
            |report| {
                report
                    .set_detail(message)
                    .set_hint("See the view quorum.segments for the state of the storage nodes.")
            },
        ),
    }
    0
}
