//! Reads a gateway's header, so that PostgreSQL sees the client's address and the certificate that the client has seen.
//!
//! A backend passes its peer's address to `getnameinfo` before it reads from the socket, logs the connection or checks access rules
//! (`BackendInitialize`, postmaster.c 15.20). The header is read in that call. Without `pg_quorum.gateway_key_file` nothing is
//! replaced, and PostgreSQL refuses a header as a startup packet of an invalid length.

use std::ffi::{c_char, c_int, c_long, c_void};
use std::fs::File;
use std::io::Read;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use libc::{sockaddr, socklen_t};
use pgrx::{PgSqlErrorCode, pg_guard, pg_sys};
use proxy_header::{Answer, Header, Key, Purpose};
use rustix::net::{SendFlags, getpeername, send};

use super::{activity, admission};
use crate::os::elf::{ElfError, MainProgram, exported};
use crate::os::patch::Patch;
use crate::os::socket::TimedReader;
use crate::pg::report;
use crate::pg::session::connection::{self, Connection};
use crate::{settings, shared};

/// How long to wait for the rest of a header after its first byte.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_KEY_FILE_BYTES: u64 = 4096;

type GetNameInfo = unsafe extern "C-unwind" fn(
    *const sockaddr,
    socklen_t,
    *mut c_char,
    socklen_t,
    *mut c_char,
    socklen_t,
    c_int,
) -> c_int;
type GetCertificate = unsafe extern "C" fn(ssl: *const c_void) -> *mut c_void;
type ParseCertificate =
    unsafe extern "C" fn(reused: *mut *mut c_void, der: *mut *const u8, length: c_long) -> *mut c_void;

/// `SSL_get_certificate` and `d2i_X509` of the server's OpenSSL.
static OPENSSL: OnceLock<(GetCertificate, ParseCertificate)> = OnceLock::new();
/// The header of this backend's connection, once it has been accepted.
static HEADER: OnceLock<(Header, Purpose)> = OnceLock::new();

/// Checks the key, if there is one. Called in `_PG_init`.
pub fn prepare() {
    if settings::gateway_key_file().is_none() {
        return;
    }
    if let Err(error) = load_key() {
        report::fatal(
            PgSqlErrorCode::ERRCODE_CONFIG_FILE_ERROR,
            format!("{error:#}"),
            |report| report.set_hint("Put the database's gateway key into that file, or remove the setting."),
        );
    }
    connection::mark_dead_end_children();
}

/// Finds the import slots. Called in `_PG_init`.
///
/// # Errors
/// The server lacks one of the functions.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    if settings::gateway_key_file().is_none() {
        return Ok(Vec::new());
    }
    let mut patches = program.replace_import("getnameinfo", getnameinfo as GetNameInfo as usize)?;
    let of_ssl =
        match program.replace_import("SSL_get_certificate", get_certificate as GetCertificate as usize) {
            Err(ElfError::Import(_)) => return Ok(patches), // built without SSL
            result => result?,
        };
    let parse = exported(c"d2i_X509")?;
    // SAFETY: the addresses of functions with these signatures (ssl.h and x509.h of OpenSSL 1.1 and 3).
    let _ = OPENSSL.set(unsafe {
        (
            std::mem::transmute::<usize, GetCertificate>(of_ssl[0].expected),
            std::mem::transmute::<usize, ParseCertificate>(parse),
        )
    });
    patches.extend(of_ssl);
    Ok(patches)
}

/// The header with which this backend's client was admitted. `None` for a direct connection.
pub fn header() -> Option<&'static Header> {
    HEADER.get().map(|(header, _)| header)
}

pub fn purpose() -> Purpose {
    HEADER.get().map_or(Purpose::Session, |(_, purpose)| *purpose)
}

