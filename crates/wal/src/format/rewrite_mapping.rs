//! The record that tells logical decoding where the rewrite of a catalog has moved tuples (`xl_heap_rewrite_mapping`,
//! heapam_xlog.h, 15.18).
//!
//! ```text
//!  0 mapped_xid   4 mapped_db   8 mapped_rel   16 offset   24 num_mappings   32 start_lsn   40 mappings
//! ```

use types::Lsn;

use super::kind;
use crate::{Record, Rmgr, WalError};

const HEADER_BYTES: usize = 40;
/// The size of `LogicalRewriteMappingData`.
const MAPPING_BYTES: u64 = 36;

/// A part of a file in `pg_logical/mappings`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RewriteMapping<'a> {
    /// The position at which the rewrite began. All its records are at or above it.
    pub rewrite_start: Lsn,
    pub file_name: String,
    pub offset: u64,
    pub content: &'a [u8],
}

impl<'a> RewriteMapping<'a> {
    /// Returns what `heap_xlog_logical_rewrite` (rewriteheap.c, 15.18) writes, or `None` for other kinds of records.
    ///
    /// # Errors
    /// The record's length does not match its content.
    pub fn of(record: &Record<'a>) -> Result<Option<RewriteMapping<'a>>, WalError> {
        if record.rmgr != Rmgr::Heap2 || record.kind() != kind::heap2::REWRITE {
            return Ok(None);
        }
        let wrong_length = || WalError::BadRecord {
            lsn: record.start,
            offset: 0,
            problem: "its length does not match the number of mappings",
        };
        let (header, content) = record
            .main
            .split_first_chunk::<HEADER_BYTES>()
            .ok_or_else(wrong_length)?;
        let word = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| header[at + byte]));
        let long = |at: usize| u64::from_le_bytes(std::array::from_fn(|byte| header[at + byte]));
        if u64::from(word(24)) * MAPPING_BYTES != content.len() as u64 {
            return Err(wrong_length());
        }
        let (mapped_xid, database, relation) = (word(0), word(4), word(8));
        let (low, high, xid) = (word(32), word(36), record.xid);
        Ok(Some(RewriteMapping {
            rewrite_start: Lsn(long(32)),
            file_name: format!("map-{database:x}-{relation:x}-{high:X}_{low:X}-{mapped_xid:x}-{xid:x}"),
            offset: long(16),
            content,
        }))
    }
}
