//! A replica's attempts to become the writer that have failed. The postmaster counts them, and its children inherit the count.
//!
//! One failure may be a lost race. If they repeat, the cause is probably on this machine, such as a tablespace's location that
//! cannot be created. The replica then leaves the volume to the others for a while.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// How long not to take the volume after repeated failures.
const SUSPENSION: Duration = Duration::from_mins(1);

thread_local! {
    static LAST_FAILURE: Cell<Option<Instant>> = const { Cell::new(None) };
    static SUSPENDED_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
}

pub fn note_failure() {
    let now = Instant::now();
    if LAST_FAILURE
        .replace(Some(now))
        .is_some_and(|last| now - last < 2 * SUSPENSION)
    {
        SUSPENDED_UNTIL.set(Some(now + SUSPENSION));
    }
}

/// Whether this replica takes the volume only if it is ordered to. Must be called on the main thread.
pub fn is_takeover_suspended() -> bool {
    SUSPENDED_UNTIL.get().is_some_and(|end| Instant::now() < end)
}

/// Whether a takeover has failed since the server's start. Must be called on the main thread.
pub fn has_takeover_failed() -> bool {
    LAST_FAILURE.get().is_some()
}
