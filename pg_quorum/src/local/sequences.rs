//! Sequences that are ahead of the log, and how they are logged at a clean stop.
//!
//! `nextval` logs a sequence 32 values ahead (`nextval_internal`, sequence.c, 15.18), and then hands out values from
//! that range by changing only the page. After a crash the logged value counts, as with a stock server. At a clean stop
//! the page's own value is logged, as `do_setval` does it, so that the next start continues without a gap, wherever it
//! is.

use std::collections::BTreeSet;

use pgrx::pg_sys::{self, ForkNumber};
use types::{BLOCK_SIZE, ForkNumber as Fork, Lsn, RelFileNode};

use super::presence_file::table;
use crate::cache::{SEQUENCE_MAGIC, SEQUENCE_SPECIAL_BYTES};
use crate::pg::storage::buffers::{dirty_pages, without_transaction};
use crate::pg::version::{self, file_node};

/// `XLOG_SEQ_LOG`.
const XLOG_SEQ_LOG: u8 = 0;

const _: () = assert!(size_of::<version::FileNode>() == 12);

/// The offsets of a sequence's only tuple, and of its parts, on the page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct SequencePage {
    tuple_at: usize,
    tuple_bytes: usize,
    /// `FormData_pg_sequence_data.log_cnt`: how many values of the logged range are left.
    log_count_at: usize,
}

/// Parses a page that may hold anything. Returns `None` if it does not belong to a sequence.
fn parse(page: &[u8; BLOCK_SIZE]) -> Option<SequencePage> {
    let u16_at = |at: usize| {
        Some(usize::from(u16::from_le_bytes(
            page.get(at..at + 2)?.try_into().ok()?,
        )))
    };
    let u32_at = |at: usize| Some(u32::from_le_bytes(page.get(at..at + 4)?.try_into().ok()?));
    let (lower, special) = (u16_at(12)?, u16_at(16)?);
    if special != BLOCK_SIZE - SEQUENCE_SPECIAL_BYTES || u32_at(special)? != SEQUENCE_MAGIC || lower != 24 + 4
    {
        return None;
    }
    let line_pointer = u32_at(24)?;
    let tuple_at = (line_pointer & 0x7FFF) as usize;
    let tuple_bytes = (line_pointer >> 17) as usize;
    // last_value int8, log_cnt int8, is_called bool
    let data_at = tuple_at + usize::from(*page.get(tuple_at + 22)?);
    let is_inside = data_at + 8 + 8 < tuple_at + tuple_bytes && tuple_at + tuple_bytes <= special;
    is_inside.then_some(SequencePage {
        tuple_at,
        tuple_bytes,
        log_count_at: data_at + 8,
    })
}

/// Whether `page` belongs to a sequence and differs from its last log record.
pub fn is_ahead_of_log(page: &[u8; BLOCK_SIZE]) -> bool {
    parse(page).is_some_and(|sequence| page[sequence.log_count_at..][..8] != [0; 8])
}

/// Relations that may be sequences ahead of the log: those that the local page cache knows, and those whose first block
/// is dirty in shared buffers. Call this when no other process changes pages any longer.
pub fn candidates() -> BTreeSet<RelFileNode> {
    // Read the buffers first: a page that is written in the meantime is in the table before its buffer is clean.
    let dirty = dirty_pages().filter(|(fork, block)| fork.fork == Fork::Main && *block == 0);
    let mut found: BTreeSet<RelFileNode> = dirty.map(|(fork, _)| fork.rel).collect();
    let written = table().ahead_of_log().filter(|fork| fork.fork == Fork::Main);
    found.extend(written.map(|fork| fork.rel));
    found
}

/// Logs the sequence `rel` as it is on its page. Does nothing if `rel` is not a sequence, or is not ahead of the log.
/// Returns whether it wrote a record.
///
/// # Errors
/// PostgreSQL's message, if the page cannot be read.
pub fn log_as_it_is(rel: RelFileNode) -> Result<bool, String> {
    // SAFETY: on the main thread of a process with a PGPROC.
    without_transaction(|| unsafe { log_page(rel) })
}

