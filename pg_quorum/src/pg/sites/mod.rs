//! What sites need from PostgreSQL: rows in a form that all sites share, the kinds of statements, and the state of a process.

pub mod backend;
pub mod checksum;
pub mod objects;
pub mod statements;
pub mod tables;
mod values;

use pgrx::PgSqlErrorCode;

use super::report;

/// Raises the error for something that could make sites differ.
pub fn refuse(what: &str) -> ! {
    report::error(
        PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        format!("a database with sites does not support {what}"),
        |report| report,
    )
}

/// Raises the error for an entry of the journal that does not fit this site.
pub fn mismatch(problem: impl std::fmt::Display) -> ! {
    report::error(
        PgSqlErrorCode::ERRCODE_DATA_CORRUPTED,
        format!("could not apply an entry of the journal: {problem}"),
        |report| report,
    )
}
