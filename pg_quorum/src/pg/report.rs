//! PostgreSQL's error reports.

use pgrx::PgLogLevel;
use pgrx::PgSqlErrorCode;
use pgrx::pg_sys::{self, panic::ErrorReport};

/// Keeps backtraces out of the detail of errors that pass through Rust frames, whatever the environment says: a
/// canceled statement is not a defect. Called in `_PG_init`.
pub fn without_backtraces() {
    // SAFETY: the postmaster has one thread, and nothing has read this variable before.
    unsafe { std::env::set_var("RUST_LIB_BACKTRACE", "0") }
}

/// Makes this process write each panic to the server's log. For processes in which a panic does not become an ERROR, because pgrx's
/// hook keeps quiet about those on the main thread.
pub fn log_panics() {
    // This puts the standard library's hook back.
    drop(std::panic::take_hook());
}

/// Raises an ERROR. `complete` adds detail and hint.
pub fn error(
    code: PgSqlErrorCode,
    message: impl Into<String>,
    complete: impl FnOnce(ErrorReport) -> ErrorReport,
) -> ! {
    raise(PgLogLevel::ERROR, code, message, complete)
}

/// Raises a FATAL: the server does not start, or the process ends.
pub fn fatal(
    code: PgSqlErrorCode,
    message: impl Into<String>,
    complete: impl FnOnce(ErrorReport) -> ErrorReport,
) -> ! {
    raise(PgLogLevel::FATAL, code, message, complete)
}

/// Reports a message at a level from which PostgreSQL returns.
pub fn log(
    level: PgLogLevel,
    code: PgSqlErrorCode,
    message: impl Into<String>,
    complete: impl FnOnce(ErrorReport) -> ErrorReport,
) {
    complete(ErrorReport::new(code, message.into(), "pg_quorum")).report(level);
}

/// Raises an error at a level from which PostgreSQL does not return.
pub fn raise(
    level: PgLogLevel,
    code: PgSqlErrorCode,
    message: impl Into<String>,
    complete: impl FnOnce(ErrorReport) -> ErrorReport,
) -> ! {
    log(level, code, message, complete);
    unreachable!("PostgreSQL does not return from an error report of this level")
}

/// Whether an error would end this process or the whole server: in a critical section, and where an ERROR becomes FATAL
/// (`errstart`, elog.c 15.18).
pub fn must_not_fail() -> bool {
    // SAFETY: plain variables of this process.
    unsafe { pg_sys::CritSectionCount > 0 || pg_sys::ExitOnAnyError || pg_sys::proc_exit_inprogress }
}
