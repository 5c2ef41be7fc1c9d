//! Page requests from backends to the link worker.
//!
//! Each of its page threads has a fixed pool of slots in shared memory, and a backend uses one of these pools. Each slot holds one request: for up to 32 blocks of one fork, or
//! for the information which blocks of a chunk the log has not changed.
//!
//! ```text
//!            backend                 worker               worker                backend
//!   Free ──────────► Filling ─► Requested ──► Serving ──────────► Done/Failed ──────────► Free
//!                                  │             │ backend gives up
//!                                  ▼             ▼
//!                                 Free       Abandoned ──worker──► Free
//! ```
//!
//! Every arrow is one compare-and-swap on the slot's state word, which is also the futex on which the backend sleeps. A
//! backend may begin requests before it needs the pages ([`Ticket`]) and wait later, or never. When it gives up a
//! request (cancel, termination, pages no longer needed) whose slot is being served, it leaves the slot to the worker,
//! because no other process may use the slot while pages are written into it. A backend that ends in the middle of a
//! wait, without unwinding, returns its slots as it exits. One that is killed leaves them as they are; the crash
//! restart that follows sets up the pool again.
//!
//! A request that nobody waits for yet can be *offered*. It then goes to the first process that needs one of its blocks, so that the
//! workers of a parallel scan do not each fetch what is ahead of all of them.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use smallvec::SmallVec;
use types::{BLOCK_SIZE, ForkNumber, Lsn, RelFileNode, RelFork};

use super::shmem::page_pools;
use super::text::SharedText;
use super::{INTERRUPT_POLL, SharedState, page_wakeup, state};
use crate::os::eventfd::EventFd;
use crate::os::futex;
use crate::pg::process::postmaster_death;
use crate::pg::storage::page::Page;

/// How many blocks one request may have: 256 KiB.
pub const MAX_BLOCKS_PER_REQUEST: usize = 32;

/// How many requests may be in flight over all backends of a pool. More requests wait for a free slot.
const SLOTS: usize = 64;

/// How many slots to keep for requests that a backend already waits for.
const KEPT_FOR_WAITERS: usize = 16;
/// A process may have one request ahead for this many slots that are free for such requests.
const AHEAD_SHARE: usize = 4;

const WORDS_PER_PAGE: usize = BLOCK_SIZE / 8;

/// A ticket's number has the process ID in its lower half, then this flag, and a count of the process's tickets.
const OFFERED: u64 = 1 << 32;
const ONE_TICKET: u64 = 1 << 33;

const FREE: u32 = 0;
const FILLING: u32 = 1;
const REQUESTED: u32 = 2;
const SERVING: u32 = 3;
const DONE: u32 = 4;
const FAILED: u32 = 5;
const ABANDONED: u32 = 6;

/// The pool of one page thread.
#[derive(Debug)]
pub struct PageSlots {
    thread_sleeps: AtomicBool,
    /// Counts slots that became free. Backends that found none sleep on it.
    freed: AtomicU32,
    waiting_for_slot: AtomicU32,
    slots: [PageSlot; SLOTS],
}

#[derive(Debug)]
#[repr(C, align(64))]
struct PageSlot {
    state: AtomicU32,
    /// The number of the valid ticket for this slot, or zero.
    owner: AtomicU64,
    spc: AtomicU32,
    db: AtomicU32,
    rel: AtomicU32,
    fork: AtomicU32,
    block_count: AtomicU32,
    not_modified_since: AtomicU64,
    /// If it is set, the request is not for pages, but for which of 128 blocks, beginning with the first in `blocks`,
    /// have not been changed after this LSN. The answer is in the first page.
    unchanged_since: AtomicU64,
    blocks: [AtomicU32; MAX_BLOCKS_PER_REQUEST],
    seen: [[AtomicU64; 2]; MAX_BLOCKS_PER_REQUEST],
    error: SharedText<1024>,
    pages: [SharedPage; MAX_BLOCKS_PER_REQUEST],
}

/// Page bytes as words, so that two processes may touch them without a data race.
#[derive(Debug)]
struct SharedPage([AtomicU64; WORDS_PER_PAGE]);

impl SharedPage {
    fn store(&self, page: &[u8]) {
        let (words, _) = page.as_chunks::<8>();
        for (to, from) in self.0.iter().zip(words) {
            to.store(u64::from_ne_bytes(*from), Ordering::Relaxed);
        }
    }

