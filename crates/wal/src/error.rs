//! Errors in WAL and in its replay. Every error names the record.

use types::{Lsn, PageKey};

use crate::Rmgr;
use crate::redo::RedoFault;

/// WAL that PostgreSQL cannot have written, or that this crate does not support.
///
/// None of these errors goes away by retrying with the same bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    /// Bytes of a record that contradict the format.
    #[error("WAL record at {lsn}, byte {offset}: {problem}")]
    BadRecord {
        lsn: Lsn,
        offset: usize,
        problem: &'static str,
    },
    /// A record that ends before a field that it must have.
    #[error("WAL record at {lsn}, byte {offset}: {wanted} more bytes expected, but only {available} found")]
    ShortRecord {
        lsn: Lsn,
        offset: usize,
        wanted: usize,
        available: usize,
    },
    /// The checksum in the header does not match the record.
    #[error("WAL record at {lsn}: checksum is {found:08X}, expected {expected:08X}")]
    BadChecksum { lsn: Lsn, found: u32, expected: u32 },
    /// The back link does not point to the previous record.
    #[error("WAL record at {lsn}: its back link is {found}, but the previous record starts at {expected}")]
    BadBackLink { lsn: Lsn, found: Lsn, expected: Lsn },
    /// A WAL page header that contradicts the position or the cluster.
    #[error("WAL page at {page}: {problem}")]
    BadPage { page: Lsn, problem: &'static str },
    /// No record can start or end at this position.
    #[error("{lsn} is not a position where a WAL record can {what}")]
    BadPosition { lsn: Lsn, what: &'static str },
    /// A resource manager that is not one of PostgreSQL's own.
    #[error("WAL record at {lsn}: resource manager {id} is not one of PostgreSQL's own")]
    UnknownResourceManager { lsn: Lsn, id: u8 },
    /// A kind of record that the resource manager does not have in the cluster's major version.
    #[error("WAL record at {lsn}: {rmgr} has no records of kind {info:02X}")]
    UnknownRecord { lsn: Lsn, rmgr: Rmgr, info: u8 },
}

/// A page on which a record cannot be replayed. Every error names the record and the page.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RedoError {
    /// The record contradicts the format of its kind.
    #[error("{key}: {error}")]
    Malformed { key: PageKey, error: WalError },
    /// The caller asked for a page that the record does not change.
    #[error("WAL record at {lsn} does not change {key}")]
    NotAffected { lsn: Lsn, key: PageKey },
    /// The page of a relation and the record do not fit together.
    #[error("{key}: WAL record at {lsn} cannot be replayed: {fault}")]
    DoesNotFit {
        lsn: Lsn,
        key: PageKey,
        fault: RedoFault,
    },
}
