//! Requests for pages that this process sends before it needs them: ahead of scans, and on the advice of
//! `smgr_prefetch`.
//!
//! A request is for blocks of one chunk, and carries the chunk's state at the time of the request. When the pages
//! arrive, they are installed only if the chunk is still in that state. Nothing is waited for or installed here. The
//! read that needs a block takes over the request and does both. A request that has not been needed by the end of the
//! transaction, or of the process, is given up.

use std::cell::RefCell;
use std::ops::Range;

use types::{Lsn, RelFork};

use crate::cache::{ChunkHold, ChunkKey, Scans, SeenChunk};
use crate::local::presence_file::table;
use crate::pg::xlog::wal;
use crate::shared::{self, MAX_BLOCKS_PER_REQUEST, Ticket};

/// The absent blocks of one chunk that a request is for. There is at least one.
#[derive(Clone, Copy, Debug)]
pub struct Blocks {
    list: [u32; MAX_BLOCKS_PER_REQUEST],
    count: usize,
}

impl Blocks {
    pub fn one(block: u32) -> Blocks {
        Blocks {
            list: [block; MAX_BLOCKS_PER_REQUEST],
            count: 1,
        }
    }

    /// `block` and the absent blocks that follow it without a gap, before `end` and in its chunk.
    pub fn absent_from(held: &ChunkHold, block: u32, end: u32) -> Blocks {
        let mut blocks = Blocks::one(block);
        let end = end.min(held.key().end_block());
        for next in block + 1..end {
            if blocks.is_full() || held.is_in_file(next) {
                break;
            }
            blocks.push(next);
        }
        blocks
    }

    pub fn as_slice(&self) -> &[u32] {
        &self.list[..self.count]
    }

    /// The range from the first block to the last. The blocks must be in ascending order.
    fn range(&self) -> Range<u32> {
        self.list[0]..self.list[self.count - 1] + 1
    }

    fn is_full(&self) -> bool {
        self.count == MAX_BLOCKS_PER_REQUEST
    }

    fn push(&mut self, block: u32) {
        self.list[self.count] = block;
        self.count += 1;
    }
}

/// The blocks of a request, and the state of their chunk that it is based on.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    pub fork: RelFork,
    pub blocks: Blocks,
    /// The blocks were not changed after this LSN. Invalid if they have not been here since the attach.
    pub dropped_at: Lsn,
    pub seen: SeenChunk,
}

impl Wanted {
    /// Releases the hold on the blocks' chunk.
    pub fn new(fork: RelFork, blocks: Blocks, held: ChunkHold) -> Wanted {
        Wanted {
            fork,
            blocks,
            dropped_at: held.not_modified_since(),
            seen: held.leave(),
        }
    }

    /// Removes the blocks after the fork's end. The first block must be before it.
    pub fn before(mut self, nblocks: u32) -> Wanted {
        let inside = self
            .blocks
            .as_slice()
            .iter()
            .take_while(|block| **block < nblocks);
        self.blocks.count = inside.count().max(1);
        self
    }

    /// The LSN to send to storage. Storage waits for the log up to there, so this makes sure that it has been written.
    pub fn not_modified_since(&self) -> Lsn {
        wal::ensure_written(self.dropped_at);
        self.dropped_at.max(shared::state().read_floor())
    }

    fn has(&self, fork: RelFork, block: u32) -> bool {
        self.fork == fork && self.blocks.as_slice().contains(&block)
    }
}

/// A request that is under way.
#[derive(Debug)]
pub struct InFlight {
    pub wanted: Wanted,
    pub ticket: Ticket,
    /// The value of [`Ahead::misses`] when the request began.
    begun: u64,
}

#[derive(Debug, Default)]
struct Ahead {
    scans: Scans,
    /// In the order in which they were begun.
    in_flight: Vec<InFlight>,
    /// Advised blocks of one chunk that have not been requested yet, so that more of them can join the same request.
    gathered: Option<Wanted>,
    misses: u64,
    /// The last block that was read and found in the cache.
    last_hit: Option<(RelFork, u32)>,
}

/// Number of misses after which to give up a page that was requested and has not been needed.
const STALE_AFTER_MISSES: u64 = 64;

impl Ahead {
    /// The blocks of the requests that are in flight, and of the one that is about to begin.
    fn wanted(&self) -> impl Iterator<Item = &Wanted> {
        let in_flight = self.in_flight.iter().map(|request| &request.wanted);
        in_flight.chain(&self.gathered)
    }

    fn has(&self, fork: RelFork, block: u32) -> bool {
        self.wanted().any(|wanted| wanted.has(fork, block))
    }

    /// Drops answers that have not been needed for a long time, because other processes have brought the pages or a
    /// scan has ended early.
    fn give_up_stale(&mut self) {
        let misses = self.misses;
        self.in_flight
            .retain(|request| misses - request.begun < STALE_AFTER_MISSES || !request.ticket.is_answered());
    }
}

