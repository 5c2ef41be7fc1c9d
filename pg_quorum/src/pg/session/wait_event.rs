//! The wait events that `pg_stat_activity` shows for a process (`pgstat_report_wait_start`, `wait_event.h` 15.18).
//!
//! These are the built-in events for waits of the same kind, so monitoring is the same as for a stock server.

use pgrx::pg_sys;

/// The reason why a process waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitEvent {
    /// `IO / DataFileRead`: for a page, which `md.c` would read from a file.
    DataFileRead,
    /// `IPC / SyncRep`: for copies of WAL elsewhere.
    SyncRep,
    /// `Extension / Extension`: for the answer to a forwarded statement, as postgres_fdw waits.
    Extension,
}

/// Shows the process as waiting for as long as this value lives.
#[derive(Debug)]
#[must_use]
pub struct Waiting {
    /// The event to restore. A hook may wait inside one of PostgreSQL's own waits, such as the one for writing WAL.
    previous: u32,
}

impl WaitEvent {
    pub fn begin(self) -> Waiting {
        let event = match self {
            WaitEvent::DataFileRead => pg_sys::WaitEventIO::WAIT_EVENT_DATA_FILE_READ,
            WaitEvent::SyncRep => pg_sys::WaitEventIPC::WAIT_EVENT_SYNC_REP,
            WaitEvent::Extension => pg_sys::PG_WAIT_EXTENSION,
        };
        Waiting {
            previous: replace(event),
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        replace(self.previous);
    }
}

/// Whether this process is inside `mdimmedsync` (`md.c` 15.18), the only function that shows this event.
pub fn is_in_immediate_sync() -> bool {
    shown() == pg_sys::WaitEventIO::WAIT_EVENT_DATA_FILE_IMMEDIATE_SYNC
}

/// Whether this process is about to sync `pg_control` (`update_controlfile`, `controldata_utils.c` 15.18).
pub fn is_in_control_file_sync() -> bool {
    shown() == pg_sys::WaitEventIO::WAIT_EVENT_CONTROL_FILE_SYNC_UPDATE
}

/// Whether this process waits for a heavyweight lock, such as that of a row's last writer.
pub fn is_waiting_for_lock() -> bool {
    /// The class is the highest byte (`PG_WAIT_LOCK`, `wait_event.h` 15.18).
    const LOCK_CLASS: u32 = 0x03;
    shown() >> 24 == LOCK_CLASS
}

/// The event that this process shows.
pub fn shown() -> u32 {
    // SAFETY: as in `replace`.
    unsafe { pg_sys::my_wait_event_info.read_volatile() }
}

fn replace(event: u32) -> u32 {
    // SAFETY: my_wait_event_info points at a word of this process's own, in every process and at any time
    // (wait_event.c): its PGPROC's, which others read, or a local one before there is a PGPROC.
    unsafe {
        let shown = pg_sys::my_wait_event_info;
        let previous = shown.read_volatile();
        shown.write_volatile(event);
        previous
    }
}
