//! Ends every process of the server when its postmaster ends.
//!
//! Stock PostgreSQL's processes notice the postmaster's end when they wait on a latch. Here, some are killed while they
//! wait for storage or wake others, and leave locks that are never released. Another process that waits for such a
//! lock, on a semaphore, would wait forever, and no new server starts while that process is attached to the shared
//! memory. So the kernel ends all of them:
//!
//! * with SIGQUIT where PostgreSQL requests a signal of its own (`PostmasterDeathSignalInit`, pmsignal.c 15.18), early
//!   in each process. The system logger ignores SIGQUIT (`SysLoggerMain`, syslogger.c) and stays until the messages of
//!   all processes are in the log;
//! * with SIGKILL if the process has ever waited for storage, or is the link worker. A handler of SIGQUIT (`quickdie`,
//!   postgres.c) may hang, and stock servers have the postmaster for that case.

use std::ffi::{c_int, c_ulong};
use std::sync::atomic::{AtomicBool, Ordering};

use pgrx::pg_sys;

use super::elf::{ElfError, MainProgram};
use super::patch::Patch;

/// The server passes two arguments; a variadic argument is passed like an ordinary one (System V x86-64, AArch64
/// Linux).
type Prctl = unsafe extern "C" fn(c_int, c_ulong) -> c_int;

/// Finds the import slots of `prctl`, which the server calls only for this purpose. Called in `_PG_init`.
///
/// # Errors
/// The server does not import `prctl`.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    program.replace_import("prctl", prctl as Prctl as usize)
}

unsafe extern "C" fn prctl(option: c_int, argument: c_ulong) -> c_int {
    let argument = match option {
        libc::PR_SET_PDEATHSIG => libc::SIGQUIT.unsigned_abs().into(),
        _ => argument,
    };
    // SAFETY: the caller's arguments, except for the signal.
    unsafe { libc::prctl(option, argument) }
}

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
