//! Warns that `synchronous_commit = remote_apply` does not do what its users rely on.

use std::sync::atomic::{AtomicBool, Ordering};

use pgrx::pg_sys::{self, SyncCommitLevel};
use pgrx::{PgLogLevel, PgSqlErrorCode};

use crate::pg::report;
use crate::shared;

/// Warns once in a session that writes with this level, if the writer may have replicas.
pub fn before_commit() {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    // SAFETY: plain variables of this process.
    let is_affected = unsafe {
        pg_sys::synchronous_commit.cast_unsigned() == SyncCommitLevel::SYNCHRONOUS_COMMIT_REMOTE_APPLY
            && pg_sys::GetTopTransactionIdIfAny() != pg_sys::InvalidTransactionId
    };
    if is_affected && shared::state().succession.needs_lease() && !HAS_WARNED.swap(true, Ordering::Relaxed) {
        report::log(
            PgLogLevel::WARNING,
            PgSqlErrorCode::ERRCODE_WARNING,
            "synchronous_commit = remote_apply does not wait for replicas",
            |report| {
                report
                    .set_detail("A commit waits for four of the six storage nodes.")
                    .set_hint("To read it on a replica, call quorum.wait_for_lsn() there.")
            },
        );
    }
}
