//! Requests for pages that this process sends before it needs them: ahead of scans, and on the advice of `smgr_prefetch`.
//!
//! Nothing is waited for or installed here. The first read that needs one of the blocks, in any process, takes the request and does
//! both. A request that nobody has taken by the end of the transaction, or of the process, is given up.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::atomic::AtomicU64;

use types::{RelFileNode, RelFork};

use crate::cache::Scans;
use crate::pg::server;
use crate::shared::{self, MAX_BLOCKS_PER_REQUEST, Offer, Ticket, Wanted};

/// Number of misses after which to give up a page that was requested and has not been needed.
const STALE_AFTER_MISSES: u64 = 64;

/// How many matches an index scan looks ahead. The number doubles when that has brought a page, and halves otherwise.
const LEAST_DISTANCE: usize = 8;
const MOST_DISTANCE: usize = 128;
/// How many calls of other scans a miss stays known for, such as those for a join or for TOAST values.
const MISS_LASTS_CALLS: u32 = 16;

#[derive(Debug)]
struct InFlight {
    fork: RelFork,
    offer: Offer,
    /// The value of [`Ahead::misses`] when the request began.
    begun: u64,
}

#[derive(Debug, Default)]
struct Ahead {
    scans: Scans,
    in_flight: Vec<InFlight>,
    /// Advised blocks that have not been requested yet, so that more of them can join the same request.
    gathered: Option<Box<Wanted>>,
    misses: u64,
    /// The last block that was read and found in the cache.
    last_hit: Option<(RelFork, u32)>,
    /// The block after the last advised one.
    advised_to: u32,
    /// The relations of the last misses that were no part of a sequential scan, the latest first.
    missed: [Option<RelFileNode>; 4],
    distance: usize,
}

impl Ahead {
    fn note_lookup(&mut self, rel: RelFileNode, was_under_way: bool) {
        let distance = if was_under_way {
            self.distance * 2
        } else {
            self.distance / 2
        };
        self.distance = distance.clamp(LEAST_DISTANCE, MOST_DISTANCE);
        if !self.missed.contains(&Some(rel)) {
            self.missed.rotate_right(1);
            self.missed[0] = Some(rel);
        }
        CALLS_LEFT.set(MISS_LASTS_CALLS);
    }

    /// Forgets the requests that were taken, and answers that have not been needed for a long time, because other processes have
    /// brought the pages or a scan has ended early.
    fn tidy(&mut self) {
        let is_stale = |request: &InFlight| {
            self.misses - request.begun >= STALE_AFTER_MISSES && request.offer.is_answered()
        };
        self.in_flight
            .retain(|request| request.offer.is_open() && !is_stale(request));
    }
}

thread_local! {
    static AHEAD: RefCell<Ahead> = RefCell::default();
    /// See [`MISS_LASTS_CALLS`].
    static CALLS_LEFT: Cell<u32> = const { Cell::new(0) };
}

/// Whether a miss of `block` continues a scan: either one that has been missing, or one that has come to the end of the
/// blocks that are present. It is not enough that the previous block is present, because lookups find that, too, in a
/// cache that holds only a part of the data.
pub fn is_scan(fork: RelFork, block: u32) -> bool {
    let previous = block.checked_sub(1).map(|previous| (fork, previous));
    AHEAD.with_borrow(|ahead| {
        ahead.scans.expect(fork, block) || (previous.is_some() && ahead.last_hit == previous)
    })
}

/// Returns where a scan's request that begins with `block` ends. All processes cut at the same blocks.
pub(super) fn request_end(block: u32) -> u32 {
    const BLOCKS: u32 = MAX_BLOCKS_PER_REQUEST as u32;
    block.saturating_add(BLOCKS - block % BLOCKS)
}

/// Notes that a read has found `block` in the cache.
pub fn after_hit(fork: RelFork, block: u32) {
    AHEAD.with_borrow_mut(|ahead| ahead.last_hit = Some((fork, block)));
}

/// Called before a read that needs `block` waits for `awaited`. Requests more blocks if this is a scan. `nblocks` returns the number
/// of blocks in the fork.
pub(super) fn after_miss(block: u32, awaited: &Wanted, was_under_way: bool, nblocks: impl Fn() -> u32) {
    let (fork, last) = (awaited.fork, awaited.blocks.last().map_or(block, |last| *last));
    let mut next = AHEAD.with_borrow_mut(|ahead| {
        ahead.misses += 1;
        if !ahead.scans.expect(fork, block) {
            ahead.note_lookup(fork.rel, was_under_way);
        }
        ahead.scans.on_miss(fork, block..last + 1)
    });
    // Redo has no transaction whose end would give the requests up.
    if next.is_empty() || server::is_startup_process() {
        return;
    }
    let end = nblocks();
    while next.start < next.end.min(end) {
        let mut wanted = Wanted::none(fork);
        (next.start..request_end(next.start).min(end)).for_each(|block| wanted.add_if_missing(block));
        wanted.keep_before(nblocks());
        if !begin(&mut wanted, &shared::state().counters.pages_read_ahead) {
            return AHEAD.with_borrow_mut(|ahead| ahead.scans.stopped_at(fork, next.start));
        }
        next.start = request_end(next.start);
    }
}

