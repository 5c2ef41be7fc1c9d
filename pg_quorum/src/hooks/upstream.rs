//! The address to which a replica's walreceiver connects.
//!
//! The nodes list the current writer with its host and port. These replace the ones in `primary_conninfo`, so a replica
//! follows a failover without a change of its settings. Every second attempt uses the configured ones, in case the writer
//! cannot be reached at the address that it announces.
//!
//! A follower's replica connects to no server ([`super::node_receiver`]).

use std::ffi::{CStr, CString, c_char};
use std::sync::OnceLock;

use pgrx::{PgLogLevel, PgSqlErrorCode, pg_guard, pg_sys};

use super::{node_receiver, versions};
use crate::os::patch::Patch;
use crate::pg::xlog::libpq;
use crate::{settings, shared};

static ORIGINAL: OnceLock<pg_sys::walrcv_connect_fn> = OnceLock::new();
static NEXT_LOG_HOOK: OnceLock<pg_sys::emit_log_hook_type> = OnceLock::new();

/// Returns the patch for `walrcv_connect` (`WalReceiverFunctionsType`, walreceiver.h 15.18). Called in `_PG_init`.
pub fn find() -> Option<Patch> {
    // SAFETY: the library's `_PG_init` only points the variable to its table. A walreceiver finds the library loaded.
    let table = unsafe {
        pg_sys::load_file(c"libpqwalreceiver".as_ptr(), false);
        pg_sys::WalReceiverFunctions.as_ref()?
    };
    let original = table.walrcv_connect?;
    let _ = ORIGINAL.set(Some(original));
    let replacement: pg_sys::walrcv_connect_fn = Some(versions::connect_upstream);
    Some(Patch {
        slot: &raw const table.walrcv_connect as usize,
        expected: original as usize,
        replacement: replacement? as usize,
    })
}

/// Returns the function that the table held.
pub fn original() -> pg_sys::walrcv_connect_fn {
    ORIGINAL.get().copied().flatten()
}

/// Returns a connection to the storage nodes if this process is a walreceiver that is to use them.
///
/// # Safety
/// `conninfo` must be a C string.
pub unsafe fn connect_to_nodes(conninfo: *const c_char) -> Option<*mut pg_sys::WalReceiverConn> {
    // SAFETY: the caller's argument, and a plain variable of this process.
    let (kind, conninfo) = unsafe { (pg_sys::MyBackendType, CStr::from_ptr(conninfo)) };
    let state = shared::state();
    let wants_nodes =
        state.log_source.wants_nodes() || conninfo.to_bytes() == settings::NODES_AS_UPSTREAM.as_bytes();
    if kind != pg_sys::BackendType::B_WAL_RECEIVER || !wants_nodes {
        return None;
    }
    let attempts = state.succession.connection_attempts();
    state.succession.set_connection_attempts(attempts.wrapping_add(1));
    publish_errors();
    // SAFETY: this function was called through that table.
    Some(unsafe { node_receiver::connect() })
}

/// Runs before a process connects to a server, and returns the connection string to use. Has no pgrx guard, and holds nothing that needs
/// dropping: an ERROR passes through this frame unchanged.
///
/// # Safety
/// `conninfo` must be a C string.
pub unsafe fn before_connect(conninfo: *const c_char) -> *const c_char {
    // SAFETY: the caller's arguments, and a plain variable of this process.
    unsafe {
        if pg_sys::IsLogicalWorker() {
            super::subscriptions::before_worker_connects();
        }
        match pg_sys::MyBackendType {
            pg_sys::BackendType::B_WAL_RECEIVER => choose(conninfo),
            _ => conninfo,
        }
    }
}

