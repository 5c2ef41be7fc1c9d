//! Refuses connections and statements while this server's data may be outdated, or it is changing its role. Also refuses
//! connections while `pg_quorum.admission` is closed.
//!
//! Every refusal has the SQLSTATE 57P03. It is the only one after which libpq tries its next host (`PQconnectPoll`,
//! fe-connect.c 15.18).

use std::ffi::c_int;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use pgrx::{PgLogLevel, PgSqlErrorCode, pg_guard, pg_sys};

use super::{activity, gateway, origin, pooling};
use crate::forward::login;
use crate::os::clock::{self, Tick};
use crate::pg::process::listeners;
use crate::pg::report;
use crate::pg::session::connection::Connection;
use crate::pg::session::interrupts;
use crate::settings;
use crate::shared::{self, SharedState};

type AuthenticationHook = Option<unsafe extern "C-unwind" fn(*mut pg_sys::Port, c_int)>;

unsafe extern "C" {
    /// `auth.h` 15.18.
    static mut ClientAuthentication_hook: AuthenticationHook;
}

static NEXT_AUTHENTICATION: OnceLock<AuthenticationHook> = OnceLock::new();

/// How long a login waits for the renewal of a lease. Its driver may know another host.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stall of the nodes makes statements wait, before they fail, and how often to check.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const RENEWAL_POLL: Duration = Duration::from_millis(2);

/// Adds the hook to its chain. Called in `_PG_init`.
pub fn register() {
    // SAFETY: in _PG_init, the place where hook variables are set.
    unsafe {
        let _ = NEXT_AUTHENTICATION.set(ClientAuthentication_hook);
        ClientAuthentication_hook = Some(after_authentication);
    }
}

/// Has no pgrx guard, and holds nothing that needs dropping: an error of the next hook passes through unchanged.
unsafe extern "C-unwind" fn after_authentication(port: *mut pg_sys::Port, status: c_int) {
    // SAFETY: PostgreSQL passes its live Port, which begins with the socket (libpq-be.h 15.18); the arguments are passed on.
    unsafe {
        // First, so that no other library counts a probe as a failed login.
        pooling::after_authentication(status == pg_sys::STATUS_OK.cast_signed());
        if let Some(next) = NEXT_AUTHENTICATION.get().copied().flatten() {
            next(port, status);
        }
        let is_local = listeners::is_unix_socket(*port.cast::<pg_sys::pgsocket>());
        // Also after a wrong password, so that the refusal does not tell which one is right.
        if status != pg_sys::STATUS_EOF {
            origin::admit(is_local);
        }
        if status == pg_sys::STATUS_OK.cast_signed() {
            admit_connection(is_local);
        }
    }
}

/// Unix sockets stay open to administrators who want to know what is wrong. Their statements are checked all the same.
#[pg_guard]
unsafe extern "C-unwind" fn admit_connection(is_local: bool) {
    super::wal_sender::register();
    if let Some(connection) = Connection::current() {
        login::complete(connection, gateway::header().map(|header| header.is_reader));
    }
    let shared = shared::state();
    refuse_if_changing_role(shared);
    if !is_local {
        refuse_if_outdated(shared, PgLogLevel::FATAL, LOGIN_TIMEOUT);
        if !activity::try_log_in(gateway::header()) {
            report::fatal(
                PgSqlErrorCode::ERRCODE_CANNOT_CONNECT_NOW,
                "this server does not accept new connections",
                |report| {
                    report.set_detail(
                        "A session has set pg_quorum.admission, because the server is about to stop.",
                    )
                },
            );
        }
    }
}

/// Whether a new client's statements would run immediately.
pub fn is_available(shared: &SharedState) -> bool {
    let may_be_outdated = settings::stale_reads_timeout().is_some_and(|timeout| {
        silence_s(shared) >= timeout.as_secs() || shared.succession.is_lease_in_doubt()
    });
    !(may_be_outdated || shared.is_changing_role() || shared.is_stopping())
}

/// Returns how long no write quorum has answered, if that is unusually long, or else zero.
fn silence_s(shared: &SharedState) -> u64 {
    let since = shared.quorum_silent_since();
    since
        .map_or(0, |since| clock::tick().since(since) / Tick::PER_SECOND)
        .into()
}

/// Whether [`admit_statement`] may have something to refuse. This is cheap, and raises no error.
pub fn is_in_doubt(shared: &SharedState) -> bool {
    shared.is_changing_role()
        || shared.succession.is_lease_in_doubt()
        || shared.quorum_silent_since().is_some()
}

/// Raises an error if the statement may not run.
#[pg_guard]
pub unsafe extern "C-unwind" fn admit_statement() {
    if let Some(shared) = shared::try_state() {
        refuse_if_changing_role(shared);
        let rest = STALL_TIMEOUT.saturating_sub(Duration::from_secs(silence_s(shared)));
        refuse_if_outdated(shared, PgLogLevel::ERROR, rest);
    }
}

fn refuse_if_changing_role(shared: &SharedState) {
    if shared.is_changing_role() {
        let message = match shared.is_replica() {
            true => "this replica is restarting",
            false => "this server is no longer the writer of its volume",
        };
        report::fatal(PgSqlErrorCode::ERRCODE_CANNOT_CONNECT_NOW, message, |report| {
            report
        });
    }
}

/// Refuses if another server may own the volume by now, and this one could not learn of it.
fn refuse_if_outdated(shared: &SharedState, level: PgLogLevel, timeout: Duration) {
    let Some(patience) = settings::stale_reads_timeout() else {
        return;
    };
    let silence = silence_s(shared);
    let problem = if silence >= patience.as_secs() {
        format!("has answered for {silence} s")
    } else if !wait_for_lease(shared, timeout.min(patience)) {
        "has renewed the writer's lease".to_owned()
    } else {
        return;
    };
    report::raise(
        level,
        PgSqlErrorCode::ERRCODE_CANNOT_CONNECT_NOW,
        format!("no write quorum of storage nodes {problem}: this server's data may be outdated"),
        |report| {
            report
                .set_detail("Another server may have taken over the volume and changed it in the meantime.")
                .set_hint(
                    "A superuser can connect through a Unix socket, and set pg_quorum.stale_reads_timeout to 0 in the session to read the data anyway. See the view quorum.segments for the state of the storage nodes.",
                )
        },
    )
}

/// Waits while the lease is in doubt. Returns false if it still is.
fn wait_for_lease(shared: &SharedState, timeout: Duration) -> bool {
    let began = Instant::now();
    while shared.succession.is_lease_in_doubt() {
        refuse_if_changing_role(shared);
        interrupts::leave();
        if began.elapsed() >= timeout {
            return false;
        }
        std::thread::sleep(RENEWAL_POLL);
    }
    true
}
