//! Finds a place in the middle of the log from which records can be read.

use types::{ClusterFacts, Lsn};

use crate::WalLayout;
use crate::format::WAL_PAGE_BYTES;
use crate::page_header::{PageStart, parse};

/// Returns the first boundary between records in `wal`, which begins with the page at `start`, for [`crate::WalSplitter::new`].
/// `None` if no record begins there. Compare `XLogFindNextRecord` (15.20).
pub fn first_record_boundary(facts: &ClusterFacts, start: Lsn, wal: &[u8]) -> Option<Lsn> {
    wal.chunks(WAL_PAGE_BYTES as usize)
        .zip(0..)
        .find_map(|(bytes, number)| {
            let page = start + number * WAL_PAGE_BYTES;
            let header = WalLayout::new(facts).page_header_bytes(page);
            let (boundary, record) = match parse(facts, page, bytes.get(..header as usize)?).ok()? {
                PageStart::Record | PageStart::Overwrite => (0, header),
                PageStart::Continuation { remaining_bytes } => {
                    let end = header + u64::from(remaining_bytes).next_multiple_of(8);
                    (end, end)
                }
            };
            // Zeros follow a segment switch.
            (*bytes.get(record as usize..)?.first_chunk()? != [0; 4]).then_some(page + boundary)
        })
}
