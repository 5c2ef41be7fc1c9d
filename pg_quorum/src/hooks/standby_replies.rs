//! Leaves out one of the three replies that a walreceiver sends for each message.
//!
//! It reports WAL when it has written, flushed and replayed it (`WalReceiverMain`, walreceiver.c 15.18). A replica's flush takes no
//! time, so the first reply is outdated before it arrives.

use std::ffi::{c_char, c_int};
use std::sync::OnceLock;

use pgrx::pg_sys;

use crate::os::patch::Patch;

type SendMessage = unsafe extern "C-unwind" fn(*mut pg_sys::WalReceiverConn, *const c_char, c_int);

static ORIGINAL: OnceLock<SendMessage> = OnceLock::new();

/// Returns the patch for `walrcv_send`. Called in `_PG_init`, after [`super::upstream::find`] has loaded the table.
pub fn find() -> Option<Patch> {
    // SAFETY: a plain variable, which is null or points to a table that stays.
    let table = unsafe { pg_sys::WalReceiverFunctions.as_ref()? };
    let original = table.walrcv_send?;
    Some(Patch {
        slot: &raw const table.walrcv_send as usize,
        expected: *ORIGINAL.get_or_init(|| original) as usize,
        replacement: send as SendMessage as usize,
    })
}

/// Has no pgrx guard, and holds nothing that needs dropping: an ERROR passes through this frame unchanged.
unsafe extern "C-unwind" fn send(
    connection: *mut pg_sys::WalReceiverConn,
    message: *const c_char,
    bytes: c_int,
) {
    // SAFETY: the caller's arguments, and plain variables of this process.
    unsafe {
        let replies_after_flush = pg_sys::MyBackendType == pg_sys::BackendType::B_WAL_RECEIVER
            && pg_sys::wal_receiver_status_interval > 0;
        if !(replies_after_flush
            && precedes_flush(std::slice::from_raw_parts(message.cast(), bytes as usize)))
        {
            ORIGINAL.get().expect("the function was found")(connection, message, bytes);
        }
    }
}

/// A status update is `r` | written BE u64 | flushed BE u64 | replayed BE u64 | time BE i64 | 1 if it asks for an answer.
fn precedes_flush(message: &[u8]) -> bool {
    let [b'r', fields @ .., 0] = message else {
        return false;
    };
    matches!(fields.as_chunks::<8>(), ([written, flushed, _, _], []) if written > flushed)
}