    fn store_bits(&self, bits: u128) {
        self.0[0].store(bits as u64, Ordering::Relaxed);
        self.0[1].store((bits >> 64) as u64, Ordering::Relaxed);
    }

    fn load_bits(&self) -> u128 {
        let word = |number: usize| u128::from(self.0[number].load(Ordering::Relaxed));
        word(0) | word(1) << 64
    }

    fn load(&self, page: &mut Page) {
        let (words, _) = page.as_chunks_mut::<8>();
        for (to, from) in words.iter_mut().zip(&self.0) {
            *to = from.load(Ordering::Relaxed).to_ne_bytes();
        }
    }
}

/// The blocks of a request, with what it takes to judge the answer.
#[derive(Clone, Debug)]
pub struct Wanted {
    pub fork: RelFork,
    /// In ascending order, and at most [`MAX_BLOCKS_PER_REQUEST`].
    pub blocks: SmallVec<[u32; MAX_BLOCKS_PER_REQUEST]>,
    /// For each block, the state of its chunk before the request. Zeros on a replica.
    pub seen: SmallVec<[[u64; 2]; MAX_BLOCKS_PER_REQUEST]>,
    /// No block had been changed after this LSN.
    pub not_modified_since: Lsn,
}

/// A request as the worker takes it out of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotRequest {
    pub slot: usize,
    pub fork: RelFork,
    pub wanted: Asked,
    /// The pages must be at least as new as this LSN, and a log that is checked for changes must reach it.
    pub not_modified_since: Lsn,
}

/// What a request is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Asked {
    Pages(Vec<u32>),
    /// Which of 128 blocks have not been changed by a record that ends above `since`.
    Unchanged {
        first_block: u32,
        since: Lsn,
    },
}

/// The reason why pages could not be fetched.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The caller's predicate returned true (cancel, termination). Nothing was read.
    #[error("the wait for pages from storage was interrupted")]
    Interrupted,
    /// The link worker has left at shutdown. The caller asks the nodes itself, see [`crate::link::fetch_without_worker`].
    #[error("the link worker has left")]
    LinkGone,
    /// Another compute has taken the volume, and this server is about to stop.
    #[error("the volume has been taken by another server: {message}")]
    Fenced { message: String },
    /// No segment could answer. The message has the reasons of each.
    #[error("{message}")]
    Storage { message: String },
}

/// A request that has begun, in a slot that belongs to the caller. Dropping the ticket gives the request up.
#[derive(Debug)]
pub struct Ticket {
    pool: &'static PageSlots,
    slot: &'static PageSlot,
    number: u64,
}

/// An offered request. Dropping this gives it up, unless a process has taken it.
#[derive(Debug)]
pub struct Offer(Ticket);

impl Offer {
    pub fn is_open(&self) -> bool {
        self.0.slot.owner.load(Ordering::SeqCst) == self.0.number
    }

    /// Whether the answer has arrived. Meaningful only while the offer is open.
    pub fn is_answered(&self) -> bool {
        matches!(self.0.slot.state.load(Ordering::SeqCst), DONE | FAILED)
    }
}

fn next_ticket_number() -> u64 {
    static ISSUED: AtomicU64 = AtomicU64::new(0);
    ISSUED.fetch_add(ONE_TICKET, Ordering::Relaxed) | u64::from(std::process::id())
}

