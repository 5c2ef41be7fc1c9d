//! Completes a shutdown that is requested early in a crash restart, and so in any change of role.
//!
//! Until redo begins, the postmaster has `FatalError` set. A shutdown in that state waits for the checkpointer, which has been
//! started, but is never signaled (`PostmasterStateMachine`, postmaster.c 15.20). The background writer starts with it and is
//! signaled, so it turns the shutdown into an immediate one. No session has been admitted yet.

use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, Ordering};

use pgrx::{pg_guard, pg_sys};

use crate::pg::server;
use crate::shared;

static HAS_RESTARTED: AtomicBool = AtomicBool::new(false);

/// Called in the postmaster at a crash restart.
pub fn note_restart() {
    HAS_RESTARTED.store(true, Ordering::Relaxed);
}

/// Called early in each child of the postmaster, before the child knows its type.
pub fn register() {
    if HAS_RESTARTED.load(Ordering::Relaxed) {
        // SAFETY: `InitPostmasterChild` has just emptied the list of callbacks, so this cannot fail.
        unsafe { pg_sys::on_proc_exit(Some(at_exit), pg_sys::Datum::from(0)) }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn at_exit(_code: c_int, _argument: pg_sys::Datum) {
    // No background worker starts while `FatalError` is set (`maybe_start_bgworkers`).
    let is_early = || shared::state().link_pid.load(Ordering::Relaxed) == 0;
    if server::is_background_writer() && is_early() && server::is_stopping() {
        server::stop_immediately();
    }
}