/// Whether [`take_lookup_distance`] is worth a call. Every match of every index scan asks this.
pub fn has_lookup_missed() -> bool {
    CALLS_LEFT.replace(CALLS_LEFT.get().saturating_sub(1)) > 0
}

/// Returns how many matches an index scan of this table should prefetch: none, unless it has had a miss since the last call.
pub fn take_lookup_distance(rel: RelFileNode) -> usize {
    AHEAD.with_borrow_mut(|ahead| {
        let missed = ahead
            .missed
            .iter_mut()
            .find_map(|missed| missed.take_if(|missed| *missed == rel));
        missed.map_or(0, |_| ahead.distance)
    })
}

/// Begins a request unless it is empty, and counts its pages. Returns false if this process already has as many as it may have, or
/// there is no link worker.
fn begin(wanted: &mut Wanted, counter: &AtomicU64) -> bool {
    if wanted.blocks.is_empty() {
        return true;
    }
    wanted.finish();
    AHEAD.with_borrow_mut(|ahead| {
        ahead.tidy();
        let Some(ticket) = Ticket::begin_ahead(wanted, ahead.in_flight.len()) else {
            return false;
        };
        ahead.in_flight.push(InFlight {
            fork: wanted.fork,
            offer: ticket.offer(),
            begun: ahead.misses,
        });
        shared::add(counter, wanted.blocks.len() as u64);
        true
    })
}

/// Whether the block is being requested, or is about to be.
#[cfg(feature = "pg18")]
pub fn is_requested(fork: RelFork, block: u32) -> bool {
    AHEAD.with_borrow(|ahead| ahead.gathered.iter().any(|wanted| wanted.has(fork, block)))
        || shared::PageSlots::is_requested(fork, block)
}

/// Whether this process has just requested blocks of the fork, or is about to.
pub fn is_under_way(fork: RelFork) -> bool {
    AHEAD.with_borrow(|ahead| {
        ahead.gathered.iter().any(|wanted| wanted.fork == fork)
            || ahead.in_flight.iter().any(|request| request.fork == fork)
    })
}

/// Called for all advice, even for local blocks. A reader that skips blocks names those that it needs, so nothing is guessed for it.
pub fn note_advice(fork: RelFork, blocks: Range<u32>) {
    AHEAD.with_borrow_mut(|ahead| {
        if std::mem::replace(&mut ahead.advised_to, blocks.end) != blocks.start {
            ahead.scans.forget(fork);
            ahead.last_hit = None;
        }
    });
}

/// Notes that `block` will be needed soon. It is requested together with others of its fork, at the latest when it is read. Does
/// nothing if the fork, which has `nblocks` blocks, ends before it.
pub fn advise(fork: RelFork, block: u32, nblocks: impl Fn() -> u32) {
    send_gathered_if(|wanted| wanted.fork != fork);
    let gathered = AHEAD.with_borrow_mut(|ahead| ahead.gathered.take());
    let mut wanted = gathered.unwrap_or_else(|| Box::new(Wanted::none(fork)));
    wanted.add_if_missing(block);
    wanted.keep_before(nblocks());
    AHEAD.with_borrow_mut(|ahead| ahead.gathered = Some(wanted));
    send_gathered_if(Wanted::is_full);
}

/// Called when a read of `block` begins. Requests the advised blocks if `block` is one of them, or if nothing is in flight. So a
/// request has few blocks while there is nothing to wait for, and more when there is.
pub fn before_read(fork: RelFork, block: u32) {
    let is_idle = AHEAD.with_borrow(|ahead| !ahead.in_flight.iter().any(|request| request.offer.is_open()));
    send_gathered_if(|wanted| is_idle || wanted.has(fork, block));
}

/// Requests the advised blocks. They are forgotten if no slot is free.
fn send_gathered_if(is_due: impl FnOnce(&Wanted) -> bool) {
    if let Some(mut wanted) = AHEAD.with_borrow_mut(|ahead| ahead.gathered.take_if(|wanted| is_due(wanted))) {
        begin(&mut wanted, &shared::state().counters.pages_prefetched);
    }
}

/// Gives up all requests, at the end of a transaction and of the process.
pub fn give_up() {
    AHEAD.with(|ahead| {
        // A FATAL in a signal handler may have interrupted a change.
        if let Ok(mut ahead) = ahead.try_borrow_mut() {
            *ahead = Ahead::default();
        }
    });
}
