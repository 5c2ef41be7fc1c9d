//! A backend's connection to its client.

use std::ffi::{CStr, c_char, c_int};
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::ptr::NonNull;
use std::time::Duration;

use pgrx::pg_sys;
use rustix::net::SocketAddrAny;

use super::nodes::text;
use crate::os::elf::exported;
use crate::pg::version;

/// `SockAddr` (pqcomm.h 15.20).
#[repr(C)]
struct Address {
    storage: libc::sockaddr_storage,
    length: libc::socklen_t,
}

/// The first fields of `Port` (libpq-be.h 15.20, 17.12, 18.6), which do not depend on the options of the build.
#[repr(C)]
struct Port {
    socket: c_int,
    is_nonblocking: bool,
    protocol: u32,
    local: Address,
    remote: Address,
    remote_host: *const c_char,
    other_remote_names: [usize; 3],
    of_version: [u8; version::OWN_PORT_BYTES],
    database_name: *const c_char,
    user_name: *mut c_char,
    /// The startup packet's `options`, and its other parameters as a list of names and values.
    options: *const c_char,
    parameters: *mut pg_sys::List,
}

const _: () = assert!(std::mem::offset_of!(Port, user_name) == 328 + version::OWN_PORT_BYTES);

/// `MyProcPort`, which lives as long as the process.
#[derive(Clone, Copy)]
pub struct Connection(NonNull<Port>);

impl Connection {
    /// Returns `None` in a process without a client.
    pub fn current() -> Option<Connection> {
        // SAFETY: a plain variable of this process.
        NonNull::new(unsafe { pg_sys::MyProcPort }.cast()).map(Connection)
    }

    /// The socket, in non-blocking mode (`pq_init`, pqcomm.c 15.20).
    pub fn socket(&self) -> BorrowedFd<'_> {
        // SAFETY: PostgreSQL leaves the socket open until the process ends.
        unsafe { BorrowedFd::borrow_raw(self.0.as_ref().socket) }
    }

    /// The client's address in PostgreSQL's memory, and its length.
    pub fn client_address(self) -> (*const libc::sockaddr, libc::socklen_t) {
        // SAFETY: the struct lives, and only this thread uses it.
        let remote = unsafe { &self.0.as_ref().remote };
        ((&raw const remote.storage).cast(), remote.length)
    }

    /// Replaces the address that access rules, the log and SQL see.
    pub fn set_client_address(mut self, address: SocketAddr) {
        let address = SocketAddrAny::from(address);
        // SAFETY: as above. Zeros are a valid `sockaddr_storage`, and every address fits into one.
        unsafe {
            let remote = &mut self.0.as_mut().remote;
            remote.storage = std::mem::zeroed();
            remote.length = address.addr_len();
            let storage = (&raw mut remote.storage).cast::<u8>();
            storage.copy_from_nonoverlapping(address.as_ptr().cast(), remote.length as usize);
        }
    }

    /// Replaces the host in the log's lines, and lets `pg_stat_activity` show the present address.
    pub fn set_logged_host(mut self, host: &'static CStr) {
        // SAFETY: as above. PostgreSQL neither changes nor frees the text.
        unsafe { self.0.as_mut().remote_host = host.as_ptr() };
        // From 18 on, the address is published before the authentication (`InitPostgres`, postinit.c 18.6).
        if let Ok(publish) = exported(c"pgstat_bestart_initial") {
            // SAFETY: the function has this signature, raises no error, and only fills this process's entry again.
            unsafe { std::mem::transmute::<usize, unsafe extern "C" fn()>(publish)() };
        }
    }

    /// The database of the startup packet. Must be called after that packet.
    pub fn database(&self) -> &CStr {
        // SAFETY: a C string in `TopMemoryContext`, as for the role.
        unsafe { CStr::from_ptr(self.0.as_ref().database_name) }
    }

    /// The role of the startup packet, or an empty name before that packet.
    pub fn role(&self) -> &CStr {
        // SAFETY: null, or a C string in `TopMemoryContext` (`ProcessStartupPacket`, postmaster.c 15.20).
        unsafe {
            let name = self.0.as_ref().user_name;
            if name.is_null() { c"" } else { CStr::from_ptr(name) }
        }
    }

    /// Returns the startup packet's `options`, which then have no effect.
    pub fn take_options(mut self) -> String {
        // SAFETY: as above. `process_startup_options` (postinit.c 15.20) accepts null.
        unsafe { text(std::mem::replace(&mut self.0.as_mut().options, std::ptr::null())) }
    }

    /// Makes the login continue as another role, after the authentication. Returns false if its name is longer than the present one.
    ///
    /// The name is overwritten in place, because `InitPostgres` (postinit.c 15.20) already has the pointer.
    pub fn replace_role(self, role: &CStr) -> bool {
        let fits = !role.is_empty() && role.count_bytes() <= self.role().count_bytes();
        if fits {
            // SAFETY: the present name's memory has room for this one and its zero byte.
            unsafe {
                self.0
                    .as_ref()
                    .user_name
                    .copy_from(role.as_ptr(), role.count_bytes() + 1)
            };
        }
        fits
    }

    /// Gives a parameter of the startup packet another name, before it is applied.
    pub fn rename_parameter(self, from: &CStr, to: &'static CStr) {
        // SAFETY: null, or a list of C strings, which PostgreSQL neither changes nor frees.
        unsafe {
            let Some(list) = self.0.as_ref().parameters.as_mut() else {
                return;
            };
            for name in std::slice::from_raw_parts_mut(list.elements, list.length as usize)
                .iter_mut()
                .step_by(2)
            {
                if CStr::from_ptr(name.ptr_value.cast()) == from {
                    name.ptr_value = to.as_ptr().cast_mut().cast();
                }
            }
        }
    }
}

