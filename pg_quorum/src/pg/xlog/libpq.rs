//! Commands on a walreceiver's connection. `walrcv_exec` needs a database, so this calls libpq, which `libpqwalreceiver` has loaded.

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use pgrx::pg_sys;

use crate::os::elf::exported;

/// How long to wait for an answer, and how often to check the time.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_MS: c_int = 100;

type Handle = *mut c_void;

/// Calls a function of libpq-fe.h.
macro_rules! libpq {
    ($name:literal($($value:expr => $kind:ty),*) $(-> $result:ty)?) => {
        std::mem::transmute::<usize, unsafe extern "C" fn($($kind),*) $(-> $result)?>(exported($name)?)($($value),*)
    };
}

/// A `PGconn`.
pub struct Connection(Handle);

impl Connection {
    /// # Safety
    /// The connection must be idle, and outlive the result.
    pub unsafe fn of(connection: *mut pg_sys::WalReceiverConn) -> Connection {
        // SAFETY: the struct begins with its `PGconn` (libpqwalreceiver.c 15.18).
        Connection(unsafe { connection.cast::<Handle>().read() })
    }

    /// Returns a setting of the other server, or `None` if it has no such setting.
    ///
    /// # Errors
    /// As for [`Connection::value`].
    pub fn show(&self, name: &str) -> Result<Option<String>> {
        self.value(&format!("SHOW {name}"), 0)
    }

    /// Returns a column of a command's only row, or `None` if the server refuses the command.
    ///
    /// # Errors
    /// The server does not answer.
    pub fn value(&self, command: &str, column: c_int) -> Result<Option<String>> {
        let (command, deadline) = (CString::new(command)?, Instant::now() + TIMEOUT);
        let mut value = None;
        // SAFETY: libpq's signatures, and a live connection. A value is copied before its result is freed.
        unsafe {
            let sent = libpq!(c"PQsendQuery"(self.0 => Handle, command.as_ptr() => *const c_char) -> c_int);
            ensure!(sent == 1, "the connection is broken");
            loop {
                self.wait_for_result(deadline)?;
                let result = libpq!(c"PQgetResult"(self.0 => Handle) -> Handle);
                if result.is_null() {
                    return Ok(value);
                }
                if libpq!(c"PQntuples"(result => Handle) -> c_int) == 1 {
                    let text =
                        libpq!(c"PQgetvalue"(result => Handle, 0 => c_int, column => c_int) -> *const c_char);
                    value = (!text.is_null()).then(|| CStr::from_ptr(text).to_string_lossy().into_owned());
                }
                libpq!(c"PQclear"(result => Handle));
            }
        }
    }

    fn wait_for_result(&self, deadline: Instant) -> Result<()> {
        // SAFETY: libpq's signatures, a live connection, and one `pollfd` of ours.
        unsafe {
            while libpq!(c"PQisBusy"(self.0 => Handle) -> c_int) == 1 {
                ensure!(Instant::now() < deadline, "it does not answer");
                let mut socket = libc::pollfd {
                    fd: libpq!(c"PQsocket"(self.0 => Handle) -> c_int),
                    events: libc::POLLIN,
                    revents: 0,
                };
                libc::poll(&raw mut socket, 1, POLL_MS);
                let consumed = libpq!(c"PQconsumeInput"(self.0 => Handle) -> c_int);
                ensure!(consumed == 1, "the connection is broken");
            }
        }
        Ok(())
    }
}

/// Checks the syntax of a connection string.
///
/// # Errors
/// It is invalid. Unlike libpq's message, this one does not quote it, because it may contain a password.
pub fn check_conninfo(conninfo: &CStr) -> Result<()> {
    // SAFETY: libpq's signatures. The place for a message may be null.
    unsafe {
        let options = libpq!(c"PQconninfoParse"(conninfo.as_ptr() => *const c_char, std::ptr::null_mut() => Handle) -> Handle);
        ensure!(!options.is_null(), "primary_conninfo is invalid");
        libpq!(c"PQconninfoFree"(options => Handle));
    }
    Ok(())
}
