//! A wake-up event that child processes inherit: `eventfd(2)`.

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use tokio::io::unix::AsyncFd;

/// A kernel counter; readable while it is not zero.
#[derive(Debug)]
pub struct EventFd {
    fd: OwnedFd,
}

impl EventFd {
    /// Creates a counter at zero, non-blocking and closed on exec.
    ///
    /// # Errors
    /// Those of `eventfd(2)`: no descriptors or memory left.
    pub fn new() -> std::io::Result<EventFd> {
        // SAFETY: no pointers; the result is checked.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if fd < 0 {
            return Err(std::io::Error::last_os_error());
        }
        // SAFETY: `fd` is a descriptor that was just created and has no other owner.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        Ok(EventFd { fd })
    }

    /// Makes the event readable. Never blocks or allocates, so it is safe in a critical section.
    pub fn signal(&self) {
        let one = 1u64;
        // SAFETY: eight readable bytes. A full counter (EAGAIN) is readable already.
        unsafe {
            libc::write(self.fd.as_raw_fd(), (&raw const one).cast(), 8);
        }
    }

    /// Resets the counter to zero. Returns whether the event had been signaled.
    pub fn drain(&self) -> bool {
        let mut count = 0u64;
        // SAFETY: eight writable bytes. EAGAIN means that it was zero.
        unsafe {
            libc::read(self.fd.as_raw_fd(), (&raw mut count).cast(), 8);
        }
        count > 0
    }
}

impl AsRawFd for EventFd {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}

impl AsRawFd for &EventFd {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}

/// Makes the current runtime wait for the event.
///
/// # Errors
/// The kernel's error.
pub fn register(event: &'static EventFd) -> std::io::Result<AsyncFd<&'static EventFd>> {
    // SAFETY: the descriptor belongs to `event`, which is never dropped, and never changes.
    Ok(unsafe { AsyncFd::register(event) }?)
}