impl Ticket {
    /// Begins a request. Waits for a free slot. `interrupted` is called regularly and ends the wait when it returns true.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub fn begin(wanted: &Wanted, interrupted: &dyn Fn() -> bool) -> Result<Ticket, FetchError> {
        let shared = state();
        if shared.link_gone() {
            return Err(FetchError::LinkGone);
        }
        Ok(PageSlots::own().claim(shared, interrupted)?.send(wanted))
    }

    /// Asks which of the 128 blocks from `first_block` on have not been changed by a record that ends above `since`, in
    /// a log up to `lsn` or further. Returns a bit for each block. Waits for the answer as [`Ticket::begin`] and
    /// [`Ticket::collect`] do.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub fn ask_unchanged(
        fork: RelFork,
        first_block: u32,
        since: Lsn,
        lsn: Lsn,
        interrupted: &dyn Fn() -> bool,
    ) -> Result<u128, FetchError> {
        debug_assert!(since.is_valid());
        let shared = state();
        if shared.link_gone() {
            return Err(FetchError::LinkGone);
        }
        let ticket = PageSlots::own().claim(shared, interrupted)?;
        ticket.request(fork, &[first_block], lsn, since);
        ticket.slot.wait(shared, interrupted)?;
        Ok(ticket.slot.pages[0].load_bits())
    }

    /// Begins a request for blocks that are not needed yet, without waiting. Returns `None` if the caller, which has `in_flight` such
    /// requests, has its share of the slots, or if there is no link worker.
    pub fn begin_ahead(wanted: &Wanted, in_flight: usize) -> Option<Ticket> {
        let shared = state();
        if shared.link_gone() || shared.fenced() {
            return None;
        }
        Some(PageSlots::own().claim_ahead(in_flight)?.send(wanted))
    }

    fn send(self, wanted: &Wanted) -> Ticket {
        assert!((1..=MAX_BLOCKS_PER_REQUEST).contains(&wanted.blocks.len()));
        for (to, from) in self.slot.seen.iter().flatten().zip(wanted.seen.iter().flatten()) {
            to.store(*from, Ordering::Relaxed);
        }
        self.request(
            wanted.fork,
            &wanted.blocks,
            wanted.not_modified_since,
            Lsn::INVALID,
        );
        self
    }

    /// Fills the slot and wakes its thread.
    fn request(&self, fork: RelFork, blocks: &[u32], not_modified_since: Lsn, unchanged_since: Lsn) {
        self.slot.fill(fork, blocks, not_modified_since, unchanged_since);
        self.slot.state.store(REQUESTED, Ordering::SeqCst);
        self.pool.wake_thread();
    }

    /// Lets any process take the request, including this one.
    pub fn offer(mut self) -> Offer {
        self.number |= OFFERED;
        self.slot.owner.store(self.number, Ordering::SeqCst);
        Offer(self)
    }

    /// Takes an offered request that brings `block`.
    pub fn take_offered(fork: RelFork, block: u32) -> Option<(Ticket, Wanted)> {
        all_slots().find_map(|(pool, slot)| {
            let offer = slot.owner.load(Ordering::SeqCst);
            let number = (offer & OFFERED != 0 && slot.has(fork, block)).then(next_ticket_number)?;
            // If the offer is still the same, so is the request that was just read.
            slot.hand_over(offer, number)
                .then(|| (Ticket { pool, slot, number }, slot.wanted(fork)))
        })
    }

    /// Waits for the answer. Copies the pages of the request's blocks to `out`, in the order of the blocks.
    ///
    /// # Errors
    /// See [`FetchError`]. The content of `out` is unspecified then.
    pub fn collect(&self, out: &mut [Page], interrupted: &dyn Fn() -> bool) -> Result<(), FetchError> {
        self.slot.wait(state(), interrupted)?;
        for (page, shared_page) in out.iter_mut().zip(&self.slot.pages) {
            shared_page.load(page);
        }
        Ok(())
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.pool.give_back(self.slot, self.number);
    }
}

fn all_slots() -> impl Iterator<Item = (&'static PageSlots, &'static PageSlot)> {
    page_pools()
        .iter()
        .flat_map(|pool| pool.slots.iter().map(move |slot| (pool, slot)))
}

