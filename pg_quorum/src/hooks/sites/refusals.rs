//! Refuses functions whose effect would stay at one site, and relations that no admitted DDL creates.

use std::ffi::{c_int, c_void};
use std::sync::OnceLock;

use pgrx::pg_guard;
use pgrx::pg_sys::{self, ObjectAccessType, Oid};

use super::state::{Mode, site};
use super::{ddl, transaction};
use crate::pg::session::nodes::text;
use crate::pg::sites::refuse;
use crate::settings::sites as settings;

static NEXT: OnceLock<pg_sys::object_access_hook_type> = OnceLock::new();

pub fn register() {
    // SAFETY: in _PG_init, the place where hook variables are set.
    let _ = NEXT.set(unsafe { (&raw mut pg_sys::object_access_hook).replace(Some(object_access)) });
}

/// Every function call passes through here once for each execution of a plan. Has no pgrx guard, and holds nothing that needs dropping.
unsafe extern "C-unwind" fn object_access(
    access: ObjectAccessType::Type,
    catalog: Oid,
    object: Oid,
    column: c_int,
    argument: *mut c_void,
) {
    // SAFETY: the arguments that this hook was called with.
    unsafe {
        match access {
            ObjectAccessType::OAT_NAMESPACE_SEARCH => {}
            ObjectAccessType::OAT_FUNCTION_EXECUTE => check_function(object),
            _ => check_object(access, catalog, object, column, argument),
        }
        if let Some(next) = NEXT.get().copied().flatten() {
            next(access, catalog, object, column, argument);
        }
    }
}

/// Raises an error unless the session accepts that other sites do not see this.
pub fn check_signal(what: &str) {
    if !settings::has_local_signals() && site().mode() == Mode::Site && site().is_own_database() {
        refuse(&format!("{what}, unless pg_quorum.site_local_signals is on"));
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn check_function(function: Oid) {
    // SAFETY: catalog lookups in a transaction.
    let name = unsafe {
        let volatility = pg_sys::func_volatile(function) as u8;
        if volatility != pg_sys::PROVOLATILE_IMMUTABLE {
            ddl::note_mutable_function(function, volatility == pg_sys::PROVOLATILE_VOLATILE);
        }
        if volatility != pg_sys::PROVOLATILE_VOLATILE || function.to_u32() >= pg_sys::FirstGenbkiObjectId {
            return;
        }
        text(pg_sys::get_func_name(function))
    };
    let refused = match name.as_str() {
        "pg_notify" => return check_signal("NOTIFY"),
        name if name.contains("advisory") && !name.contains("unlock") => {
            return check_signal("advisory locks");
        }
        "setval" => "setval",
        "pg_import_system_collations" => "pg_import_system_collations",
        name if name.starts_with("lo_") || name == "lowrite" => "large objects",
        _ => return,
    };
    if transaction::begin_write() {
        refuse(refused);
    }
}

/// # Safety
/// The arguments must be those of the hook.
#[pg_guard]
unsafe extern "C-unwind" fn check_object(
    access: ObjectAccessType::Type,
    catalog: Oid,
    object: Oid,
    column: c_int,
    argument: *mut c_void,
) {
    if ddl::note_object(access, catalog, object, column)
        || (access, catalog) != (ObjectAccessType::OAT_POST_CREATE, pg_sys::RelationRelationId)
    {
        return;
    }
    // SAFETY: guaranteed by the caller. A new relation is in the cache, though not yet in the catalog. VACUUM FULL creates internal ones.
    let is_permanent = unsafe {
        if (*argument.cast::<pg_sys::ObjectAccessPostCreate>()).is_internal {
            return;
        }
        let relation = pg_sys::relation_open(object, pg_sys::AccessShareLock as c_int);
        let persistence = (*(*relation).rd_rel).relpersistence as u8;
        pg_sys::relation_close(relation, pg_sys::NoLock as c_int);
        persistence != pg_sys::RELPERSISTENCE_TEMP
    };
    if is_permanent && transaction::begin_write() {
        refuse("CREATE TABLE AS, SELECT INTO and materialized views");
    }
}
