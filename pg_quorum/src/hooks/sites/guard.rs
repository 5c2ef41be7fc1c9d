//! Keeps sessions out of a site whose server lacks `pg_quorum.site_database`. Nothing would capture their writes.
//!
//! A site's SQL database has its volume's UUID in a setting, which PostgreSQL applies at each login. So a server without sites needs
//! no hook for this.

use std::ffi::{CString, c_char, c_void};

use pgrx::pg_sys::{self, GucSource};
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, PgSqlErrorCode, pg_guard};

use crate::pg::report;
use crate::pg::session::nodes::text;
use crate::settings::sites as settings;
use crate::shared;

static VOLUME: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);

/// Called in `_PG_init`.
pub fn define_setting() {
    // SAFETY: the hook is guarded.
    unsafe {
        GucRegistry::define_string_guc_with_hooks(
            c"pg_quorum.site_volume",
            c"The volume in which this SQL database is a site.",
            c"The functions that enable, enroll and disable a site set it.",
            &VOLUME,
            GucContext::Suset,
            GucFlags::default(),
            Some(check),
            None,
            None,
        );
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn check(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    source: GucSource::Type,
) -> bool {
    // SAFETY: PostgreSQL passes the place of a C string or of null.
    if source != GucSource::PGC_S_DATABASE || unsafe { text(*value) } != shared::state().volume.get() {
        return true;
    }
    // SAFETY: a database's settings are applied in a transaction. A parallel worker copies them when it has its database, too.
    let name = unsafe { text(pg_sys::get_database_name(pg_sys::MyDatabaseId)) };
    if settings::database().is_none_or(|known| known.to_string_lossy() != name) {
        report::fatal(
            PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            format!("database \"{name}\" is a site, but pg_quorum.site_database does not name it"),
            |report| {
                report.set_hint("Set it, and restart the server. Use quorum.site_disable() to make the database an ordinary one.")
            },
        );
    }
    true
}