unsafe extern "C-unwind" fn getnameinfo(
    address: *const sockaddr,
    mut length: socklen_t,
    host: *mut c_char,
    host_length: socklen_t,
    service: *mut c_char,
    service_length: socklen_t,
    flags: c_int,
) -> c_int {
    static HAS_LOOKED: AtomicBool = AtomicBool::new(false);
    if let Some(connection) = Connection::current()
        && connection.client_address().0 == address
        && !HAS_LOOKED.swap(true, Ordering::Relaxed)
    {
        // SAFETY: on a backend's main thread. It ends as it does after an invalid startup packet.
        unsafe {
            if !accept_connection() {
                pg_sys::proc_exit(0);
            }
        }
        length = connection.client_address().1;
    }
    // SAFETY: the caller's arguments, with the length of the address that is there now.
    unsafe { libc::getnameinfo(address, length, host, host_length, service, service_length, flags) }
}

/// Answers the header, if the connection begins with one. Returns whether PostgreSQL may go on.
#[pg_guard]
unsafe extern "C-unwind" fn accept_connection() -> bool {
    let connection = Connection::current().expect("the caller has a connection");
    let socket = connection.socket();
    match TimedReader::new(socket, connection::authentication_timeout()).peek() {
        Ok(Some(proxy_header::FIRST_BYTE)) => {}
        Ok(_) => return true,
        Err(_) => return false,
    }
    let Some(source) = getpeername(socket)
        .ok()
        .and_then(|peer| SocketAddr::try_from(peer?).ok())
    else {
        return false;
    };
    let answer = match read_header(connection, source) {
        Ok((header, purpose)) if try_admit(&header) => {
            connection.set_client_address(header.client);
            let _ = HEADER.set((header, purpose));
            Answer::Accepted
        }
        Ok(_) => Answer::Unavailable,
        Err(error) => {
            pgrx::log!("pg_quorum: refused a gateway's header from {source}: {error:#}");
            Answer::Invalid
        }
    };
    let sent = send(socket, &[answer.to_byte()], SendFlags::NOSIGNAL);
    sent.is_ok() && answer == Answer::Accepted
}

#[expect(clippy::disallowed_methods, reason = "a header expires by the wall clock")]
fn read_header(connection: Connection, source: SocketAddr) -> Result<(Header, Purpose)> {
    let timeout = HEADER_TIMEOUT.min(connection::authentication_timeout());
    let bytes =
        proxy_header::read(TimedReader::new(connection.socket(), timeout)).context("could not read it")?;
    Ok(Header::decode_with_purpose(
        &bytes,
        &load_key()?,
        source,
        SystemTime::now(),
    )?)
}

pub fn load_key() -> Result<Key> {
    let path = settings::gateway_key_file().unwrap_or_default();
    let load = || {
        let text = std::io::read_to_string(File::open(&path)?.take(MAX_KEY_FILE_BYTES))?;
        anyhow::Ok(Key::parse(&text)?)
    };
    load().with_context(|| format!("could not load pg_quorum.gateway_key_file \"{}\"", path.display()))
}

/// Decides now, while the gateway can still try another server without the client's help.
fn try_admit(header: &Header) -> bool {
    let shared = shared::state();
    (header.is_reader || !shared.is_replica()) && admission::is_available(shared) && activity::try_admit()
}

/// The server calls this only for SCRAM's channel binding (`be_tls_get_certificate_hash`, be-secure-openssl.c 15.20), and so once
/// per process. If the gateway's certificate is invalid, the result is null, and the authentication fails.
unsafe extern "C" fn get_certificate(ssl: *const c_void) -> *mut c_void {
    let (original, parse) = OPENSSL.get().expect("the import was found");
    match header().and_then(|header| header.certificate.as_deref()) {
        // SAFETY: reads at most this many bytes, and returns a new object, which stays until the process ends.
        Some(der) => unsafe { parse(std::ptr::null_mut(), &mut der.as_ptr(), der.len() as c_long) },
        // SAFETY: the caller's argument.
        None => unsafe { original(ssl) },
    }
}