impl PageSlots {
    /// Returns the pools, one for each page thread.
    pub fn all() -> &'static [PageSlots] {
        page_pools()
    }

    fn own() -> &'static PageSlots {
        let pools = page_pools();
        &pools[std::process::id() as usize % pools.len()]
    }

    /// Returns the eventfd that signals a request in this pool.
    pub fn wakeup(&self) -> Option<&'static EventFd> {
        page_wakeup(page_pools().element_offset(self)?)
    }

    /// Makes a system call only if the thread has not been woken yet.
    fn wake_thread(&self) {
        if self.thread_sleeps.swap(false, Ordering::SeqCst)
            && let Some(event) = self.wakeup()
        {
            event.signal();
        }
    }

    /// Notes that the thread is about to look at the slots and then sleep, so that the next request wakes it.
    pub fn set_thread_sleeps(&self) {
        self.thread_sleeps.store(true, Ordering::SeqCst);
    }

    fn claim(
        &'static self,
        shared: &SharedState,
        interrupted: &dyn Fn() -> bool,
    ) -> Result<Ticket, FetchError> {
        let first = std::process::id() as usize % SLOTS;
        loop {
            let freed = self.freed.load(Ordering::SeqCst);
            let mut slots = self.slots[first..].iter().chain(&self.slots[..first]);
            if let Some(ticket) = slots.find_map(|slot| slot.claim(self)) {
                return Ok(ticket);
            }
            leave_if_asked(shared, interrupted)?;
            self.waiting_for_slot.fetch_add(1, Ordering::SeqCst);
            futex::wait(&self.freed, freed, INTERRUPT_POLL);
            self.waiting_for_slot.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Claims a slot for a request that no backend waits for yet. Never takes a slot that is kept for the other
    /// requests. The fewer slots are free, the fewer one process gets, so that no process gets all of them.
    fn claim_ahead(&'static self, in_flight: usize) -> Option<Ticket> {
        let slots = &self.slots[KEPT_FOR_WAITERS..];
        let is_free = |slot: &&PageSlot| slot.state.load(Ordering::Relaxed) == FREE;
        let free = slots.iter().filter(is_free).count();
        if in_flight >= free.div_ceil(AHEAD_SHARE) {
            return None;
        }
        slots.iter().find_map(|slot| slot.claim(self))
    }

    /// Whether any process has a request for this block. This is a hint: the slots may change while they are read.
    pub fn is_requested(fork: RelFork, block: u32) -> bool {
        all_slots().any(|(_, slot)| slot.owner.load(Ordering::Relaxed) != 0 && slot.has(fork, block))
    }

    /// Returns how many slots have a ticket.
    pub fn tickets() -> usize {
        all_slots()
            .filter(|(_, slot)| slot.owner.load(Ordering::Relaxed) != 0)
            .count()
    }

    /// Returns the slots of a process that is about to end, because a FATAL error drops no tickets.
    pub fn give_back_all(process: u32) {
        for (pool, slot) in all_slots() {
            let ticket = slot.owner.load(Ordering::SeqCst);
            if ticket as u32 == process {
                pool.give_back(slot, ticket);
            }
        }
    }

    /// Returns the slot if this ticket is still the valid one. This happens only once.
    fn give_back(&self, slot: &PageSlot, ticket: u64) {
        // In the meantime, the worker may move the slot forward from either state, but never back.
        if slot.hand_over(ticket, 0)
            && (slot.advance(REQUESTED, FILLING) || !slot.advance(SERVING, ABANDONED))
        {
            self.free(slot);
        }
    }

    fn free(&self, slot: &PageSlot) {
        slot.state.store(FREE, Ordering::SeqCst);
        self.freed.fetch_add(1, Ordering::SeqCst);
        if self.waiting_for_slot.load(Ordering::SeqCst) > 0 {
            futex::wake_one(&self.freed);
        }
    }

    /// Takes all waiting requests. Called by the worker.
    pub fn take_requests(&self) -> Vec<SlotRequest> {
        let taken = |(index, slot): (usize, &PageSlot)| {
            let is_requested = slot.state.load(Ordering::SeqCst) == REQUESTED;
            (is_requested && slot.advance(REQUESTED, SERVING))
                .then(|| slot.request(index))
                .flatten()
        };
        self.slots.iter().enumerate().filter_map(taken).collect()
    }

    /// Answers a request with its pages, in the order of its blocks, each of a block's size. Called by the worker.
    pub fn complete<'a>(&self, slot: usize, pages: impl Iterator<Item = &'a [u8]>) {
        let slot = &self.slots[slot];
        for (shared_page, page) in slot.pages.iter().zip(pages) {
            shared_page.store(page);
        }
        self.answer(slot, DONE);
    }

    /// Answers a request with the bits for its blocks. Called by the worker.
    pub fn complete_unchanged(&self, slot: usize, unchanged: u128) {
        let slot = &self.slots[slot];
        slot.pages[0].store_bits(unchanged);
        self.answer(slot, DONE);
    }

    /// Notes that the request has failed. Called by the worker.
    pub fn fail(&self, slot: usize, message: &str) {
        let slot = &self.slots[slot];
        slot.error.set(message);
        self.answer(slot, FAILED);
    }

    fn answer(&self, slot: &PageSlot, answer: u32) {
        if slot.advance(SERVING, answer) {
            futex::wake_all(&slot.state);
        } else {
            debug_assert_eq!(slot.state.load(Ordering::SeqCst), ABANDONED);
            self.free(slot);
        }
    }
}

