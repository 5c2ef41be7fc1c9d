//! The hooks of [write forwarding](crate::forward). In a session that has never had it on, each only tests a flag.
//!
//! The hooks have no pgrx guard, and hold nothing that needs dropping. Their work is in guarded functions, which return the
//! writer's error instead of raising it, so that it keeps all its fields.

mod errors;
mod executor;
mod scan;
mod transactions;
mod utility;

use std::ptr::null_mut;

pub use errors::repeat_refusal;
use pgrx::pg_sys::ErrorData;
pub use scan::note_fetch_count;
pub use transactions::register as register_transactions;

use crate::pg::forward::remote_report::RemoteReport;

/// Adds the hooks to their chains, before the extension's other ones. Called in `_PG_init`.
pub fn register_statements() {
    executor::register();
    utility::register();
}

/// Returns the error for `remote_report::throw`, or null.
fn error_of(result: Result<(), RemoteReport>) -> *mut ErrorData {
    result.map_or_else(|error| error.to_error(), |()| null_mut())
}
