//! Counts this backend's client, and defines the settings with which an agent stops an idle server without losing a client:
//! it sets `pg_quorum.admission`, and then reads `pg_quorum.activity`. Unlike functions, settings exist in every database.

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::sync::atomic::Ordering;
use std::sync::{Once, OnceLock};

use pgrx::guc::GucEnum;
use pgrx::pg_sys::GucSource;
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, pg_guard, pg_sys};
use proxy_header::Header;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use crate::pg::session::connection::{self, Connection};
use crate::pg::session::statement_totals;
use crate::pg::{config, server};
use crate::shared::{self, Admission, ClientCounts, ClientSlot, RoleHash, shmem};

static ADMISSION: GucSetting<Admission> = GucSetting::<Admission>::new(Admission::Open);
static ACTIVITY: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static STATEMENTS: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static POLICY_SIZING: GucSetting<bool> = GucSetting::<bool>::new(false);
static IGNORED_ROLES: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);

struct Login {
    role: RoleHash,
    is_reader: bool,
}

static LOGIN: OnceLock<Login> = OnceLock::new();

thread_local! {
    /// The admission that this session has entered in shared memory.
    static APPLIED: Cell<Admission> = const { Cell::new(Admission::Open) };
}

#[derive(Serialize)]
struct Activity {
    is_replica: bool,
    is_changing_role: bool,
    #[serde(flatten)]
    clients: ClientCounts,
    link_pid: Option<u32>,
    commits: u64,
    commit_wait_us: u64,
    cache_hits: u64,
    cache_misses: u64,
}

