//! Keeps the background workers of a copy away from other servers, until its owner allows them.
//!
//! A clone or a restored volume has its original's jobs, peers and foreign servers. Workers still run there, but their libraries' `connect`
//! and the server's `popen` fail. With Citus this holds for sessions too, because any statement may reach the original's shards.
//! PostgreSQL's own workers are exempt: see [`super::subscriptions`].
//!
//! A copy inherits `pg_quorum.allow_workers`, so the saved value is not `on` but the system identifier for which it holds.

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use pgdata::configuration::{PRELOAD, libraries};
use pgrx::pg_sys::{self, GucSource};
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, PgLogLevel, PgSqlErrorCode, pg_guard};
use types::COPY_IDENTIFIERS;

use super::activity::refuse_value;
use crate::os::elf::{ElfError, MainProgram};
use crate::os::libraries::replace_imports;
use crate::os::patch::{self, Patch};
use crate::pg::session::nodes::{list_cells, text};
use crate::pg::{config, report};

const NAME: &CStr = c"pg_quorum.allow_workers";
/// Stand for the values `auto` and `off`. Neither is a system identifier.
const AUTO: u64 = 0;
const OFF: u64 = 1;

static SETTING: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(Some(c"auto"));
/// The setting's value, for any thread of a library.
static ALLOWED: AtomicU64 = AtomicU64::new(AUTO);
static HAS_CITUS: AtomicBool = AtomicBool::new(false);
static HAS_WARNED: AtomicBool = AtomicBool::new(false);

unsafe extern "C" {
    /// Only reads shared memory. Unlike pgrx's wrapper, it may be called on any thread.
    fn GetSystemIdentifier() -> u64;
}

/// Called in `_PG_init`.
pub fn define_setting() {
    // SAFETY: the hooks are guarded, and the one that assigns raises no ERROR.
    unsafe {
        GucRegistry::define_string_guc_with_hooks(
            NAME,
            c"Lets the background workers of extensions connect to other servers, and run programs.",
            c"With auto, they may unless the volume is a branch, clone or restore. Copies do not inherit on.",
            &SETTING,
            GucContext::Sighup,
            GucFlags::default(),
            Some(check),
            Some(assign),
            Some(show),
        );
    }
}

