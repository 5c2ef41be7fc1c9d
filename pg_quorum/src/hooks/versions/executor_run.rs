//! Tells a forwarded query how many rows its client asks for, and fails a query in which a function has caught a refusal.
//! Before 18, `ExecutorRun` has one more argument.

use std::sync::OnceLock;

use pgrx::pg_sys::{self, QueryDesc, ScanDirection};

use crate::hooks::forward;

static NEXT: OnceLock<pg_sys::ExecutorRun_hook_type> = OnceLock::new();

macro_rules! define_hook {
    ($($last:ident)?) => {
        unsafe extern "C-unwind" {
            /// Without pgrx's guard, which would reduce an ERROR to its main fields.
            fn standard_ExecutorRun(query: *mut QueryDesc, direction: ScanDirection::Type, count: u64 $(, $last: bool)?);
        }

        /// Has no pgrx guard, and holds nothing that needs dropping.
        unsafe extern "C-unwind" fn executor_run(query: *mut QueryDesc, direction: ScanDirection::Type, count: u64 $(, $last: bool)?) {
            forward::note_fetch_count(count);
            let next = NEXT.get().copied().flatten().unwrap_or(standard_ExecutorRun);
            // SAFETY: the arguments that this hook was called with.
            unsafe {
                next(query, direction, count $(, $last)?);
                forward::repeat_refusal();
            }
        }
    };
}

#[cfg(not(feature = "pg18"))]
define_hook!(execute_once);
#[cfg(feature = "pg18")]
define_hook!();

/// Adds the hook to its chain, once. Only a session that forwards needs it.
pub fn register() {
    // SAFETY: a variable of this process, which a library may also set when a session loads it.
    NEXT.get_or_init(|| unsafe { (&raw mut pg_sys::ExecutorRun_hook).replace(Some(executor_run)) });
}
