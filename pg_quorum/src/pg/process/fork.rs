//! Helper processes of the postmaster. A helper is forked, communicates through a pipe, and is gone before the hook
//! returns.
//!
//! The postmaster must never have a thread, and its exit callbacks remove lock files. So everything that needs a
//! runtime is done in a child that has forgotten the callbacks and exits with `_exit`.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::fd::{AsRawFd, RawFd};
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use pgrx::pg_sys;

use crate::os::child::{ChildEnd, close_all_but, kill_and_reap, pipe, readable, reap};
use crate::pg::report;

/// How often the postmaster checks whether it was asked to stop.
const STOP_POLL: Duration = Duration::from_millis(100);
const STOP_SIGNALS: [i32; 3] = [libc::SIGTERM, libc::SIGINT, libc::SIGQUIT];

/// Runs `work` in a forked child, which writes to a pipe and exits with the result of `work` (101 after a panic).
/// Passes each line that the child writes to `on_line` in this process, and returns when the child has ended. Of this
/// process's open descriptors, the child keeps only the standard streams and `keep`.
///
/// # Errors
/// The pipe or the process could not be created.
pub fn run_in_child(
    keep: Option<RawFd>,
    work: impl FnOnce(File) -> i32,
    mut on_line: impl FnMut(&str),
) -> std::io::Result<ChildEnd> {
    let (read_end, write_end) = pipe()?;
    let parent = std::process::id();
    // SAFETY: the postmaster has one thread, so the child may use everything it inherits.
    let pid = unsafe { libc::fork() };
    if pid < 0 {
        return Err(std::io::Error::last_os_error());
    }
    if pid == 0 {
        drop(read_end);
        become_helper(&[Some(write_end.as_raw_fd()), keep], parent);
        report::log_panics();
        let code = std::panic::catch_unwind(AssertUnwindSafe(|| work(write_end))).unwrap_or(101);
        // SAFETY: ends the process without running the postmaster's exit callbacks.
        unsafe { libc::_exit(code) }
    }
    drop(write_end);
    let end = follow(pid, read_end, &mut on_line);
    Ok(end)
}

/// Runs `work` in the postmaster, and keeps requests to stop pending, so that [`run_in_child`] and [`pause`] see them. The
/// postmaster's handler may only note them in a variable of its own (`handle_pm_shutdown_request_signal`, postmaster.c 17.12).
pub fn with_signals_blocked<T>(work: impl FnOnce() -> T) -> T {
    // SAFETY: signal sets are local, and valid as zeros.
    let before = unsafe {
        let (mut blocked, mut before) = std::mem::zeroed::<(libc::sigset_t, libc::sigset_t)>();
        for signal in STOP_SIGNALS {
            libc::sigaddset(&raw mut blocked, signal);
        }
        libc::sigprocmask(libc::SIG_BLOCK, &raw const blocked, &raw mut before);
        before
    };
    let outcome = work();
    // SAFETY: the mask that the process had.
    unsafe { libc::sigprocmask(libc::SIG_SETMASK, &raw const before, std::ptr::null_mut()) };
    outcome
}

/// Sleeps for `duration` in the postmaster. Returns false as soon as it has been asked to stop.
pub fn pause(duration: Duration) -> bool {
    let end = Instant::now() + duration;
    while !stop_requested() {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return true;
        }
        std::thread::sleep(left.min(STOP_POLL));
    }
    false
}

/// Called in the child: keeps nothing of the postmaster's but memory, the standard streams and `keep`.
fn become_helper(keep: &[Option<RawFd>; 2], parent: u32) {
    // SAFETY: each call takes plain numbers or local memory; on_exit_reset forgets the postmaster's exit
    // callbacks.
    unsafe {
        pg_sys::on_exit_reset();
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
        if libc::getppid().unsigned_abs() != parent {
            libc::_exit(1); // it died before that
        }
        for signal in [
            libc::SIGHUP,
            libc::SIGINT,
            libc::SIGQUIT,
            libc::SIGTERM,
            libc::SIGUSR1,
            libc::SIGUSR2,
            libc::SIGALRM,
            libc::SIGCHLD,
        ] {
            libc::signal(signal, libc::SIG_DFL);
        }
        libc::signal(libc::SIGPIPE, libc::SIG_IGN);
        let mut none: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut none);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut());
    }
    close_all_but(3, keep);
}

fn follow(pid: i32, read_end: File, on_line: &mut dyn FnMut(&str)) -> ChildEnd {
    let descriptor = read_end.as_raw_fd();
    let mut lines = BufReader::new(read_end);
    let mut line = String::new();
    loop {
        if stop_requested() {
            kill_and_reap(pid);
            return ChildEnd::StopRequested;
        }
        if !readable(descriptor, STOP_POLL) {
            continue;
        }
        // The child writes whole lines, and the pipe ends when the child does.
        line.clear();
        match lines.read_line(&mut line) {
            Ok(0) | Err(_) => return reap(pid),
            Ok(_) => on_line(line.trim_end()),
        }
        while lines.buffer().contains(&b'\n') {
            line.clear();
            if lines.read_line(&mut line).is_ok() {
                on_line(line.trim_end());
            }
        }
    }
}

/// Whether the postmaster has been asked to stop. Checks for pending signals, see [`with_signals_blocked`].
fn stop_requested() -> bool {
    // SAFETY: plain signal set operations on local memory.
    unsafe {
        let mut pending: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut pending);
        libc::sigpending(&raw mut pending);
        STOP_SIGNALS
            .iter()
            .any(|signal| libc::sigismember(&raw const pending, *signal) == 1)
    }
}
