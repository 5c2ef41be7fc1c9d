//! Fetches pages that no read waits for: the rest of chunks in which misses cluster, and then the volume's working set.
//!
//! This runs in the cache's worker, only while the cache has room. It locks no relation ([`crate::shared::FileChanges`]), and forgets a
//! request that fails.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use types::{ForkNumber, RelFork};

use super::{replica_files, writer_files};
use crate::cache::{BLOCKS_PER_CHUNK, ChunkBlocks, ChunkKey, WorkingSet};
use crate::local::cache_files;
use crate::local::md_files::page_buffer;
use crate::local::presence_file::table;
use crate::os::clock;
use crate::pg::server;
use crate::pg::storage::page::{Page, is_initialized};
use crate::settings;
use crate::shared::{self, FetchError, FilesVersion, Ticket, Wanted};

/// How much of the cache's limit to fill. Neighbors are a guess, and should leave room for what queries really read.
const WORKING_SET_PERCENT: u64 = 90;
const NEIGHBORS_PERCENT: u64 = 50;
/// The most requests in flight: while no other process has one, and while a query's request may have to wait behind them.
const REQUESTS_ALONE: usize = 8;
const REQUESTS_BESIDE_QUERIES: usize = 4;
/// How many requests to repeat at most, because files have changed meanwhile.
const MOST_REPEATS: u32 = 4096;
/// How long to work before the worker's other duties get a turn.
const TURN: Duration = Duration::from_millis(50);
/// How long to wait for a free slot, or for the end of a change of files.
const RETRY: Duration = Duration::from_millis(5);

/// Called for a miss that is no part of a scan.
pub(super) fn note_miss(fork: RelFork, block: u32) {
    let shared = shared::state();
    if settings::warm_cache()
        && !server::is_startup_process()
        && has_room_for_neighbors(fork)
        && let Ok(held) = table().hold(ChunkKey::of(fork, block))
        // Otherwise a replica would fetch pages again and again that only the writer uses.
        && !held.is_in_file(block)
        && let Some(entry) = held.count_miss(clock::tick())
    {
        drop(held);
        shared.missed_chunks.push(entry);
        shared.cache_worker.wake();
    }
}

fn has_room_for_neighbors(fork: RelFork) -> bool {
    cache_files::has_room(fork.rel.spc, BLOCKS_PER_CHUNK.into(), NEIGHBORS_PERCENT)
}

struct Request {
    blocks: ChunkBlocks,
    wanted: Wanted,
    ticket: Ticket,
    files: FilesVersion,
}

#[derive(Default)]
pub struct Warming {
    /// What is left of the chunk that is being requested.
    current: Option<ChunkBlocks>,
    working_set: VecDeque<ChunkBlocks>,
    in_flight: VecDeque<Request>,
    repeats: u32,
}

impl Warming {
    pub fn add(&mut self, working_set: WorkingSet) {
        self.working_set = working_set.0.into();
    }

    /// Works for one turn. Returns how soon it needs another, or `None` if nothing is left to do.
    pub fn work(&mut self) -> Option<Duration> {
        let began = Instant::now();
        let is_over = || began.elapsed() >= TURN;
        while !is_over() {
            if self.request_more() {
                continue;
            }
            let Some(request) = self.in_flight.front() else {
                return self.current.map(|_| RETRY);
            };
            let pages = &mut page_buffer()[..request.wanted.blocks.len()];
            match request.ticket.collect(pages, &is_over) {
                Ok(()) => {
                    if install(request, pages).is_none() && self.repeats < MOST_REPEATS {
                        self.repeats += 1;
                        self.working_set.push_back(request.blocks);
                    }
                }
                Err(FetchError::Interrupted) => break,
                Err(FetchError::LinkGone | FetchError::Fenced { .. } | FetchError::Storage { .. }) => {}
            }
            self.in_flight.pop_front();
        }
        Some(Duration::ZERO)
    }

    /// Requests or skips some blocks. Returns false if it can do neither.
    fn request_more(&mut self) -> bool {
        let shared = shared::state();
        let most = match shared::PageSlots::tickets() > self.in_flight.len() {
            true => REQUESTS_BESIDE_QUERIES,
            false => REQUESTS_ALONE,
        };
        self.current = self.current.or_else(|| self.next_chunk());
        let (Some(mut rest), Some(files), true) = (
            self.current,
            shared.file_changes.version(),
            self.in_flight.len() < most,
        ) else {
            return false;
        };
        let mut blocks = rest;
        let Some(wanted) = take_missing(&mut rest) else {
            self.current = None;
            return true;
        };
        let Some(ticket) = Ticket::begin_ahead(&wanted, self.in_flight.len()) else {
            return false;
        };
        blocks.bits &= !rest.bits;
        self.current = (rest.bits != 0).then_some(rest);
        self.in_flight.push_back(Request {
            blocks,
            wanted,
            ticket,
            files,
        });
        true
    }

    fn next_chunk(&mut self) -> Option<ChunkBlocks> {
        // The cache is full, or somebody wants it empty.
        if shared::state().counters.pages_dropped.load(Ordering::Relaxed) > 0 {
            self.working_set.clear();
        }
        let missed = std::iter::from_fn(|| shared::state().missed_chunks.pop());
        let missed = missed
            .filter_map(|entry| table().key_of(entry))
            .find(|key| has_room_for_neighbors(key.fork));
        missed
            .map(|key| ChunkBlocks { key, bits: u128::MAX })
            .or_else(|| self.working_set.pop_front())
    }
}

/// Moves blocks of `chunk` to a request. Returns `None` if no more of them should be fetched.
fn take_missing(chunk: &mut ChunkBlocks) -> Option<Wanted> {
    let fork = chunk.key.fork;
    let end = cache_files::end_of_file(chunk.key)?;
    if fork.fork != ForkNumber::Main || cache_files::is_unlogged(fork.rel) {
        return None;
    }
    let mut wanted = Wanted::none(fork);
    while !wanted.is_full()
        && let Some(block) = chunk.pop().filter(|block| *block < end)
    {
        wanted.add_if_missing(block);
    }
    // Writing WAL may wait for the quorum, which this worker must not.
    let is_written = shared::state().is_replica() || wanted.not_modified_since <= server::written_lsn();
    (is_written && !wanted.blocks.is_empty() && fits(&wanted)).then(|| {
        wanted.finish();
        wanted
    })
}

fn fits(wanted: &Wanted) -> bool {
    cache_files::has_room(
        wanted.fork.rel.spc,
        wanted.blocks.len() as u64,
        WORKING_SET_PERCENT,
    )
}

/// Returns `None` if files have changed since the request.
fn install(Request { wanted, files, .. }: &Request, pages: &[Page]) -> Option<()> {
    let shared = shared::state();
    let write = |first, pages: &[Page]| {
        // Storage answers with zeros for a file that no relation owns any longer.
        let is_written =
            pages.iter().any(is_initialized) && cache_files::try_overwrite(wanted.fork, first, pages);
        if is_written {
            shared::add(&shared.counters.pages_warmed, pages.len() as u64);
        }
        is_written
    };
    shared::add(&shared.counters.page_requests, 1);
    shared::add(&shared.counters.pages_fetched, pages.len() as u64);
    shared
        .file_changes
        .unless_changed(*files, || match shared.is_replica() {
            _ if !fits(wanted) => {}
            true => replica_files::install(wanted, pages, &write),
            false => writer_files::install(wanted, pages, &write, |_, _| {}),
        })
}
