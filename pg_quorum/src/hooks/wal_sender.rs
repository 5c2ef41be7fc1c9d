//! Keeps a physical walsender from sending WAL that is not durable.
//!
//! A walsender puts everything that has been flushed locally into one message. It may take the bytes from the WAL buffers, without
//! a system call (`XLogSendPhysical`, walsender.c 17.12). So the message itself is held back. It leaves in parts, each as soon as it
//! is durable, because commits in the first part would otherwise reach the replicas a whole round of the quorum late.
//!
//! ```text
//!   start                VDL                       flushed
//!     |-- sent now ------|-- sent as the VDL advances --|
//! ```

use std::cell::Cell;
use std::ffi::{c_char, c_int};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use pgrx::pg_sys::WalSndState;
use pgrx::{PgSqlErrorCode, pg_guard, pg_sys};
use types::Lsn;

use super::files::wait_until_durable;
use super::stream_origin;
use crate::local::md_files::guarded;
use crate::os::elf::exported;
use crate::pg::report;
use crate::shared;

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

/// How long to wait for more durable WAL after a message.
const LINGER: Duration = Duration::from_millis(3);
/// A standby is behind if it has not replayed what was sent this long ago.
const BEHIND_AFTER: Duration = Duration::from_millis(100);
/// How long WAL gathers for such a standby after a message that was not full.
const GATHERING: Duration = Duration::from_millis(40);
/// Half of `MAX_SEND_SIZE` (walsender.c 15.18).
const FULL_BYTES: usize = 64 << 10;

/// The connection's own functions.
static ORIGINALS: OnceLock<Methods> = OnceLock::new();

fn originals() -> &'static Methods {
    ORIGINALS.get().expect("the table was replaced")
}

/// Replaces the table of this process's connection, if it is a walsender. Called after the authentication.
pub fn register() {
    // SAFETY: a plain flag of this process.
    if !unsafe { pg_sys::am_walsender } {
        return;
    }
    stream_origin::define_setting();
    let address = exported(c"PqCommMethods").expect("libpq.h declares it for extensions");
    let current = address as *mut *const Methods;
    // SAFETY: a plain variable of this process, which always points to a table. The new table is never freed.
    unsafe {
        let originals = *ORIGINALS.get_or_init(|| **current);
        *current = Box::leak(Box::new(Methods {
            putmessage_noblock: put_message,
            ..originals
        }));
    }
}

/// Whether this process streams WAL as it is, and its messages are held back here.
pub fn streams_physically() -> bool {
    // SAFETY: plain variables of this process, and its own entries in shared memory. Only a logical slot has a database.
    unsafe {
        let (sender, slot) = (pg_sys::MyWalSnd, pg_sys::MyReplicationSlot);
        ORIGINALS.get().is_some()
            && !shared::state().is_replica()
            && !sender.is_null()
            && ![WalSndState::WALSNDSTATE_STARTUP, WalSndState::WALSNDSTATE_BACKUP].contains(&(*sender).state)
            && (slot.is_null() || (*slot).data.database == pg_sys::InvalidOid)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn put_message(kind: c_char, message: *const u8, bytes: usize) {
    stream_origin::check_answer();
    if kind == COPY_DATA
        && streams_physically()
        // SAFETY: the caller's message has this many bytes.
        && let message = unsafe { std::slice::from_raw_parts(message, bytes) }
        && let Some(([WAL_DATA, fields @ ..], wal)) = message.split_first_chunk::<HEADER_BYTES>()
        && let ([start, _server_end, _time], _) = fields.as_chunks()
    {
        let start = Lsn(u64::from_be_bytes(*start));
        put_when_durable(start, wal);
        if wal.len() < FULL_BYTES {
            wait_for_more(start + wal.len() as u64);
        }
        return;
    }
    let put = originals().putmessage_noblock;
    // SAFETY: the caller's arguments.
    unsafe { guarded(|| put(kind, message, bytes)) }
}

/// Sends WAL in parts as they become durable. Raises an error if the rest never will.
fn put_when_durable(mut start: Lsn, mut wal: &[u8]) {
    while !wal.is_empty() {
        let Some(vdl) = wait_until_durable(start + 1) else {
            report::error(
                PgSqlErrorCode::ERRCODE_IO_ERROR,
                format!("could not send the WAL from {start}: it has not reached a write quorum"),
                |report| report,
            );
        };
        let (durable, rest) = wal.split_at(wal.len().min(vdl.bytes_since(start) as usize));
        put_wal(start, vdl, durable);
        (start, wal) = (vdl, rest);
        let flush = originals().flush_if_writable;
        // SAFETY: on the main thread of a walsender. If the connection is broken, its own next flush fails as well.
        unsafe { guarded(|| flush()) };
    }
}

/// Waits for the WAL after `sent`. The walsender's own wait would end at each local flush and each reply of the standby, although
/// there is nothing to send before the VDL advances.
fn wait_for_more(sent: Lsn) {
    if is_standby_behind(sent) {
        std::thread::sleep(GATHERING);
    } else {
        shared::state().wait_for_vdl(sent + 1, Some(LINGER), &|| false);
    }
}

/// Whether the standby has no use for WAL at once, because it is paused or slow. False for a receiver that replays nothing.
fn is_standby_behind(sent: Lsn) -> bool {
    thread_local! {
        /// A position that the standby has yet to replay, and when it was sent.
        static AWAITED: Cell<Option<(Lsn, Instant)>> = const { Cell::new(None) };
    }
    // SAFETY: this walsender's own entry in shared memory, which no other process writes.
    let replayed = Lsn(unsafe { (*pg_sys::MyWalSnd).apply });
    let awaited = AWAITED
        .get()
        .filter(|(lsn, _)| replayed.is_valid() && replayed < *lsn);
    AWAITED.set(awaited.or(Some((sent, Instant::now()))));
    awaited.is_some_and(|(_, since)| since.elapsed() >= BEHIND_AFTER)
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
