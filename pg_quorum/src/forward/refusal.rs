//! The errors for what forwarding cannot do as PostgreSQL would.
//!
//! A function may catch any error, and would then go on without the statement. So a refusal stays, and is raised again until the
//! client has received an error.

use std::cell::{Cell, RefCell};

use pgrx::PgSqlErrorCode;

use super::upstream;
use crate::pg::report;

thread_local! {
    static IS_PENDING: Cell<bool> = const { Cell::new(false) };
    static REFUSED: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Raises the error.
pub fn refuse(what: &str) -> ! {
    note(what);
    let hint = match upstream::address() {
        Some(address) => format!("Connect to the writer, at {address}."),
        None => "Connect to the writer.".to_owned(),
    };
    report::error(
        PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        format!("write forwarding does not support {what}"),
        |report| report.set_hint(hint),
    )
}

/// Counts an error of PostgreSQL's as a refusal, in case a function catches it.
pub fn note(what: &str) {
    REFUSED.set(what.to_owned());
    IS_PENDING.set(true);
}

pub fn is_pending() -> bool {
    IS_PENDING.get()
}

/// Raises a refusal again that a function has caught.
pub fn repeat() {
    if is_pending() {
        refuse(&REFUSED.take());
    }
}

/// Called when the client's transaction has failed or ended.
pub fn forget() {
    IS_PENDING.set(false);
}