/// Returns the connection string for this attempt. It is not freed: a walreceiver connects once in its life.
///
/// # Safety
/// `configured` must be a C string.
#[pg_guard]
unsafe extern "C-unwind" fn choose(configured: *const c_char) -> *const c_char {
    // SAFETY: guaranteed by the caller.
    let text = unsafe { CStr::from_ptr(configured) };
    match libpq::check_conninfo(text) {
        Ok(()) => publish_errors(),
        Err(error) => shared::state().log_source.receiver_error.set(&error.to_string()),
    }
    let shared = &shared::state().succession;
    let writer = shared.servers().into_iter().find(|server| !server.is_replica());
    let attempts = shared.connection_attempts();
    shared.set_connection_attempts(attempts.wrapping_add(writer.is_some().into()));
    if !settings::follow_writer() {
        return configured;
    }
    let writer = writer.filter(|_| attempts.is_multiple_of(2));
    let address = writer
        .as_ref()
        .and_then(|writer| Some((writer.host.as_deref()?, writer.port)));
    let conninfo = to_writer(text.to_bytes(), address);
    CString::new(conninfo).map_or(configured, |conninfo| conninfo.into_raw().cast_const())
}

/// Makes the error that ends this walreceiver the reason why the replica is `waiting`.
fn publish_errors() {
    // SAFETY: a plain variable of this process.
    NEXT_LOG_HOOK.get_or_init(|| unsafe { (&raw mut pg_sys::emit_log_hook).replace(Some(on_log)) });
}

/// Has no pgrx guard, because it runs while an error is reported.
unsafe extern "C-unwind" fn on_log(report: *mut pg_sys::ErrorData) {
    // SAFETY: PostgreSQL passes a live report, whose message is a C string or null. The argument is passed on.
    unsafe {
        let is_ordered = (*report).sqlerrcode == PgSqlErrorCode::ERRCODE_ADMIN_SHUTDOWN as i32;
        if (*report).elevel >= PgLogLevel::ERROR as i32 && !is_ordered && !(*report).message.is_null() {
            let message = CStr::from_ptr((*report).message).to_string_lossy();
            shared::state()
                .log_source
                .receiver_error
                .set(message.lines().next().unwrap_or_default());
        }
        if let Some(next) = NEXT_LOG_HOOK.get().copied().flatten() {
            next(report);
        }
    }
}

/// Returns a connection string that leads to a writer only, at `address` if there is one. In both of libpq's forms, a later
/// value replaces an earlier one (`conninfo_storeval`, fe-connect.c 15.18).
fn to_writer(configured: &[u8], address: Option<(&str, u16)>) -> Vec<u8> {
    let is_plain = |host: &str| {
        host.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte))
    };
    // Former writers would otherwise follow each other in a circle.
    let mut options = vec![("target_session_attrs", "primary".to_owned())];
    if let Some((host, port)) = address.filter(|(host, _)| is_plain(host)) {
        options.extend([
            ("hostaddr", String::new()),
            ("host", host.to_owned()),
            ("port", port.to_string()),
        ]);
    }
    let is_uri = configured.starts_with(b"postgresql://") || configured.starts_with(b"postgres://");
    let mut conninfo = configured.to_vec();
    for (name, value) in options {
        let option = match conninfo.last() {
            _ if !is_uri => format!(" {name}='{value}'"),
            Some(b'?' | b'&') => format!("{name}={value}"),
            _ if conninfo.contains(&b'?') => format!("&{name}={value}"),
            _ => format!("?{name}={value}"),
        };
        conninfo.extend(option.bytes());
    }
    conninfo
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(configured: &str, host: &str) -> String {
        String::from_utf8(to_writer(configured.as_bytes(), Some((host, 5433)))).unwrap()
    }

    #[test]
    fn the_writers_address_is_appended_in_the_form_of_the_setting() {
        assert_eq!(
            text("host=a user=r", "::1"),
            "host=a user=r target_session_attrs='primary' hostaddr='' host='::1' port='5433'"
        );
        assert_eq!(
            text("postgres://r@a", "b"),
            "postgres://r@a?target_session_attrs=primary&hostaddr=&host=b&port=5433"
        );
    }

    #[test]
    fn a_host_that_is_not_a_name_or_an_address_is_ignored() {
        assert_eq!(
            text("host=a", "two words"),
            "host=a target_session_attrs='primary'"
        );
    }
}
