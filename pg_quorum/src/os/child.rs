//! Forked children: their pipes, their descriptors and their exit status.

use std::fs::File;
use std::os::fd::{FromRawFd, RawFd};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};

/// The way in which a child ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChildEnd {
    Exited(i32),
    Signaled(i32),
    /// The postmaster was asked to stop, so the child was killed.
    StopRequested,
}

pub fn pipe() -> std::io::Result<(File, File)> {
    let mut ends: [RawFd; 2] = [-1; 2];
    // SAFETY: room for two descriptors.
    if unsafe { libc::pipe2(ends.as_mut_ptr(), libc::O_CLOEXEC) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    // SAFETY: both were just created and have no other owner.
    unsafe { Ok((File::from_raw_fd(ends[0]), File::from_raw_fd(ends[1]))) }
}

/// Closes all descriptors from `first` on, except those in `keep`. Does not allocate.
pub fn close_all_but(first: u32, keep: &[Option<RawFd>]) {
    let kept = || keep.iter().flatten().map(|descriptor| descriptor.unsigned_abs());
    let mut from = first;
    loop {
        let next = kept().filter(|descriptor| *descriptor >= from).min();
        if next != Some(from) {
            let last = next.map_or(u32::MAX, |next| next - 1);
            close_range(from, last);
        }
        match next {
            Some(next) => from = next + 1,
            None => return,
        }
    }
}

fn close_range(first: u32, last: u32) {
    /// The default of `fs.nr_open`. A container's limit may be a thousand times as high.
    const MOST_DESCRIPTORS: u64 = 1 << 20;
    // SAFETY: plain numbers; nothing in this process uses any of these descriptors.
    if unsafe { libc::syscall(libc::SYS_close_range, first, last, 0u32) } == 0 {
        return;
    }
    // Linux has the call since 5.9, and a seccomp filter may refuse it.
    let limit = getrlimit(Resource::Nofile)
        .current
        .unwrap_or(u64::MAX)
        .min(MOST_DESCRIPTORS);
    for descriptor in (first..=last).take_while(|descriptor| u64::from(*descriptor) < limit) {
        // SAFETY: as above.
        unsafe { libc::close(descriptor.cast_signed()) };
    }
}

pub fn readable(descriptor: RawFd, timeout: Duration) -> bool {
    let mut poll = libc::pollfd {
        fd: descriptor,
        events: libc::POLLIN,
        revents: 0,
    };
    let timeout = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    // SAFETY: one initialized entry.
    let ready = unsafe { libc::poll(&raw mut poll, 1, timeout) };
    ready > 0
}

pub fn kill_and_reap(pid: i32) {
    // SAFETY: `pid` is our own child, not reaped yet.
    unsafe {
        libc::kill(pid, libc::SIGKILL);
    }
    reap(pid);
}

pub fn reap(pid: i32) -> ChildEnd {
    loop {
        let mut status = 0;
        // SAFETY: `pid` is our own child; `status` is local.
        let reaped = unsafe { libc::waitpid(pid, &raw mut status, 0) };
        if reaped == pid {
            return if libc::WIFEXITED(status) {
                ChildEnd::Exited(libc::WEXITSTATUS(status))
            } else {
                ChildEnd::Signaled(libc::WTERMSIG(status))
            };
        }
        if std::io::Error::last_os_error().kind() != std::io::ErrorKind::Interrupted {
            return ChildEnd::Exited(-1);
        }
    }
}
