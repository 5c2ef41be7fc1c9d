//! The checks of `InitializeSessionUserId` and `CheckMyDatabase` (miscinit.c and postinit.c 15.20), before the login is complete.
//!
//! No database has been selected, so only the shared catalogs can be read, and not through the indexes of `pg_database`.

use std::ffi::CStr;
use std::ptr::{null, null_mut};

use pgrx::IntoDatum;
use pgrx::pg_sys::{self, Oid};
use proxy_header::{Obstacle, ProbeAnswer};

use super::connection::Connection;

const READ_LOCK: i32 = pg_sys::AccessShareLock.cast_signed();

/// Must be called in the transaction of the authentication.
pub fn examine(connection: Connection) -> ProbeAnswer {
    let (role, mut detail) = (connection.role(), null());
    // SAFETY: the caller has a transaction. The verifier is null or a C string, and the setting is a C string.
    unsafe {
        let verifier = pg_sys::get_role_password(role.as_ptr(), &raw mut detail).as_ref();
        let version = pg_sys::GetConfigOption(c"server_version_num".as_ptr(), false, false);
        ProbeAnswer {
            server_version: CStr::from_ptr(version)
                .to_string_lossy()
                .parse()
                .unwrap_or_default(),
            max_connections: pg_sys::MaxConnections.unsigned_abs(),
            obstacle: find_obstacle(role, connection.database()),
            verifier: verifier.map_or_else(Vec::new, |text| CStr::from_ptr(text).to_bytes().to_vec()),
        }
    }
}

fn find_obstacle(role: &CStr, database: &CStr) -> Option<Obstacle> {
    let Some(role) = role_with_login(role) else {
        return Some(Obstacle::NoLogin);
    };
    let database = match find_database(database) {
        None => return Some(Obstacle::NoDatabase),
        Some((_, false)) => return Some(Obstacle::ClosedDatabase),
        Some((database, true)) => database,
    };
    let arguments = [role.into_datum(), database.into_datum(), "CONNECT".into_datum()];
    // SAFETY: the function takes these types.
    let may_connect = unsafe { pgrx::direct_function_call(pg_sys::has_database_privilege_id_id, &arguments) };
    (may_connect != Some(true)).then_some(Obstacle::NoPrivilege)
}

fn role_with_login(name: &CStr) -> Option<Oid> {
    let cache = pg_sys::SysCacheIdentifier::AUTHNAME as i32;
    // SAFETY: the cache's key is a C string, and its tuples are rows of pg_authid until they are released.
    unsafe {
        let tuple = pg_sys::SearchSysCache1(cache, name.as_ptr().into());
        if tuple.is_null() {
            return None;
        }
        let role = &*pg_sys::heap_tuple_get_struct::<pg_sys::FormData_pg_authid>(tuple);
        let found = role.rolcanlogin.then_some(role.oid);
        pg_sys::ReleaseSysCache(tuple);
        found
    }
}

/// Also returns whether it allows connections.
fn find_database(name: &CStr) -> Option<(Oid, bool)> {
    // SAFETY: in a transaction, whose abort releases all of this. A tuple is valid until the next one is read.
    unsafe {
        let relation = pg_sys::table_open(pg_sys::DatabaseRelationId, READ_LOCK);
        let scan = pg_sys::systable_beginscan(relation, Oid::INVALID, false, null_mut(), 0, null_mut());
        let found = std::iter::repeat_with(|| pg_sys::systable_getnext(scan))
            .take_while(|tuple| !tuple.is_null())
            .map(|tuple| &*pg_sys::heap_tuple_get_struct::<pg_sys::FormData_pg_database>(tuple))
            .find(|row| CStr::from_ptr(row.datname.data.as_ptr()) == name)
            .map(|row| (row.oid, row.datallowconn));
        pg_sys::systable_endscan(scan);
        pg_sys::table_close(relation, READ_LOCK);
        found
    }
}
