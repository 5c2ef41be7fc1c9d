//! Ends every process of the server when its postmaster ends.
//!
//! Stock PostgreSQL's processes notice the postmaster's end when they wait on a latch. Here, some are killed while they
//! wait for storage or wake others, and leave locks that are never released. Another process that waits for such a
//! lock, on a semaphore, would wait forever, and no new server starts while that process is attached to the shared
//! memory. So the kernel ends all of them:
//!
//! * with SIGQUIT where PostgreSQL requests a signal of its own (`PostmasterDeathSignalInit`, pmsignal.c 15.18), early
//!   in each process. The system logger ignores SIGQUIT (`SysLoggerMain`, syslogger.c) and stays until the messages of
//!   all processes are in the log (`hooks::death_signal`);
//! * with SIGKILL if the process has ever waited for storage, or is the link worker. A handler of SIGQUIT (`quickdie`,
//!   postgres.c) may hang, and stock servers have the postmaster for that case.

use std::sync::atomic::{AtomicBool, Ordering};

use pgrx::pg_sys;

/// Makes the kernel kill this process, without running a handler, when the postmaster ends. Further calls are cheap.
pub fn die_with_postmaster() {
    static DONE: AtomicBool = AtomicBool::new(false);
    // SAFETY: a plain variable of this process.
    if !unsafe { pg_sys::IsUnderPostmaster } || DONE.swap(true, Ordering::Relaxed) {
        return;
    }
    // SAFETY: system calls with plain numbers; PostmasterPid does not change.
    unsafe {
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
        if libc::getppid() != pg_sys::PostmasterPid {
            libc::_exit(2); // it ended before that
        }
    }
}
