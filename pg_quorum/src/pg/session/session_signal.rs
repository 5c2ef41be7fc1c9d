//! The signal that makes a session check how much WAL it has written. The link worker sends it, or the session's own timer.

use std::ffi::c_int;
use std::time::Duration;

use pgrx::pg_sys;

use crate::pg::version;

/// The signal that requests a check. It is a real-time signal, because PostgreSQL uses none of those.
pub fn number() -> c_int {
    libc::SIGRTMIN() + 5
}

/// Signals each session that is running a transaction, and is not waiting, to check how much it has written. Returns
/// how many were signaled. Called by the link worker.
pub fn send_to_transactions() -> u32 {
    let mut signaled = 0;
    // SAFETY: the array of all processes' entries lives as long as shared memory. Entries are read without a lock, as
    // `pg_stat_activity` does; an unnecessary signal does no harm.
    unsafe {
        let processes = (*pg_sys::ProcGlobal).allProcs;
        for index in 0..(*pg_sys::ProcGlobal).allProcCount as usize {
            let process = processes.add(index);
            let pid = (&raw const (*process).pid).read_volatile();
            let is_in_transaction = version::local_xid(process) != 0;
            let is_waiting = (&raw const (*process).wait_event_info).read_volatile() != 0;
            if pid != 0 && is_in_transaction && !is_waiting {
                libc::kill(pid, number());
                signaled += 1;
            }
        }
    }
    signaled
}

/// Sends the signal to this process after `delay`, in place of an earlier such request. Does nothing if the kernel refuses a timer.
/// Must not be called in the postmaster, because children do not inherit timers.
pub fn send_to_self_after(delay: Duration) {
    thread_local! {
        static TIMER: Option<libc::timer_t> = create_timer();
    }
    if let Some(timer) = TIMER.with(|timer| *timer) {
        // SAFETY: this process's timer, which is never deleted, and a struct of ours, in which zeros mean no repetition.
        unsafe {
            let mut once = std::mem::zeroed::<libc::itimerspec>();
            once.it_value.tv_sec = delay.as_secs().cast_signed();
            once.it_value.tv_nsec = delay.subsec_nanos().into();
            libc::timer_settime(timer, 0, &raw const once, std::ptr::null_mut());
        }
    }
}

fn create_timer() -> Option<libc::timer_t> {
    // SAFETY: a system call on structs of ours, for which zeros are valid.
    unsafe {
        let mut event = std::mem::zeroed::<libc::sigevent>();
        event.sigev_notify = libc::SIGEV_SIGNAL;
        event.sigev_signo = number();
        let mut timer = std::ptr::null_mut();
        (libc::timer_create(libc::CLOCK_MONOTONIC, &raw mut event, &raw mut timer) == 0).then_some(timer)
    }
}
