//! The postmaster's listening sockets during the attach of a crash restart.
//!
//! The postmaster accepts no connection while it attaches, but the kernel would, and the client would wait instead of trying
//! its next host. So the sockets refuse connections for that time, as they do during the attach of a start, when they do not
//! exist yet. An answer with an SQLSTATE would need TLS for clients that insist on it.

use std::io;
use std::mem::ManuallyDrop;
use std::net::TcpListener;
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use pgrx::pg_sys;

use crate::pg::server;

/// Sockets that refuse connections until [`SuspendedListeners::resume`].
#[derive(Debug, Default)]
#[must_use]
pub struct SuspendedListeners {
    tcp: Vec<RawFd>,
    unix: Vec<PathBuf>,
}

impl SuspendedListeners {
    /// Suspends the sockets on the server's port. `ListenSocket` (postmaster.c 15.18) is not exported, so they are found
    /// among the open descriptors. A socket that cannot be suspended stays as it is.
    pub fn suspend() -> SuspendedListeners {
        let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
        let descriptors = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut suspended = SuspendedListeners::default();
        for socket in descriptors.filter(|descriptor| option(*descriptor, libc::SO_ACCEPTCONN) == Some(1)) {
            if is_on_tcp_port(socket) && stop_blocking(socket).is_ok() {
                // SAFETY: plain numbers. Linux stops listening, and keeps the address that the socket was bound to.
                if unsafe { libc::shutdown(socket, libc::SHUT_RD) } == 0 {
                    suspended.tcp.push(socket);
                }
            } else if let Some(path) = unix_path(socket)
                // The shutdown of a Unix socket cannot be undone.
                && std::fs::rename(&path, hidden(&path)).is_ok()
            {
                suspended.unix.push(path);
            }
        }
        suspended
    }

    /// Lets the sockets accept connections again.
    ///
    /// # Errors
    /// Another program has taken the port, or has removed a socket's file.
    pub fn resume(self) -> io::Result<()> {
        for path in self.unix {
            std::fs::rename(hidden(&path), &path)?;
        }
        for socket in self.tcp {
            // SAFETY: plain numbers. The backlog is that of `StreamServerPort` (pqcomm.c 15.18); the kernel limits it.
            if unsafe { libc::listen(socket, pg_sys::MaxBackends * 2) } != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }
}

fn hidden(path: &Path) -> PathBuf {
    path.with_added_extension("attaching")
}

pub fn is_unix_socket(descriptor: RawFd) -> bool {
    option(descriptor, libc::SO_DOMAIN) == Some(libc::AF_UNIX)
}

/// Returns the value of an option, or `None` if the descriptor is not a socket.
fn option(descriptor: RawFd, name: libc::c_int) -> Option<libc::c_int> {
    let mut value: libc::c_int = 0;
    let mut bytes = size_of_val(&value) as libc::socklen_t;
    // SAFETY: room for the option's value.
    let status = unsafe {
        libc::getsockopt(
            descriptor,
            libc::SOL_SOCKET,
            name,
            (&raw mut value).cast(),
            &raw mut bytes,
        )
    };
    (status == 0).then_some(value)
}

fn is_on_tcp_port(socket: RawFd) -> bool {
    // SAFETY: an open socket, which is only asked for its address, and is not closed.
    let listener = ManuallyDrop::new(unsafe { TcpListener::from_raw_fd(socket) });
    listener
        .local_addr()
        .is_ok_and(|address| i32::from(address.port()) == server::port())
}

/// The shutdown drops the connections that wait. If `ServerLoop` (postmaster.c 15.20) has just seen one, it calls `accept` after the
/// attach, and would ignore all signals until the next client comes. Accepted sockets do not inherit this mode.
fn stop_blocking(socket: RawFd) -> io::Result<()> {
    // SAFETY: an open socket, which is not closed.
    ManuallyDrop::new(unsafe { TcpListener::from_raw_fd(socket) }).set_nonblocking(true)
}

fn unix_path(socket: RawFd) -> Option<PathBuf> {
    // SAFETY: an open socket, which is only asked for its address, and is not closed.
    let listener = ManuallyDrop::new(unsafe { UnixListener::from_raw_fd(socket) });
    let path = listener.local_addr().ok()?.as_pathname()?.to_owned();
    path.ends_with(format!(".s.PGSQL.{}", server::port()))
        .then_some(path)
}