/// Called in `_PG_init`.
pub fn define_settings() {
    // SAFETY: the hooks are guarded, and the one that assigns raises no ERROR.
    unsafe {
        GucRegistry::define_string_guc_with_hooks(
            c"pg_quorum.ignored_roles",
            c"Roles whose connections do not count in pg_quorum.activity.",
            c"Names as in SQL, separated by commas.",
            &IGNORED_ROLES,
            GucContext::Sighup,
            GucFlags::default(),
            Some(check_roles),
            None,
            None,
        );
        GucRegistry::define_enum_guc_with_hooks(
            c"pg_quorum.admission",
            c"Makes the whole server refuse new TCP clients until this session ends.",
            c"With closed, every server refuses them; with draining, only a replica.",
            &ADMISSION,
            GucContext::Suset,
            GucFlags::DISALLOW_IN_FILE,
            Some(check_admission),
            Some(assign_admission),
            None,
        );
        GucRegistry::define_string_guc_with_hooks(
            c"pg_quorum.activity",
            c"Shows the server's clients and idle time as JSON.",
            c"",
            &ACTIVITY,
            GucContext::Internal,
            GucFlags::SUPERUSER_ONLY | GucFlags::NO_SHOW_ALL | GucFlags::DISALLOW_IN_FILE,
            None,
            None,
            Some(show_activity),
        );
        GucRegistry::define_string_guc_with_hooks(
            c"pg_quorum.statements",
            c"Shows the main figures of pg_stat_statements as JSON.",
            c"It needs that library in shared_preload_libraries, but not its extension.",
            &STATEMENTS,
            GucContext::Internal,
            GucFlags::SUPERUSER_ONLY | GucFlags::NO_SHOW_ALL | GucFlags::DISALLOW_IN_FILE,
            None,
            None,
            Some(show_statements),
        );
    }
    GucRegistry::define_bool_guc(
        c"pg_quorum.policy_sizing",
        c"Makes the defaults for memory follow the maximum of a managed database's policy.",
        c"Only the compute's agent reads it. New databases have it on.",
        &POLICY_SIZING,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

/// Counts this backend as a pending login. Returns false if admission is closed, or the postmaster accepts no connection.
pub fn try_admit() -> bool {
    let shared = shared::state();
    leave_at_exit();
    own_slot().is_some_and(|slot| shared.clients.try_admit(slot, shared.is_replica()))
}

/// Counts a TCP client after its authentication. Returns false if it must be refused. One with a header has been admitted already.
pub fn try_log_in(header: Option<&Header>) -> bool {
    let connection = Connection::current().expect("an authenticated backend has a connection");
    let slot = own_slot().expect("an authenticated backend is not a dead-end child");
    if connection::is_physical_wal_sender() {
        slot.clear();
        return true;
    }
    let role = RoleHash::of(connection.role().to_bytes());
    if !ignored_roles().contains(&role) {
        if header.is_none() && !try_admit() {
            return false;
        }
        shared::state().clients.count_login();
    }
    let is_reader = header.is_some_and(|header| header.is_reader);
    let _ = LOGIN.set(Login { role, is_reader });
    leave_at_exit();
    slot.log_in(role, is_reader);
    true
}

fn own_slot() -> Option<&'static ClientSlot> {
    shmem::client_slots().get(connection::child_index()?)
}

fn ignored_roles() -> Vec<RoleHash> {
    let names = IGNORED_ROLES
        .get()
        .and_then(|list| config::split_identifiers(&list));
    names
        .iter()
        .flatten()
        .map(|name| RoleHash::of(name.to_bytes()))
        .collect()
}

fn leave_at_exit() {
    static REGISTERED: Once = Once::new();
    // SAFETY: only this kind of callback is allowed before the startup packet. A backend still has its shared memory when it runs.
    REGISTERED.call_once(|| unsafe { pg_sys::on_proc_exit(Some(leave), pg_sys::Datum::from(0)) });
}

#[pg_guard]
unsafe extern "C-unwind" fn leave(_code: c_int, _argument: pg_sys::Datum) {
    let clients = &shared::state().clients;
    // A shutdown may end this session before a backend that is just reading a header.
    if APPLIED.get() != Admission::Open && !server::is_stopping() {
        clients.change_admission(APPLIED.replace(Admission::Open), Admission::Open);
    }
    if LOGIN
        .get()
        .is_some_and(|login| !ignored_roles().contains(&login.role))
    {
        clients.restart_idle_time();
    }
    if let Some(slot) = own_slot() {
        slot.clear();
    }
    if LOGIN.get().is_some_and(|login| login.is_reader) {
        clients.add_reader_cpu_time(
            clock_gettime(ClockId::ProcessCPUTime)
                .try_into()
                .unwrap_or_default(),
        );
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn check_roles(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: GucSource::Type,
) -> bool {
    // SAFETY: PostgreSQL passes the place of a C string or of null.
    if unsafe { (*value).is_null() || config::split_identifiers(CStr::from_ptr(*value)).is_some() } {
        return true;
    }
    refuse_value(c"Expected names of roles, separated by commas.")
}

/// A value in a file, or for a role or a database, would lock clients out with no session to end.
#[pg_guard]
unsafe extern "C-unwind" fn check_admission(
    value: *mut c_int,
    _extra: *mut *mut c_void,
    source: GucSource::Type,
) -> bool {
    // SAFETY: PostgreSQL passes the place of the new value.
    if unsafe { *value } == Admission::Open.to_ordinal() || source == GucSource::PGC_S_SESSION {
        return true;
    }
    refuse_value(c"Only SET in a session can close admission.")
}

pub(super) fn refuse_value(detail: &'static CStr) -> bool {
    // SAFETY: the caller of a check hook only reads the text (`call_enum_check_hook`, guc.c 15.20).
    unsafe { pg_sys::GUC_check_errdetail_string = detail.as_ptr().cast_mut() };
    false
}

#[pg_guard]
unsafe extern "C-unwind" fn assign_admission(value: c_int, _extra: *mut c_void) {
    let admission = Admission::from_ordinal(value);
    if admission != APPLIED.get() {
        leave_at_exit();
        shared::state()
            .clients
            .change_admission(APPLIED.replace(admission), admission);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn show_activity() -> *const c_char {
    let activity = shared::try_state().map(|shared| Activity {
        is_replica: shared.is_replica(),
        is_changing_role: shared.is_changing_role(),
        clients: shared.clients.count(&ignored_roles()),
        link_pid: Some(shared.link_pid.load(Ordering::Relaxed)).filter(|pid| *pid != 0),
        commits: shared.counters.commit_waits.load(Ordering::Relaxed),
        commit_wait_us: shared.counters.commit_wait.total().as_micros() as u64,
        cache_hits: shared.counters.cache_hits.total(),
        cache_misses: shared.counters.cache_misses.load(Ordering::Relaxed),
    });
    show_json(&activity)
}

#[pg_guard]
unsafe extern "C-unwind" fn show_statements() -> *const c_char {
    show_json(&statement_totals::read())
}

fn show_json(value: &impl Serialize) -> *const c_char {
    let json = serde_json::to_vec(value).expect("numbers, booleans and texts are valid JSON");
    // SAFETY: this many bytes are copied into the command's memory.
    unsafe { pg_sys::pnstrdup(json.as_ptr().cast(), json.len()) }
}
