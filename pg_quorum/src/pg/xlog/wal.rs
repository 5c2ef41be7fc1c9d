//! Positions in the WAL, and flushing it.

use pgrx::pg_sys;
use types::Lsn;

use super::wal_buffers;
use crate::pg::{config, server};

/// The index of `WALWriteLock` in the main array (`lwlocknames.txt` 15.18, `lwlocklist.h` 17.12 and 18.6).
const WAL_WRITE_LOCK: usize = 8;

/// The end of the last record that has been or is being inserted. Takes no lock, because every written page needs it.
pub fn inserted_end() -> Lsn {
    config::wal_layout().end_of_usable_bytes(wal_buffers::reserved_bytes())
}

/// Ends the current WAL segment, as `pg_switch_wal` does.
pub fn switch_segment() {
    // SAFETY: in a process that may write WAL.
    unsafe { pg_sys::RequestXLogSwitch(true) };
}

/// Checks [`inserted_end`] against the server's own function. No header describes the struct that it reads.
///
/// # Panics
/// If they disagree.
pub fn check_inserted_end() {
    let before = inserted_end();
    // SAFETY: reads shared memory under a spinlock; raises nothing.
    let position = Lsn(unsafe { pg_sys::GetXLogInsertRecPtr() });
    assert!(
        (before..=inserted_end()).contains(&config::wal_layout().end_of_records_below(position)),
        "this release of PostgreSQL keeps the WAL's insert position in an unknown place"
    );
}

/// Bytes of WAL that this process has written since it started.
pub fn bytes_of_this_process() -> u64 {
    // SAFETY: a plain counter of this process.
    unsafe { (&raw const pg_sys::pgWalUsage.wal_bytes).read_volatile() }
}

/// Whether this process holds the lock for writing WAL.
pub fn holds_write_lock() -> bool {
    // SAFETY: the function only compares the address with those in a list of this process. A lock is the start of its element.
    unsafe { pg_sys::LWLockHeldByMe(pg_sys::MainLWLockArray.wrapping_add(WAL_WRITE_LOCK).cast()) }
}

/// The end of this process's last commit record.
pub fn last_commit_end() -> Lsn {
    // SAFETY: a plain variable of this process.
    Lsn(unsafe { pg_sys::XactLastCommitEnd })
}

/// Flushes all WAL that has been inserted so far. Does nothing during recovery.
pub fn flush_inserted() {
    // SAFETY: on the main thread, outside critical sections; every process may flush.
    unsafe {
        if !pg_sys::RecoveryInProgress() {
            pg_sys::XLogFlush(inserted_end().0);
        }
    }
}

/// Makes sure that WAL up to `lsn`, which must have been inserted, has been written.
pub fn ensure_written(lsn: Lsn) {
    if server::written_lsn() < lsn {
        // SAFETY: as above; a reader may flush, as one that evicts a dirty page does.
        unsafe { pg_sys::XLogFlush(lsn.0) }
    }
}