thread_local! {
    static AHEAD: RefCell<Ahead> = RefCell::default();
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

/// Notes that a read has found `block` in the cache.
pub fn after_hit(fork: RelFork, block: u32) {
    AHEAD.with_borrow_mut(|ahead| ahead.last_hit = Some((fork, block)));
}

/// Returns the request that brings `block`. The caller owns it from now on.
pub fn take(fork: RelFork, block: u32) -> Option<InFlight> {
    AHEAD.with_borrow_mut(|ahead| {
        let index = ahead
            .in_flight
            .iter()
            .position(|request| request.wanted.has(fork, block))?;
        Some(ahead.in_flight.remove(index))
    })
}

/// Called before a read that needs `block` waits for `blocks`. Requests more blocks if this is a scan. `nblocks`
/// returns the number of blocks in the fork. It is called after the chunk was looked at, so that a truncation in
/// between raises the generation that the answer is checked against.
pub fn after_miss(fork: RelFork, block: u32, blocks: &Blocks, nblocks: impl Fn() -> u32) {
    let brought = block..blocks.range().end.max(block + 1);
    let ahead = AHEAD.with_borrow_mut(|ahead| {
        ahead.misses += 1;
        ahead.scans.on_miss(fork, brought)
    });
    let mut next = ahead.start;
    let end = if ahead.is_empty() {
        0
    } else {
        ahead.end.min(nblocks())
    };
    while next < end {
        let Ok(held) = table().hold(ChunkKey::of(fork, next)) else {
            return;
        };
        let is_known = held.is_in_file(next) || is_requested(fork, next);
        if is_known {
            next += 1;
            continue;
        }
        let blocks = Blocks::absent_from(&held, next, end);
        let wanted = Wanted::new(fork, blocks, held);
        let nblocks = nblocks();
        if next >= nblocks {
            return;
        }
        let wanted = wanted.before(nblocks);
        if !begin(wanted) {
            AHEAD.with_borrow_mut(|ahead| ahead.scans.stopped_at(fork, next));
            return;
        }
        let count = wanted.blocks.as_slice().len() as u64;
        shared::add(&shared::state().counters.pages_read_ahead, count);
        next = wanted.blocks.range().end;
    }
}

/// Begins a request. Returns false if this process already has as many as it may have, or there is no link worker.
fn begin(wanted: Wanted) -> bool {
    let not_modified_since = wanted.not_modified_since();
    AHEAD.with_borrow_mut(|ahead| {
        ahead.give_up_stale();
        let ticket = Ticket::begin_ahead(
            wanted.fork,
            wanted.blocks.as_slice(),
            not_modified_since,
            ahead.in_flight.len(),
        );
        let Some(ticket) = ticket else { return false };
        let begun = ahead.misses;
        ahead.in_flight.push(InFlight {
            wanted,
            ticket,
            begun,
        });
        true
    })
}

/// Whether the block is being requested, or is about to be.
pub fn is_requested(fork: RelFork, block: u32) -> bool {
    AHEAD.with_borrow(|ahead| ahead.has(fork, block))
}

/// Whether blocks of the fork are being requested, or are about to be.
pub fn is_under_way(fork: RelFork) -> bool {
    AHEAD.with_borrow(|ahead| ahead.wanted().any(|wanted| wanted.fork == fork))
}

/// Notes that `block`, which is absent, will be needed soon. It is requested together with others of its chunk, at the
/// latest when it is read. Does nothing if the fork, which has `nblocks` blocks, ends before it.
pub fn advise(fork: RelFork, block: u32, nblocks: impl Fn() -> u32) {
    if is_requested(fork, block) {
        return;
    }
    let key = ChunkKey::of(fork, block);
    let Ok(held) = table().hold(key) else { return };
    if held.is_in_file(block) {
        return;
    }
    let wanted = Wanted::new(fork, Blocks::one(block), held);
    if block >= nblocks() {
        return;
    }
    let joined = AHEAD.with_borrow_mut(|ahead| {
        let gathered = ahead.gathered.as_mut().filter(|gathered| {
            // A different generation has a different `dropped_at`.
            gathered.seen == wanted.seen && gathered.dropped_at == wanted.dropped_at
        });
        gathered.is_some_and(|gathered| {
            gathered.blocks.push(block);
            true
        })
    });
    if !joined {
        send_gathered();
        AHEAD.with_borrow_mut(|ahead| ahead.gathered = Some(wanted));
    } else if AHEAD.with_borrow(|ahead| ahead.gathered.is_some_and(|gathered| gathered.blocks.is_full())) {
        send_gathered();
    }
}

/// Called when a read of `block` begins. Requests the advised blocks if `block` is one of them, or if there are at
/// least as many of them as requests in flight. So a request has few blocks while there is nothing to wait for, and
/// more when there is.
pub fn before_read(fork: RelFork, block: u32) {
    let is_due = AHEAD.with_borrow(|ahead| {
        let is_due = |wanted: &Wanted| {
            wanted.has(fork, block) || wanted.blocks.as_slice().len() >= ahead.in_flight.len()
        };
        ahead.gathered.as_ref().is_some_and(is_due)
    });
    if is_due {
        send_gathered();
    }
}

/// Requests the advised blocks. They are forgotten if no slot is free.
fn send_gathered() {
    let gathered = AHEAD.with_borrow_mut(|ahead| ahead.gathered.take());
    let Some(wanted) = gathered else { return };
    if begin(wanted) {
        let count = wanted.blocks.as_slice().len() as u64;
        shared::add(&shared::state().counters.pages_prefetched, count);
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