/// # Safety
/// Must be called in [`without_transaction`], which catches errors.
unsafe fn log_page(rel: RelFileNode) -> bool {
    let rnode = file_node(rel);
    // SAFETY: smgr and buffer manager calls in their usual order; the lock and the pin are released below. Nothing
    // between the two changes of the critical-section count raises an error, because the record's memory was reserved
    // when the process started.
    unsafe {
        let reln = pg_sys::smgropen(rnode, version::NO_PROCESS);
        let exists = pg_sys::smgrexists(reln, ForkNumber::MAIN_FORKNUM)
            && pg_sys::smgrnblocks(reln, ForkNumber::MAIN_FORKNUM) == 1;
        if !exists || pg_sys::smgrexists(reln, ForkNumber::INIT_FORKNUM) {
            return false;
        }
        let mode = pg_sys::ReadBufferMode::RBM_NORMAL;
        let strategy = std::ptr::null_mut();
        let buffer =
            pg_sys::ReadBufferWithoutRelcache(rnode, ForkNumber::MAIN_FORKNUM, 0, mode, strategy, true);
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_EXCLUSIVE as i32);
        let page = &mut *pg_sys::BufferGetPage(buffer).cast::<[u8; BLOCK_SIZE]>();
        let sequence = parse(page).filter(|_| is_ahead_of_log(page));
        if let Some(sequence) = sequence {
            pg_sys::CritSectionCount += 1;
            pg_sys::MarkBufferDirty(buffer);
            page[sequence.log_count_at..][..8].fill(0);
            pg_sys::XLogBeginInsert();
            pg_sys::XLogRegisterBuffer(0, buffer, pg_sys::REGBUF_WILL_INIT as u8);
            let mut header = rnode;
            pg_sys::XLogRegisterData((&raw mut header).cast(), size_of_val(&header) as _);
            let tuple = page[sequence.tuple_at..].as_mut_ptr().cast();
            pg_sys::XLogRegisterData(tuple, sequence.tuple_bytes as _);
            let end = pg_sys::XLogInsert(pg_sys::RmgrIds::RM_SEQ_ID as u8, XLOG_SEQ_LOG);
            set_lsn(page, Lsn(end));
            pg_sys::CritSectionCount -= 1;
        }
        pg_sys::UnlockReleaseBuffer(buffer);
        sequence.is_some()
    }
}

/// `PageSetLSN`: the high half first.
fn set_lsn(page: &mut [u8; BLOCK_SIZE], lsn: Lsn) {
    page[..4].copy_from_slice(&((lsn.0 >> 32) as u32).to_le_bytes());
    page[4..8].copy_from_slice(&(lsn.0 as u32).to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page as `fill_seq_with_data` makes it.
    fn sequence_page(log_count: u64) -> [u8; BLOCK_SIZE] {
        let mut page = [0; BLOCK_SIZE];
        let (tuple_at, tuple_bytes) = (BLOCK_SIZE - SEQUENCE_SPECIAL_BYTES - 48, 41u32);
        page[12..14].copy_from_slice(&28u16.to_le_bytes());
        page[14..16].copy_from_slice(&(tuple_at as u16).to_le_bytes());
        page[16..18].copy_from_slice(&((BLOCK_SIZE - SEQUENCE_SPECIAL_BYTES) as u16).to_le_bytes());
        page[24..28].copy_from_slice(&(tuple_at as u32 | 1 << 15 | tuple_bytes << 17).to_le_bytes());
        page[tuple_at + 22] = 24;
        page[tuple_at + 24..][..8].copy_from_slice(&7u64.to_le_bytes());
        page[tuple_at + 32..][..8].copy_from_slice(&log_count.to_le_bytes());
        page[BLOCK_SIZE - SEQUENCE_SPECIAL_BYTES..][..4].copy_from_slice(&SEQUENCE_MAGIC.to_le_bytes());
        page
    }

    #[test]
    fn a_sequence_is_ahead_while_logged_values_are_left() {
        assert!(is_ahead_of_log(&sequence_page(5)));
        assert!(!is_ahead_of_log(&sequence_page(0)));
    }

    #[test]
    fn other_and_damaged_pages_are_no_sequences() {
        assert!(!is_ahead_of_log(&[0; BLOCK_SIZE]));
        assert!(!is_ahead_of_log(&[0xFF; BLOCK_SIZE]));
        for at in [12, 16, 24, 27, BLOCK_SIZE - SEQUENCE_SPECIAL_BYTES] {
            let mut page = sequence_page(5);
            page[at] ^= 0x41;
            assert!(!is_ahead_of_log(&page), "byte {at}");
        }
    }
}