/// Sends a message to the client now.
pub fn send_message(kind: u8, body: &[u8]) {
    /// The beginning of `PQcommMethods` (libpq.h 15.20).
    #[repr(C)]
    struct Methods {
        reset: usize,
        flush: unsafe extern "C-unwind" fn() -> c_int,
    }
    let methods = exported(c"PqCommMethods").expect("libpq.h declares it for extensions");
    let mut message = pg_sys::StringInfoData::default();
    // SAFETY: the body is copied, and the variable always points at a table. A failure to write is only logged.
    unsafe {
        pg_sys::pq_beginmessage(&raw mut message, kind.cast_signed());
        pg_sys::pq_sendbytes(&raw mut message, body.as_ptr().cast(), body.len() as c_int);
        pg_sys::pq_endmessage(&raw mut message);
        let flush = (**(methods as *const *const Methods)).flush;
        pg_sys::ffi::pg_guard_ffi_boundary(|| flush());
    }
}

pub fn authentication_timeout() -> Duration {
    // SAFETY: a plain setting.
    Duration::from_secs(unsafe { pg_sys::AuthenticationTimeout }.unsigned_abs().into())
}

pub fn is_physical_wal_sender() -> bool {
    // SAFETY: plain flags of this process.
    unsafe { pg_sys::am_walsender && !pg_sys::am_db_walsender }
}

/// This process's index among the postmaster's living children. `None` for a dead-end child, which only reports that the server
/// accepts no connection. Before the authentication, that requires [`mark_dead_end_children`].
pub fn child_index() -> Option<usize> {
    // SAFETY: a plain variable of this process.
    usize::try_from(unsafe { pg_sys::MyPMChildSlot } - 1).ok()
}

/// Before 18, a dead-end child inherits the index of the child before it (`BackendStartup`, postmaster.c 15.20), and 17 has no other
/// variable that identifies one. So this makes the postmaster clear the index after each fork. It never reads it itself.
pub fn mark_dead_end_children() {
    unsafe extern "C" fn in_parent() {
        // SAFETY: plain variables. The postmaster has one thread.
        unsafe {
            if !pg_sys::IsUnderPostmaster {
                pg_sys::MyPMChildSlot = 0;
            }
        }
    }
    // SAFETY: the handler only sets a variable, and the library is never unloaded.
    let status = unsafe { libc::pthread_atfork(None, Some(in_parent), None) };
    assert_eq!(status, 0, "a fork handler can be registered");
}
