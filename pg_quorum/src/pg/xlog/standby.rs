//! The state of a standby's recovery and of its walreceiver. Nothing here takes more than a spinlock.

use pgrx::pg_sys;
use types::Lsn;

/// The state of the process that receives the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Receiver {
    Absent,
    Connecting { pid: i32 },
    Connected { pid: i32 },
}

pub fn receiver() -> Receiver {
    // SAFETY: aligned fields of a struct in shared memory (`WalRcvData`, walreceiver.h 15.18). `WalReceiverMain` sets the
    // flag when it has connected.
    let (pid, is_connected) = unsafe {
        (
            (&raw const (*pg_sys::WalRcv).pid).read_volatile(),
            (&raw const (*pg_sys::WalRcv).ready_to_display).read_volatile(),
        )
    };
    match (pid, is_connected) {
        (0, _) => Receiver::Absent,
        (_, false) => Receiver::Connecting { pid },
        (_, true) => Receiver::Connected { pid },
    }
}

/// Ends the walreceiver. The startup process starts another one.
pub fn end_receiver() {
    if let Receiver::Connecting { pid } | Receiver::Connected { pid } = receiver() {
        // SAFETY: plain numbers. If the process has just ended, the signal goes nowhere.
        unsafe { libc::kill(pid, libc::SIGTERM) };
    }
}

/// Ends the startup process's pause between two attempts to get log.
pub fn wake_startup_process() {
    // SAFETY: sets a latch in shared memory.
    unsafe { pg_sys::WakeupRecovery() }
}

pub fn accepts_queries() -> bool {
    // SAFETY: reads shared memory.
    unsafe { pg_sys::HotStandbyActive() }
}

/// Whether redo is paused, or has been asked to pause.
pub fn is_paused() -> bool {
    // SAFETY: reads shared memory.
    unsafe { pg_sys::GetRecoveryPauseState() != pg_sys::RecoveryPauseState::RECOVERY_NOT_PAUSED }
}

/// Whether the startup process, which calls this, reads what a walreceiver has written.
pub fn is_replaying_stream() -> bool {
    unsafe extern "C" {
        /// Without pgrx's guard, because it is called for each record.
        fn GetXLogReceiptTime(time: *mut pg_sys::TimestampTz, is_streamed: *mut bool);
    }
    let (mut time, mut is_streamed) = (0, false);
    // SAFETY: copies two variables of this process, and raises no error.
    unsafe { GetXLogReceiptTime(&raw mut time, &raw mut is_streamed) }
    is_streamed
}

/// Returns the highest position that any walreceiver has reached since the attach.
pub fn received_end() -> Lsn {
    // SAFETY: reads shared memory under a spinlock.
    Lsn(unsafe { pg_sys::GetWalRcvFlushRecPtr(std::ptr::null_mut(), std::ptr::null_mut()) })
}
