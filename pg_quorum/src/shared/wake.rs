//! Eventfds, created in the postmaster and inherited by every process. Most wake the link worker's threads. One carries its order
//! across a crash restart, which shared memory does not survive.

use std::sync::OnceLock;

use crate::os::eventfd::EventFd;
use crate::settings::{MAX_PAGE_THREADS, page_threads};

static WAL: OnceLock<EventFd> = OnceLock::new();
static PAGES: [OnceLock<EventFd>; MAX_PAGE_THREADS] = [const { OnceLock::new() }; MAX_PAGE_THREADS];
static TAKEOVER: OnceLock<EventFd> = OnceLock::new();

/// Creates the eventfds, once in the postmaster's life. A crash restart keeps them.
///
/// # Errors
/// There are no descriptors left.
pub fn create_wakeups() -> std::io::Result<()> {
    for cell in [&WAL, &TAKEOVER].into_iter().chain(&PAGES[..page_threads()]) {
        if cell.get().is_none() {
            let _ = cell.set(EventFd::new()?);
        }
    }
    Ok(())
}

/// Returns the eventfd that signals new WAL.
pub fn wal_wakeup() -> Option<&'static EventFd> {
    WAL.get()
}

/// Returns the eventfd that signals a request for a page thread.
pub fn page_wakeup(thread: usize) -> Option<&'static EventFd> {
    PAGES[thread].get()
}

/// Orders the next attach to take the volume, unless its owner is alive.
pub fn order_takeover() {
    if let Some(event) = TAKEOVER.get() {
        event.signal();
    }
}

/// Whether a takeover has been ordered since the last call.
pub fn take_takeover_order() -> bool {
    TAKEOVER.get().is_some_and(EventFd::drain)
}

/// Whether a takeover has been ordered. The order stays. Only the postmaster may call this.
pub fn is_takeover_ordered() -> bool {
    let is_ordered = take_takeover_order();
    if is_ordered {
        order_takeover();
    }
    is_ordered
}
