//! Work for the postmaster's exit.

use std::ffi::c_int;
use std::sync::OnceLock;

use pgrx::{pg_guard, pg_sys};

static CALLBACK: OnceLock<fn()> = OnceLock::new();

/// Calls `callback` when the postmaster exits without an error, before it removes its lock file. Only the first call counts.
pub fn after_shutdown(callback: fn()) {
    if CALLBACK.set(callback).is_ok() {
        // SAFETY: callbacks run in reverse order, so this one runs before `UnlinkLockFiles`. Children forget it.
        unsafe { pg_sys::on_proc_exit(Some(at_exit), pg_sys::Datum::from(0)) }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn at_exit(code: c_int, _argument: pg_sys::Datum) {
    if code == 0
        && let Some(callback) = CALLBACK.get()
    {
        callback();
    }
}