impl PageSlot {
    fn advance(&self, from: u32, to: u32) -> bool {
        self.state
            .compare_exchange(from, to, Ordering::SeqCst, Ordering::SeqCst)
            .is_ok()
    }

    fn claim(&'static self, pool: &'static PageSlots) -> Option<Ticket> {
        let number = self.advance(FREE, FILLING).then(next_ticket_number)?;
        self.owner.store(number, Ordering::SeqCst);
        Some(Ticket {
            pool,
            slot: self,
            number,
        })
    }

    fn hand_over(&self, from: u64, to: u64) -> bool {
        self.owner
            .compare_exchange(from, to, Ordering::SeqCst, Ordering::SeqCst)
            .is_ok()
    }

    fn fill(&self, fork: RelFork, blocks: &[u32], not_modified_since: Lsn, unchanged_since: Lsn) {
        self.spc.store(fork.rel.spc, Ordering::Relaxed);
        self.db.store(fork.rel.db, Ordering::Relaxed);
        self.rel.store(fork.rel.rel, Ordering::Relaxed);
        self.fork.store(u32::from(fork.fork as u8), Ordering::Relaxed);
        for (to, from) in self.blocks.iter().zip(blocks) {
            to.store(*from, Ordering::Relaxed);
        }
        self.block_count
            .store(u32::try_from(blocks.len()).unwrap_or(0), Ordering::Relaxed);
        self.not_modified_since
            .store(not_modified_since.0, Ordering::Relaxed);
        self.unchanged_since.store(unchanged_since.0, Ordering::Relaxed);
    }

    fn fork(&self) -> Option<RelFork> {
        Some(RelFork {
            rel: RelFileNode {
                spc: self.spc.load(Ordering::Relaxed),
                db: self.db.load(Ordering::Relaxed),
                rel: self.rel.load(Ordering::Relaxed),
            },
            fork: ForkNumber::from_number(u8::try_from(self.fork.load(Ordering::Relaxed)).ok()?)?,
        })
    }

    fn blocks(&self) -> impl ExactSizeIterator<Item = u32> {
        let blocks = self
            .blocks
            .iter()
            .take(self.block_count.load(Ordering::Relaxed) as usize);
        blocks.map(|block| block.load(Ordering::Relaxed))
    }

    fn has(&self, fork: RelFork, block: u32) -> bool {
        self.fork() == Some(fork) && self.blocks().find(|other| *other >= block) == Some(block)
    }

    fn wanted(&self, fork: RelFork) -> Wanted {
        let seen = self.seen.iter().take(self.blocks().len());
        Wanted {
            fork,
            blocks: self.blocks().collect(),
            seen: seen
                .map(|words| words.each_ref().map(|word| word.load(Ordering::Relaxed)))
                .collect(),
            not_modified_since: Lsn(self.not_modified_since.load(Ordering::Relaxed)),
        }
    }

    fn request(&self, slot: usize) -> Option<SlotRequest> {
        let since = Lsn(self.unchanged_since.load(Ordering::Relaxed));
        let wanted = match since.is_valid() {
            true => Asked::Unchanged {
                first_block: self.blocks[0].load(Ordering::Relaxed),
                since,
            },
            false => Asked::Pages(self.blocks().collect()),
        };
        Some(SlotRequest {
            slot,
            fork: self.fork()?,
            wanted,
            not_modified_since: Lsn(self.not_modified_since.load(Ordering::Relaxed)),
        })
    }

    /// Waits until the request is answered or the caller must leave.
    fn wait(&self, shared: &SharedState, interrupted: &dyn Fn() -> bool) -> Result<(), FetchError> {
        loop {
            let now = self.state.load(Ordering::SeqCst);
            match now {
                DONE => return Ok(()),
                FAILED => {
                    return Err(FetchError::Storage {
                        message: self.error.get(),
                    });
                }
                _ => {}
            }
            leave_if_asked(shared, interrupted)?;
            futex::wait(&self.state, now, INTERRUPT_POLL);
        }
    }
}

fn leave_if_asked(shared: &SharedState, interrupted: &dyn Fn() -> bool) -> Result<(), FetchError> {
    if shared.fenced() {
        return Err(FetchError::Fenced {
            message: shared.link_message.get(),
        });
    }
    if shared.link_gone() {
        return Err(FetchError::LinkGone);
    }
    if interrupted() {
        return Err(FetchError::Interrupted);
    }
    postmaster_death::die_with_postmaster();
    Ok(())
}
