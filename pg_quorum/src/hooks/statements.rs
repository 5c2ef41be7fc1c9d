//! The start of statements, where they can be canceled: what they wait for, and when they are refused.

use std::ffi::c_int;
use std::sync::OnceLock;

use pgrx::pg_guard;
use pgrx::pg_sys;

use super::{admission, backpressure};
use crate::link::pacing::log_limits;
use crate::shared;

static NEXT_START: OnceLock<pg_sys::ExecutorStart_hook_type> = OnceLock::new();

/// Adds the hook to its chain. Called in `_PG_init`.
pub fn register() {
    // SAFETY: in _PG_init, the place where hook variables are set.
    unsafe {
        let _ = NEXT_START.set(pg_sys::ExecutorStart_hook);
        pg_sys::ExecutorStart_hook = Some(executor_start);
    }
}

/// Makes statements that write wait when the log is too far ahead of the quorum, or the quorum's log is too far ahead
/// of its index. Has no pgrx guard: an ERROR passes through this frame unchanged, with all its fields, and the frame
/// holds nothing that needs dropping.
unsafe extern "C-unwind" fn executor_start(query: *mut pg_sys::QueryDesc, flags: c_int) {
    // SAFETY: PostgreSQL passes a live QueryDesc; the arguments are passed on.
    unsafe {
        if shared::try_state().is_some_and(admission::is_in_doubt) {
            admission::admit_statement();
        }
        if (*query).operation != pg_sys::CmdType::CMD_SELECT {
            wait_for_log();
        }
        backpressure::check_soon();
        let next = NEXT_START
            .get()
            .copied()
            .flatten()
            .unwrap_or(unguarded::standard_ExecutorStart);
        next(query, flags);
    }
}

/// PostgreSQL's function without pgrx's guard, which would reduce an ERROR to its main fields.
mod unguarded {
    use super::{c_int, pg_sys};

    unsafe extern "C-unwind" {
        pub fn standard_ExecutorStart(query: *mut pg_sys::QueryDesc, flags: c_int);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn wait_for_log() {
    // SAFETY: reads shared memory.
    if let Some(shared) = shared::try_state()
        && !unsafe { pg_sys::RecoveryInProgress() }
    {
        log_limits::wait_before_statement(shared);
    }
}
