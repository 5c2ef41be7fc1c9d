//! The hooks on a client's session: its login, its input, the start of its queries, and its errors.
//!
//! They have no pgrx guard, and hold nothing that needs dropping.

use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use pgrx::{PgSqlErrorCode, pg_guard, pg_sys};

use super::state::{self, Mode, POLL, site};
use super::{applier, blockers, commit, snapshots};
use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch::Patch;
use crate::pg::process::listeners;
use crate::pg::report;
use crate::pg::sites::backend::{self, c_text};
use crate::pg::sites::refuse;

type Recv = unsafe extern "C-unwind" fn(c_int, *mut c_void, usize, c_int) -> isize;
type AuthenticationHook = Option<unsafe extern "C-unwind" fn(*mut pg_sys::Port, c_int)>;

unsafe extern "C" {
    /// `auth.h` 15.18.
    static mut ClientAuthentication_hook: AuthenticationHook;
}

static NEXT_AUTHENTICATION: OnceLock<AuthenticationHook> = OnceLock::new();
static NEXT_START: OnceLock<pg_sys::ExecutorStart_hook_type> = OnceLock::new();
static NEXT_LOG: OnceLock<pg_sys::emit_log_hook_type> = OnceLock::new();
/// The socket of a client that has logged in.
static CLIENT: AtomicI32 = AtomicI32::new(-1);

pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    program.replace_import("recv", recv as Recv as usize)
}

pub fn register() {
    // SAFETY: in _PG_init, the place where hook variables are set.
    unsafe {
        let _ =
            NEXT_AUTHENTICATION.set((&raw mut ClientAuthentication_hook).replace(Some(after_authentication)));
        let _ = NEXT_START.set((&raw mut pg_sys::ExecutorStart_hook).replace(Some(executor_start)));
        let _ = NEXT_LOG.set((&raw mut pg_sys::emit_log_hook).replace(Some(emit_log)));
    }
}

unsafe extern "C-unwind" fn after_authentication(port: *mut pg_sys::Port, status: c_int) {
    // SAFETY: PostgreSQL passes its live Port, which begins with the socket (libpq-be.h 15.18); the arguments are passed on.
    unsafe {
        if let Some(next) = NEXT_AUTHENTICATION.get().copied().flatten() {
            next(port, status);
        }
        if status == pg_sys::STATUS_OK.cast_signed() && !pg_sys::am_walsender {
            admit(*port.cast::<pg_sys::pgsocket>());
        }
    }
}

/// A site that has started may lack commits that it has acknowledged. Unix sockets stay open to administrators.
#[pg_guard]
unsafe extern "C-unwind" fn admit(socket: c_int) {
    let is_ready = || match site().mode() {
        Mode::Unknown => false,
        Mode::Plain | Mode::Copy => true,
        Mode::Site => site().has_caught_up.load(SeqCst),
    };
    // After a switch, the flag is that of the former mode until the applier has read the new one.
    let is_stopped = || site().mode() == Mode::Site && site().is_stopped.load(SeqCst);
    let deadline = state::deadline();
    while !is_ready() && !listeners::is_unix_socket(socket) {
        if Instant::now() >= deadline || is_stopped() {
            let message = format!(
                "this site has not caught up with its journal: {}",
                site().trouble().reason()
            );
            report::fatal(PgSqlErrorCode::ERRCODE_CANNOT_CONNECT_NOW, message, |report| {
                report.set_hint("An administrator can connect through a Unix socket.")
            });
        }
        backend::sleep(None, POLL);
    }
    blockers::install_handler();
    CLIENT.store(socket, SeqCst);
}

/// `secure_read` (be-secure.c 15.18) calls this again whenever the session's latch is set.
unsafe extern "C-unwind" fn recv(socket: c_int, buffer: *mut c_void, length: usize, flags: c_int) -> isize {
    let is_client = socket == CLIENT.load(SeqCst);
    // SAFETY: the caller's arguments, and the client's socket.
    unsafe {
        if is_client && blockers::is_loser() {
            blockers::roll_back_if_idle();
        }
        let received = libc::recv(socket, buffer, length, flags);
        if is_client && received > 0 {
            snapshots::after_input(socket, received as u64);
        }
        received
    }
}

unsafe extern "C-unwind" fn executor_start(query: *mut pg_sys::QueryDesc, flags: c_int) {
    let next = NEXT_START
        .get()
        .copied()
        .flatten()
        .expect("`statements` has registered its hook before");
    // SAFETY: the arguments that this hook was called with.
    unsafe {
        before_statement();
        next(query, flags);
    }
}

/// Raises an error if a statement that reads or writes must not run.
#[pg_guard]
pub unsafe extern "C-unwind" fn before_statement() {
    blockers::raise_if_lost();
    snapshots::before_statement();
    // SAFETY: plain variables of this process. BEGIN has no snapshot, and may still choose another level.
    let is_serializable = unsafe {
        pg_sys::FirstSnapshotSet && pg_sys::XactIsoLevel == pg_sys::XACT_SERIALIZABLE.cast_signed()
    };
    if is_serializable && site().mode() == Mode::Site && site().is_own_database() {
        refuse("the isolation level SERIALIZABLE");
    }
}

/// Gives an error the SQLSTATE that tells the client what has become of its transaction. The client gets it after this hook.
unsafe extern "C-unwind" fn emit_log(error: *mut pg_sys::ErrorData) {
    // SAFETY: PostgreSQL passes the report that it is about to send, in that report's memory context.
    unsafe {
        if (*error).elevel >= pg_sys::PGERROR.cast_signed() && state::try_site().is_some() {
            amend(&mut *error);
        }
        if let Some(next) = NEXT_LOG.get().copied().flatten() {
            next(error);
        }
    }
}

fn amend(error: &mut pg_sys::ErrorData) {
    use PgSqlErrorCode::*;
    let is_interrupt = [ERRCODE_QUERY_CANCELED, ERRCODE_ADMIN_SHUTDOWN]
        .iter()
        .any(|code| *code as c_int == error.sqlerrcode);
    if applier::is_this_process() {
        applier::note_failure(error);
    } else if commit::is_submitted() {
        error.sqlerrcode = ERRCODE_TRANSACTION_RESOLUTION_UNKNOWN as c_int;
    } else if blockers::is_rolled_back() || is_interrupt && blockers::is_loser() {
        let message = c_text(format!("could not serialize access: {}", blockers::REASON).as_bytes());
        error.sqlerrcode = ERRCODE_T_R_SERIALIZATION_FAILURE as c_int;
        // SAFETY: a C string. The report's memory context has room in reserve.
        error.message = unsafe { pg_sys::pstrdup(message.as_ptr()) };
    }
}
