//! The time at which a transaction has ended, for restores to a point in time.

use types::{Lsn, PgMajor};

use crate::format::kind::transaction as kind;
use crate::{Record, Rmgr};

/// Returns the `TimestampTz` of a record that commits, aborts (`getRecordTimestamp`, 15.18) or prepares a transaction.
/// `None` for any other record, and for one that cannot be decoded.
pub fn transaction_time(start: Lsn, end: Lsn, bytes: &[u8], major: PgMajor) -> Option<i64> {
    if bytes.get(17) != Some(&(Rmgr::Transaction as u8)) {
        return None;
    }
    let record = Record::parse(start, end, bytes, major).ok()?;
    let mut reader = record.main_reader();
    match record.info & kind::OPERATION_MASK {
        kind::COMMIT | kind::COMMIT_PREPARED | kind::ABORT | kind::ABORT_PREPARED => {}
        // See `records::Preparation`.
        kind::PREPARE => reader.skip(16).ok()?,
        _ => return None,
    }
    reader.i64().ok()
}
