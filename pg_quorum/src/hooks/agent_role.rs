//! Keeps the role with which a supervisor's agent logs in. The roles of another server, as `pg_dumpall` writes them, could
//! otherwise lock it out for good.

use std::ffi::CString;

use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, PgSqlErrorCode, pg_sys};

use crate::pg::report;

static ROLE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);

/// Called in `_PG_init`.
pub fn define_setting() {
    GucRegistry::define_string_guc(
        c"pg_quorum.agent_role",
        c"A role that no command may drop, rename, or deprive of SUPERUSER or LOGIN.",
        c"The supervisor sets it for its computes.",
        &ROLE,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

/// Whether the role is a superuser that can log in. Must be called in a transaction.
pub fn is_intact() -> bool {
    let Some(name) = ROLE.get() else { return false };
    let cache = pg_sys::SysCacheIdentifier::AUTHNAME as i32;
    // SAFETY: the cache's key is a C string, and its tuples are rows of pg_authid until they are released.
    unsafe {
        let tuple = pg_sys::SearchSysCache1(cache, name.as_ptr().into());
        if tuple.is_null() {
            return false;
        }
        let role = pg_sys::heap_tuple_get_struct::<pg_sys::FormData_pg_authid>(tuple);
        let is_intact = (*role).rolsuper && (*role).rolcanlogin;
        pg_sys::ReleaseSysCache(tuple);
        is_intact
    }
}

/// Fails a command that has just made the role useless.
pub fn require_intact() {
    // SAFETY: a command's transaction is still open.
    unsafe { pg_sys::CommandCounterIncrement() };
    if !is_intact() {
        let name = ROLE.get().unwrap_or_default().to_string_lossy().into_owned();
        report::error(
            PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
            format!("role \"{name}\" must remain a superuser that can log in"),
            |report| report.set_detail("The supervisor manages this server with it."),
        );
    }
}
