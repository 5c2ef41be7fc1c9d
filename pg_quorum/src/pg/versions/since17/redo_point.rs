//! The redo point of a light checkpoint.
//!
//! A standby starts only at a `CHECKPOINT_REDO` record (`PerformWalRecovery`, xlogrecovery.c 17.12). But `XLogInsertRecord`
//! (xlog.c 17.12) makes every such record the server's own redo point. The server would no longer start checkpoints by
//! `max_wal_size`, and a running checkpoint would remove WAL that prepared transactions still need.
//!
//! That function examines and completes the header in the record's first part, but copies all parts to the log. So it gets the
//! header of a `NOOP`, and parts that take the byte with the kind from elsewhere:
//!
//! ```text
//!   examined   length xid previous | NOOP            | resource manager  CRC
//!   copied     length xid previous | CHECKPOINT_REDO | resource manager  CRC | body
//! ```
//!
//! It continues the body's CRC over the header that it examines. A CRC is linear, so a constant in the starting value makes up
//! for the byte that differs. The link worker checks this CRC like that of any other record before it ships it.

use std::mem::offset_of;
use std::ptr::null_mut;

use pgrx::pg_sys::{self, XLogRecData, XLogRecord};
use types::Lsn;
use wal::{Checkpoint, Rmgr};

const KIND_AT: usize = offset_of!(XLogRecord, xl_info);
const HEADER_BYTES: usize = size_of::<XLogRecord>();
/// The polynomial of CRC-32C, with the lowest power in the highest bit.
const POLYNOMIAL: u32 = 0x82F6_3B78;

/// Logs a redo point, and returns a light checkpoint that has only this point and the WAL level.
pub fn begin_checkpoint() -> Checkpoint {
    // SAFETY: a plain setting.
    let wal_level = unsafe { pg_sys::wal_level };
    let [a, b, c, d] = wal_level.to_ne_bytes();
    Checkpoint {
        redo: insert(&[pg_sys::XLR_BLOCK_ID_DATA_SHORT as u8, 4, a, b, c, d]),
        wal_level,
        ..Checkpoint::default()
    }
}

/// Inserts the record, and returns its start.
fn insert(body: &[u8]) -> Lsn {
    let kind = pg_sys::XLOG_CHECKPOINT_REDO as u8;
    // Words, so that the header is aligned and its padding is zero.
    let mut memory = [0_u64; HEADER_BYTES / 8];
    let header = memory.as_mut_ptr().cast::<XLogRecord>();
    let part = |data: *const u8, bytes: usize, next| XLogRecData {
        next,
        data: data as _,
        len: bytes as u32,
    };
    // SAFETY: on the main thread, outside critical sections. All parts live until the record has been inserted.
    unsafe {
        (*header).xl_tot_len = (HEADER_BYTES + body.len()) as u32;
        (*header).xl_info = pg_sys::XLOG_NOOP as u8;
        (*header).xl_rmid = Rmgr::Xlog as u8;
        (*header).xl_crc = continue_crc(u32::MAX, body) ^ correction();
        let mut fourth = part(body.as_ptr(), body.len(), null_mut());
        let mut third = part(
            header.cast::<u8>().add(KIND_AT + 1),
            HEADER_BYTES - KIND_AT - 1,
            &raw mut fourth,
        );
        let mut second = part(&raw const kind, 1, &raw mut third);
        let mut first = part(header.cast(), KIND_AT, &raw mut second);
        let flags = pg_sys::XLOG_MARK_UNIMPORTANT as u8;
        // It inserts nothing if a backup has just turned full-page writes on.
        while pg_sys::XLogInsertRecord(&raw mut first, 0, flags, 0, false) == 0 {}
        Lsn(pg_sys::ProcLastRecPtr)
    }
}

fn continue_crc(state: u32, bytes: &[u8]) -> u32 {
    let step = |state: u32, _| (state >> 1) ^ ((state & 1) * POLYNOMIAL);
    bytes
        .iter()
        .fold(state, |state, byte| (0..8).fold(state ^ u32::from(*byte), step))
}

/// The difference in the CRC's state before the header that cancels the difference between the two kinds.
fn correction() -> u32 {
    let step_back = |state: u32, _| ((state ^ ((state >> 31) * POLYNOMIAL)) << 1) | (state >> 31);
    (0..8 * KIND_AT).fold(pg_sys::XLOG_NOOP ^ pg_sys::XLOG_CHECKPOINT_REDO, step_back)
}
