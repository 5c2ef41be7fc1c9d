//! The WAL buffers in shared memory, and the struct before them (`XLogCtlData`, xlog.c 15.18, 17.12 and 18.6).

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering, fence};

use pgrx::{PgSqlErrorCode, pg_sys};

use crate::pg::report;

/// The offset of `Insert.CurrBytePos`, which follows its spinlock at the start of the struct.
const RESERVED_BYTES_AT: usize = 8;

/// The runtime addresses of the WAL buffers and of the struct before them, "XLOG Ctl".
static START: AtomicUsize = AtomicUsize::new(0);
static END: AtomicUsize = AtomicUsize::new(0);

/// Finds the address range of the WAL buffers. Called in `shmem_startup_hook`.
pub fn find() {
    let mut found = false;
    // SAFETY: XLOGShmemInit has already created the struct with this name and size, so it is only looked up.
    let (start, bytes) = unsafe {
        let bytes = pg_sys::XLOGShmemSize();
        (
            pg_sys::ShmemInitStruct(c"XLOG Ctl".as_ptr(), bytes, &raw mut found),
            bytes,
        )
    };
    if !found {
        report::fatal(
            PgSqlErrorCode::ERRCODE_INTERNAL_ERROR,
            "pg_quorum could not find the WAL buffers in shared memory",
            |report| report,
        );
    }
    START.store(start as usize, Ordering::Relaxed);
    END.store(start as usize + bytes, Ordering::Relaxed);
}

/// Whether an address is in the WAL buffers.
pub fn contain(address: usize) -> bool {
    let start = START.load(Ordering::Relaxed);
    let end = END.load(Ordering::Relaxed);
    (start..end).contains(&address)
}

/// Returns how many bytes have ever been reserved for records. It does not take the spinlock, for which all inserts contend.
pub fn reserved_bytes() -> u64 {
    let start = START.load(Ordering::Relaxed);
    assert_ne!(start, 0, "the WAL buffers were found");
    // The result covers every record whose effects this process has seen.
    fence(Ordering::SeqCst);
    // SAFETY: an aligned word in shared memory, which only grows and is written in one piece.
    unsafe { AtomicU64::from_ptr((start + RESERVED_BYTES_AT) as *mut u64) }.load(Ordering::Acquire)
}
