//! Lets a physical walsender send the durable part of a message while it waits for the rest.
//!
//! A walsender puts everything that has been flushed locally into one message (`XLogSendPhysical`, walsender.c 15.18), and
//! its read waits until all of that is durable ([`super::files`]). Commits in the first part have been acknowledged by
//! then, and would reach the replicas a whole round of the quorum late.
//!
//! ```text
//!   start                VDL                       flushed
//!     |-- sent ahead ----|-- the walsender's own message, shortened --|
//! ```

use std::cell::Cell;
use std::ffi::{c_char, c_int};
use std::ops::Range;
use std::sync::OnceLock;

use pgrx::{pg_guard, pg_sys};
use types::Lsn;

use crate::pg::elf::exported;
use crate::pg::md_files::guarded;

/// `PQcommMethods` (libpq.h 15.18).
#[derive(Clone, Copy)]
#[repr(C)]
struct Methods {
    comm_reset: usize,
    flush: usize,
    flush_if_writable: unsafe extern "C-unwind" fn() -> c_int,
    is_send_pending: usize,
    putmessage: usize,
    putmessage_noblock: unsafe extern "C-unwind" fn(c_char, *const u8, usize),
}

const COPY_DATA: c_char = b'd' as c_char;
/// The header of `XLogData`: this tag | start BE u64 | end of the server's WAL BE u64 | time BE i64.
const WAL_DATA: u8 = b'w';
const HEADER_BYTES: usize = 25;

thread_local! {
    /// The part of the walsender's next message that has been sent already.
    static SENT_AHEAD: Cell<Option<Range<Lsn>>> = const { Cell::new(None) };
}

/// The message that a physical walsender is reading WAL for.
pub struct WalMessage {
    sent: Range<Lsn>,
}

impl WalMessage {
    /// Returns the message that begins at `start`, or `None` if this process reads there for another purpose.
    pub fn beginning_at(start: Lsn) -> Option<WalMessage> {
        // SAFETY: plain variables of this process, and its own slot in shared memory, whose position only it changes.
        let begins = unsafe {
            !pg_sys::am_db_walsender && !pg_sys::MyWalSnd.is_null() && (*pg_sys::MyWalSnd).sentPtr == start.0
        };
        if !begins {
            return None;
        }
        // An error may have ended the previous message.
        SENT_AHEAD.set(None);
        Some(WalMessage { sent: start..start })
    }

    /// Returns the first position that has not been sent.
    pub fn unsent(&self) -> Lsn {
        self.sent.end
    }

    /// Sends the next bytes. They must be durable, end with a record, and not be the message's last ones.
    pub fn send_ahead(&mut self, wal: &[u8]) {
        let end = self.unsent() + wal.len() as u64;
        put_wal(self.unsent(), end, wal);
        self.sent.end = end;
        SENT_AHEAD.set(Some(self.sent.clone()));
        let flush = originals().flush_if_writable;
        // SAFETY: on the main thread of a walsender. If the connection is broken, its own next flush fails as well.
        unsafe { guarded(|| flush()) };
    }
}

/// Returns the connection's own functions. The first call replaces their table, in this process only.
fn originals() -> &'static Methods {
    static ORIGINALS: OnceLock<Methods> = OnceLock::new();
    ORIGINALS.get_or_init(|| {
        let address = exported(c"PqCommMethods").expect("libpq.h declares it for extensions");
        let current = address as *mut *const Methods;
        // SAFETY: a plain variable of this process, which always points to a table. The new table is never freed.
        unsafe {
            let originals = **current;
            *current = Box::leak(Box::new(Methods {
                putmessage_noblock: put_rest,
                ..originals
            }));
            originals
        }
    })
}

/// Queues a message, without the WAL that was sent ahead of it.
#[pg_guard]
unsafe extern "C-unwind" fn put_rest(kind: c_char, message: *const u8, bytes: usize) {
    if let Some(sent) = SENT_AHEAD.take()
        && kind == COPY_DATA
        // SAFETY: the caller's message has this many bytes.
        && let message = unsafe { std::slice::from_raw_parts(message, bytes) }
        && let Some(([WAL_DATA, fields @ ..], wal)) = message.split_first_chunk::<HEADER_BYTES>()
        && let ([start, server_end, _time], _) = fields.as_chunks()
        && Lsn(u64::from_be_bytes(*start)) == sent.start
    {
        let rest = &wal[sent.end.bytes_since(sent.start) as usize..];
        return put_wal(sent.end, Lsn(u64::from_be_bytes(*server_end)), rest);
    }
    let put = originals().putmessage_noblock;
    // SAFETY: the caller's arguments.
    unsafe { guarded(|| put(kind, message, bytes)) }
}

fn put_wal(start: Lsn, server_end: Lsn, wal: &[u8]) {
    // SAFETY: no preconditions.
    let now = unsafe { pg_sys::GetCurrentTimestamp() }.to_be_bytes();
    let message = [
        &[WAL_DATA][..],
        &start.0.to_be_bytes(),
        &server_end.0.to_be_bytes(),
        &now,
        wal,
    ]
    .concat();
    let put = originals().putmessage_noblock;
    // SAFETY: on the main thread of a walsender, between two of its messages. The function copies the bytes.
    unsafe { guarded(|| put(COPY_DATA, message.as_ptr(), message.len())) }
}
