//! The derived state's access to the log: records in order, and later single ones again.

use std::io;

use types::Lsn;

use crate::log::LogHold;
pub use crate::log::{LogPosition, LogRecords, LogView, StoredRecord};

/// The segment's log below its SCL. Records that were cut off are never returned.
pub trait RecordLog: Send + Sync + 'static {
    /// Adds records to `records`, starting with the one that follows `previous_end`: at least one if there is one, and
    /// about `max_bytes` in total.
    ///
    /// # Errors
    /// The log cannot be read there.
    fn read_records(&self, previous_end: Lsn, max_bytes: usize, records: &mut LogRecords) -> io::Result<()>;

    /// Passes the bytes of single records to `take` until it returns false. `positions` come from
    /// [`RecordLog::read_records`]. `buffer` is scratch memory that can be reused from one call to the next.
    ///
    /// # Errors
    /// The log cannot be read, or has been trimmed, at the record after the last one that was passed to `take`.
    fn read_each(
        &self,
        positions: &mut dyn Iterator<Item = LogPosition>,
        buffer: &mut Vec<u8>,
        take: &mut dyn FnMut(&[u8]) -> bool,
    ) -> io::Result<()>;

    /// Keeps the records that end above `from` until the result is dropped. `None` for a log that is never trimmed.
    fn hold(&self, _from: Lsn) -> Option<LogHold> {
        None
    }
}

impl RecordLog for crate::log::HotLog {
    fn hold(&self, from: Lsn) -> Option<LogHold> {
        Some(crate::log::HotLog::hold(self, from))
    }

    fn read_records(&self, previous_end: Lsn, max_bytes: usize, records: &mut LogRecords) -> io::Result<()> {
        crate::log::HotLog::read_records(self, previous_end, max_bytes, records)
    }

    fn read_each(
        &self,
        positions: &mut dyn Iterator<Item = LogPosition>,
        buffer: &mut Vec<u8>,
        take: &mut dyn FnMut(&[u8]) -> bool,
    ) -> io::Result<()> {
        crate::log::HotLog::read_each(self, positions, buffer, take)
    }
}
