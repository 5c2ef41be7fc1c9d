//! When a process that has written WAL wakes the link worker.
//!
//! During the write it holds `WALWriteLock`, and has not published the new position (`XLogWrite`, xlog.c 15.18). A worker that is
//! woken then may take its core, find nothing to ship, and keep all other commits waiting for the lock. So a commit wakes the
//! worker only when it goes to sleep itself, in the `epoll_wait` under `SyncRepWaitForLSN`. Other writes have no such later moment.
//!
//! A session that waits for a lock sleeps in the same call, under `ProcSleep` (proc.c 15.18). A batch then no longer waits for it.

use std::cell::RefCell;
use std::ffi::c_int;
use std::time::Instant;

use super::xact;
use crate::link::pacing::backpressure;
use crate::link::pacing::promptness::Promptness;
use crate::link::pacing::urgency::Urgency;
use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch::Patch;
use crate::pg::session::{transactions, wait_event};
use crate::pg::xlog::syncrep;
use crate::shared::{self, SharedState};

thread_local! {
    static URGENCY: RefCell<Urgency> = const { RefCell::new(Urgency::NEW) };
    static PROMPTNESS: RefCell<Promptness> = const { RefCell::new(Promptness::NEW) };
}

type EpollWait = unsafe extern "C-unwind" fn(c_int, *mut libc::epoll_event, c_int, c_int) -> c_int;

/// Finds the import slots of `epoll_wait`. Called in `_PG_init`.
///
/// # Errors
/// The server does not import it.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    program.replace_import("epoll_wait", epoll_wait as EpollWait as usize)
}

/// Called after `bytes` were written to a WAL segment. A large write does not wait for other commits to gather.
pub fn after_wal_write(shared: &SharedState, bytes: usize) {
    if !xact::is_ending_synchronously() || bytes >= client::AppendLimits::DEFAULT.pipelined_bytes {
        shared.wake_for_write();
    }
}

unsafe extern "C-unwind" fn epoll_wait(
    set: c_int,
    events: *mut libc::epoll_event,
    count: c_int,
    timeout: c_int,
) -> c_int {
    // SAFETY: the caller's arguments.
    let sleep = || unsafe { libc::epoll_wait(set, events, count, timeout) };
    match shared::try_state() {
        Some(shared) if xact::is_waiting() => wait_for_quorum(shared, sleep),
        Some(shared) if wait_event::is_waiting_for_lock() => {
            shared.commit_arrivals.add_lock_wait();
            sleep()
        }
        _ => sleep(),
    }
}

/// Tells the link worker of this session's commit, and returns the result of `sleep`. Reading the clock leaves its `errno` alone.
fn wait_for_quorum(shared: &SharedState, sleep: impl FnOnce() -> c_int) -> c_int {
    backpressure::note_commit(shared);
    let (age, began) = (transactions::own_age(), Instant::now());
    let is_urgent = URGENCY.with_borrow_mut(|urgency| urgency.on_commit(age));
    if !PROMPTNESS.with_borrow_mut(|promptness| promptness.on_commit(began)) {
        shared.commit_arrivals.note_not_prompt();
    }
    shared.wake_for_commit(is_urgent.then(syncrep::awaited_lsn));
    let result = sleep();
    PROMPTNESS.with_borrow_mut(|promptness| promptness.on_woken(began, Instant::now()));
    result
}
