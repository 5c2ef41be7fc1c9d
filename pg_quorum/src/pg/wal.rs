//! Flushing WAL, and waiting until it is durable.

use std::time::{Duration, Instant};

use pgrx::pg_sys;
use types::Lsn;

use super::{config, interrupts, server, wal_buffers};
use crate::shared::{self, LogWait};

/// How often a wait processes all interrupts of its session.
const INTERRUPT_PERIOD: Duration = Duration::from_millis(500);

/// The index of `WALWriteLock` in the main array (`lwlocknames.txt` 15.18, `lwlocklist.h` 17.12 and 18.6).
const WAL_WRITE_LOCK: usize = 8;

/// The end of the last record that has been or is being inserted. Takes no lock, because every written page needs it.
pub fn inserted_end() -> Lsn {
    config::wal_layout().end_of_usable_bytes(wal_buffers::reserved_bytes())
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

/// Waits until everything below `end` is durable. The session can be canceled during the wait. Returns false if the
/// deadline passes first.
pub fn wait_until_durable(end: Lsn, deadline: Option<Instant>) -> bool {
    loop {
        let left = deadline.map_or(INTERRUPT_PERIOD, |deadline| {
            deadline
                .saturating_duration_since(Instant::now())
                .min(INTERRUPT_PERIOD)
        });
        match shared::state().wait_for_vdl(end, Some(left), &interrupts::may_leave) {
            LogWait::Reached => return true,
            LogWait::TimedOut if deadline.is_some_and(|deadline| deadline <= Instant::now()) => return false,
            LogWait::TimedOut | LogWait::Interrupted => {
                interrupts::process();
                // An LSN inside a record becomes durable only with the rest of the record.
                flush_inserted();
            }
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
