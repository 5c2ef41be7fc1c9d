//! PostgreSQL's own errors that only occur because a session is split between two servers.

use std::cell::Cell;

use pgrx::{PgSqlErrorCode, pg_guard};

use crate::forward::{refusal, routing, writer};
use crate::pg::forward::errors::{self, Raised};

thread_local! {
    /// Whether a function has read this replica's data since the last forwarded statement of a moved transaction.
    static HAS_READ_OLD_DATA: Cell<bool> = const { Cell::new(false) };
}

/// Called before the user's code may catch an error.
pub fn watch() {
    errors::watch(observe);
}

/// The checks of a domain run on the replica when it reads a parameter or a literal.
pub fn set_has_read_old_data(has_read: bool) {
    HAS_READ_OLD_DATA.set(has_read);
    watch();
}

fn observe(error: &Raised) {
    if writer::is_companion() {
        if error.is(PgSqlErrorCode::ERRCODE_INVALID_CURSOR_NAME) {
            writer::note_effect(|effects| effects.has_missed_cursor = true);
        }
    } else if routing::is_moved() {
        if HAS_READ_OLD_DATA.get() && error.is(PgSqlErrorCode::ERRCODE_CHECK_VIOLATION) {
            error.make_refusal(c"The check has read a table on the replica, which lacks this transaction's writes. Pass the value in the domain's base type, or connect to the writer.");
        }
    } else if error.is(PgSqlErrorCode::ERRCODE_READ_ONLY_SQL_TRANSACTION)
        && routing::is_on()
        && !routing::is_read_only()
    {
        refusal::note("writes inside a stable function");
    }
}

/// Raises a refusal again that a function has caught.
///
/// # Safety
/// The caller must have nothing to drop.
pub unsafe fn repeat_refusal() {
    #[pg_guard]
    unsafe extern "C-unwind" fn repeat() {
        refusal::repeat();
    }
    if refusal::is_pending() {
        // SAFETY: guaranteed by the caller.
        unsafe { repeat() }
    }
}