fn parse(value: &str) -> Option<u64> {
    match value.to_ascii_lowercase().as_str() {
        "auto" => Some(AUTO),
        "off" | "false" | "no" | "0" => Some(OFF),
        number => number.parse().ok().filter(|cluster| *cluster > OFF),
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn check(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: GucSource::Type,
) -> bool {
    // SAFETY: PostgreSQL passes the place of a C string or of null.
    parse(&unsafe { text(*value) }).is_some()
        || refuse_value(c"Expected auto, off or a system identifier. Only ALTER SYSTEM accepts on.")
}

#[pg_guard]
unsafe extern "C-unwind" fn assign(value: *const c_char, _extra: *mut c_void) {
    // SAFETY: PostgreSQL passes a C string or null.
    ALLOWED.store(parse(&unsafe { text(value) }).unwrap_or(AUTO), Ordering::Relaxed);
}

#[pg_guard]
unsafe extern "C-unwind" fn show() -> *const c_char {
    // SAFETY: a plain variable. `postgres -C` has no shared memory.
    match unsafe { pg_sys::IsUnderPostmaster }.then(is_allowed) {
        Some(true) => c"on".as_ptr(),
        Some(false) => c"off".as_ptr(),
        None => c"auto".as_ptr(),
    }
}

/// Only for children of the postmaster.
fn is_allowed() -> bool {
    // SAFETY: sessions and background workers have shared memory.
    let cluster = unsafe { GetSystemIdentifier() };
    let allowed = ALLOWED.load(Ordering::Relaxed);
    allowed == cluster || (allowed != OFF && !COPY_IDENTIFIERS.contains(&cluster))
}

/// Replaces `on` in an `ALTER SYSTEM` of the setting with the system identifier.
///
/// # Safety
/// `statement` must point to a statement whose node is an AlterSystemStmt.
pub unsafe fn bind_to_cluster(statement: *mut *mut pg_sys::PlannedStmt) {
    // SAFETY: guaranteed by the caller; a copy is changed, since the tree may be shared with a plan cache.
    unsafe {
        let set = (*(**statement).utilityStmt.cast::<pg_sys::AlterSystemStmt>()).setstmt;
        let name = NAME.to_string_lossy();
        if !text((*set).name).eq_ignore_ascii_case(&name) {
            return;
        }
        let value = text(pg_sys::ExtractSetVariableArgs(set)).to_ascii_lowercase();
        if ["on", "true", "yes", "1"].contains(&value.as_str()) {
            let command = format!("ALTER SYSTEM SET {name} = '{}'", GetSystemIdentifier());
            let command = CString::new(command).expect("a command without zeros");
            for parsed in list_cells(pg_sys::pg_parse_query(command.as_ptr())) {
                *statement = pg_sys::copyObjectImpl((*statement).cast()).cast();
                (**statement).utilityStmt = (*parsed.cast::<pg_sys::RawStmt>()).stmt;
            }
        }
    }
}

/// Finds the server's import slot of `popen`. Called in `_PG_init`.
///
/// # Errors
/// The server does not import it.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    program.replace_import("popen", popen as *const () as usize)
}

/// Guards the preloaded libraries. Called in `shmem_startup_hook`.
pub fn guard_preloaded() {
    let is_citus = |name: &str| name.trim_end_matches(".so").rsplit('/').next() == Some("citus");
    HAS_CITUS.store(libraries(&config::get(PRELOAD)).any(is_citus), Ordering::Relaxed);
    guard_libraries();
}

/// Guards a library that this process has just loaded.
pub fn guard_loaded() {
    if is_unattended() {
        guard_libraries();
    }
}

fn guard_libraries() {
    let patches = replace_imports(libc::connect as *const () as usize, connect as *const () as usize);
    if !patches.is_empty()
        && let Err(error) = patch::apply(&patches)
    {
        report::fatal(
            PgSqlErrorCode::ERRCODE_INTERNAL_ERROR,
            format!("pg_quorum could not guard the connections of a library: {error}"),
            |report| report,
        );
    }
}

/// Whether the setting applies to this process.
fn is_unattended() -> bool {
    // SAFETY: both variables are set at the start of the process, and a worker's library name is a C string.
    unsafe {
        match pg_sys::MyBgworkerEntry.as_ref() {
            Some(worker) => {
                ![c"postgres", c"pg_quorum"].contains(&CStr::from_ptr(worker.bgw_library_name.as_ptr()))
            }
            None => {
                HAS_CITUS.load(Ordering::Relaxed) && pg_sys::MyBackendType == pg_sys::BackendType::B_BACKEND
            }
        }
    }
}

/// Decides on a call, and sets `errno` if it must fail.
fn is_refused() -> bool {
    if !is_unattended() || is_allowed() {
        return false;
    }
    // SAFETY: no preconditions.
    let is_main_thread = unsafe { libc::gettid() == libc::getpid() };
    if is_main_thread && !HAS_WARNED.swap(true, Ordering::Relaxed) {
        // SAFETY: a plain variable. An interrupt must not jump out of the calling library.
        unsafe { pg_sys::InterruptHoldoffCount += 1 };
        report::log(
            PgLogLevel::WARNING,
            PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
            "pg_quorum: this process may not connect to other servers or run programs",
            |report| {
                report
                    .set_detail("The workers of a branch, clone or restore could act on its original's servers.")
                    .set_hint("Check the jobs and peers of your extensions, and then set pg_quorum.allow_workers to on.")
            },
        );
        // SAFETY: as above.
        unsafe { pg_sys::InterruptHoldoffCount -= 1 };
    }
    // SAFETY: this thread's own variable.
    unsafe { *libc::__errno_location() = libc::EACCES };
    true
}

unsafe extern "C" fn connect(
    socket: c_int,
    address: *const libc::sockaddr,
    length: libc::socklen_t,
) -> c_int {
    if is_refused() {
        return -1;
    }
    // SAFETY: the caller's arguments.
    unsafe { libc::connect(socket, address, length) }
}

unsafe extern "C" fn popen(command: *const c_char, mode: *const c_char) -> *mut libc::FILE {
    if is_refused() {
        return std::ptr::null_mut();
    }
    // SAFETY: the caller's arguments.
    unsafe { libc::popen(command, mode) }
}
