//! Makes a transaction see every commit that was acknowledged, at any site, before its client sent its first statement.
//!
//! The session asks the journal for its latest position, and waits until the site has applied that. PostgreSQL has no hook before it
//! takes a snapshot and looks up names, so this happens when the statement's bytes arrive. A failure is raised by the statement.

use std::cell::{Cell, RefCell};
use std::os::fd::BorrowedFd;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use pgrx::{pg_guard, pg_sys};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use sites::{Answer, Position, Request};

use super::connection::{self, IsOver, TICK};
use super::state::{self, Mode, POLL, Trouble, own_session, site};
use super::transaction;
use crate::pg::sites::backend::{self, Process};
use crate::settings::sites as settings;

thread_local! {
    /// The bytes that were waiting in the socket when the journal was last asked. TLS reads a record in two calls.
    static COVERED_BYTES: Cell<u64> = const { Cell::new(0) };
    /// Whether bytes have arrived that the client may have sent after that.
    static HAS_NEWER_INPUT: Cell<bool> = const { Cell::new(false) };
    static MUST_CATCH_UP: Cell<bool> = const { Cell::new(false) };
    static FAILURE: RefCell<Option<Trouble>> = const { RefCell::new(None) };
    /// A position and a generation that the transaction's snapshot includes.
    static SEEN: Cell<(Position, u64)> = const { Cell::new((Position(0), 0)) };
}

/// Waits until the site has applied a position.
pub fn wait_for(position: Position, is_over: IsOver<'_>) -> Result<(), Trouble> {
    own_session().awaited.store(position.0, SeqCst);
    while site().applied() < position && !is_over() && !site().is_stopped.load(SeqCst) {
        backend::sleep(None, TICK);
    }
    own_session().awaited.store(0, SeqCst);
    if site().applied() < position {
        Err(site().trouble())
    } else {
        Ok(())
    }
}

/// Waits until the site has applied all acknowledged commits, and returns their last position. Does nothing in a plain database.
pub fn catch_up(is_over: IsOver<'_>) -> Result<Position, Trouble> {
    while site().mode() == Mode::Unknown {
        if is_over() {
            return Err(site().trouble());
        }
        backend::sleep(None, POLL);
    }
    if site().mode() != Mode::Site || !site().is_own_database() {
        return Ok(Position::default());
    }
    let ask = || match site().is_stopped.load(SeqCst) {
        true => Err(site().trouble()),
        false => connection::ask_once(&Request::Latest, is_over),
    };
    match connection::retry(is_over, ask)? {
        Answer::Accepted(latest) => wait_for(latest, is_over).map(|()| latest),
        Answer::Refused(refusal) => Err(Trouble::Unavailable(format!("unexpected answer {refusal:?}"))),
    }
}

fn note_seen() {
    SEEN.set((site().applied(), site().generation.load(SeqCst)));
}

/// Called when `recv` has returned bytes of a client that has logged in.
///
/// # Safety
/// `socket` must be the client's.
#[pg_guard]
pub unsafe extern "C-unwind" fn after_input(socket: i32, bytes: u64) {
    if let Some(left) = COVERED_BYTES.take().checked_sub(bytes) {
        return COVERED_BYTES.set(left);
    }
    HAS_NEWER_INPUT.set(true);
    // SAFETY: guaranteed by the caller, and plain variables of this process.
    let (socket, is_between_transactions, has_snapshot) = unsafe {
        (
            BorrowedFd::borrow_raw(socket),
            !pg_sys::IsTransactionOrTransactionBlock(),
            pg_sys::FirstSnapshotSet || !pg_sys::IsTransactionState(),
        )
    };
    // The rollback of a failed transaction calls no callback.
    if Process::current().is_some_and(|process| process.transaction() == 0) {
        MUST_CATCH_UP.set(true);
    }
    if !is_between_transactions && (has_snapshot || !MUST_CATCH_UP.get()) {
        return;
    }
    MUST_CATCH_UP.set(true);
    FAILURE.take();
    let deadline = state::deadline();
    let has_hung_up = || {
        poll(
            &mut [PollFd::new(&socket, PollFlags::RDHUP)],
            Some(&Timespec::default()),
        )
        .is_ok_and(|ready| ready > 0)
    };
    // SAFETY: a flag of this process that a signal handler sets.
    let is_canceled = || unsafe { (&raw const pg_sys::QueryCancelPending).read_volatile() } != 0;
    if !settings::has_local_snapshots() && !has_hung_up() {
        COVERED_BYTES.set(rustix::io::ioctl_fionread(socket).unwrap_or(0));
        // SAFETY: a plain variable of this process. An error in the middle of a message would end the session.
        unsafe { pg_sys::InterruptHoldoffCount += 1 };
        FAILURE.set(
            catch_up(&|| {
                Instant::now() >= deadline || backend::is_terminated() || is_canceled() || has_hung_up()
            })
            .err(),
        );
        // SAFETY: the same. The wait may have reset the latch that an interrupt has set.
        unsafe {
            pg_sys::InterruptHoldoffCount -= 1;
            if (&raw const pg_sys::InterruptPending).read_volatile() != 0 {
                pg_sys::SetLatch(pg_sys::MyLatch);
            }
        }
        HAS_NEWER_INPUT.set(false);
        MUST_CATCH_UP.set(false);
    }
    note_seen();
}

/// Raises an error unless the transaction is as current as its session wants. It is only here that one catches up whose first
/// statement has arrived together with the end of the one before it.
pub fn before_statement() {
    if settings::has_local_snapshots() {
        return MUST_CATCH_UP.set(false);
    }
    if let Some(trouble) = FAILURE.with_borrow(Clone::clone) {
        trouble.raise();
    }
    if MUST_CATCH_UP.get() {
        let deadline = state::deadline();
        let latest = catch_up(&|| Instant::now() >= deadline).unwrap_or_else(|trouble| trouble.raise());
        HAS_NEWER_INPUT.set(false);
        MUST_CATCH_UP.set(false);
        // SAFETY: a plain variable of this process.
        if !unsafe { pg_sys::FirstSnapshotSet } {
            note_seen();
        } else if latest > SEEN.get().0 {
            transaction::lose("the transaction began before this site had the latest commit");
        }
    }
}

/// Whether the transaction's snapshot may show an older schema than its caches do.
pub fn may_have_old_schema() -> bool {
    // SAFETY: a plain variable of this process.
    let keeps_snapshot = unsafe { pg_sys::XactIsoLevel } >= pg_sys::XACT_REPEATABLE_READ.cast_signed();
    keeps_snapshot && SEEN.get().1 != site().generation.load(SeqCst)
}

pub fn end_transaction() {
    MUST_CATCH_UP.set(HAS_NEWER_INPUT.get());
    note_seen();
}
