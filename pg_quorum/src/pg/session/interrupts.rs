//! Response to cancel and termination while a hook waits.

use std::sync::atomic::{AtomicU32, Ordering};

use pgrx::pg_sys;

use crate::pg::version;

/// The part of `InterruptHoldoffCount` that does not keep a wait from being left.
static IGNORED_HOLDOFFS: AtomicU32 = AtomicU32::new(0);

/// Exists while a function of the storage manager reads. Where smgr.c holds off interrupts, it only keeps a barrier from closing
/// the files. A read may raise an error in any case, so a cancel or a termination may still end it.
pub struct InRead(());

impl InRead {
    pub fn enter() -> InRead {
        IGNORED_HOLDOFFS.store(version::HOLDOFFS_IN_READS, Ordering::Relaxed);
        InRead(())
    }
}

impl Drop for InRead {
    fn drop(&mut self) {
        IGNORED_HOLDOFFS.store(0, Ordering::Relaxed);
    }
}

/// Whether a cancel or a termination is pending and the caller may act on it: interrupts are not held off, and this is
/// not a critical section. Looks at flags only, so no barrier is processed and nothing is raised.
pub fn may_leave() -> bool {
    // SAFETY: plain flags of this process, which signal handlers set.
    unsafe {
        let is_wanted = (&raw const pg_sys::ProcDiePending).read_volatile() != 0
            || version::has_transaction_timed_out()
            || ((&raw const pg_sys::QueryCancelPending).read_volatile() != 0
                && pg_sys::QueryCancelHoldoffCount == 0);
        is_wanted
            && pg_sys::InterruptHoldoffCount <= IGNORED_HOLDOFFS.load(Ordering::Relaxed)
            && pg_sys::CritSectionCount == 0
    }
}

/// Whether the next `CHECK_FOR_INTERRUPTS` has something to do.
pub fn is_pending() -> bool {
    // SAFETY: a plain flag of this process, which signal handlers set.
    unsafe { (&raw const pg_sys::InterruptPending).read_volatile() != 0 }
}

/// Raises the ERROR or FATAL that the pending interrupt calls for (`ProcessInterrupts`, `postgres.c` 15.18, raises it
/// before it would process a barrier). Returns if the interrupt is no longer pending.
pub fn leave() {
    // SAFETY: on the main thread; an ERROR becomes an unwinding panic at pgrx's boundary.
    unsafe {
        if may_leave() {
            // A FATAL runs no destructor, and the process's exit holds off interrupts for a reason of its own.
            let ignored = IGNORED_HOLDOFFS.swap(0, Ordering::Relaxed);
            let held_off = (&raw mut pg_sys::InterruptHoldoffCount).replace(0);
            pg_sys::ProcessInterrupts();
            pg_sys::InterruptHoldoffCount = held_off;
            IGNORED_HOLDOFFS.store(ignored, Ordering::Relaxed);
        }
    }
}

/// Processes all interrupts, including barriers, like PostgreSQL's `CHECK_FOR_INTERRUPTS`. Call this only where any
/// statement could be interrupted, not below the buffer manager.
pub fn process() {
    // SAFETY: on the main thread; an ERROR becomes an unwinding panic at pgrx's boundary.
    unsafe { pg_sys::ProcessInterrupts() }
}
