//! The relation files and databases that the catalogs own, and drops of those that they do not.

use std::collections::HashSet;
use std::ptr::null_mut;

use pgrx::pg_sys::{self, Oid};
use pgrx::{IntoDatum, Spi};
use types::{DatabaseKey, RelFileNode};

const READ_LOCK: pg_sys::LOCKMODE = pg_sys::AccessShareLock as pg_sys::LOCKMODE;
/// `dbcommands_xlog.h` 15.18, 17.12 and 18.6.
const XLOG_DBASE_DROP: u8 = 0x20;

unsafe extern "C-unwind" {
    /// `md.h` 15.18.
    fn ForgetDatabaseSyncRequests(database: Oid);
}

/// Returns this session's database, in its default tablespace.
pub fn current_database() -> DatabaseKey {
    // SAFETY: plain variables of this process.
    let (spc, db) = unsafe { (pg_sys::MyDatabaseTableSpace, pg_sys::MyDatabaseId) };
    DatabaseKey {
        spc: spc.to_u32(),
        db: db.to_u32(),
    }
}

/// Takes the next value of the counter from which the numbers of new files come.
pub fn next_oid() -> u32 {
    // SAFETY: in a session; an ERROR becomes an unwinding panic.
    unsafe { pg_sys::GetNewObjectId() }.to_u32()
}

/// Raises an ERROR during recovery, and in a read-only transaction if `is_writing`. Returns whether this transaction has written.
pub fn check_session(function: &std::ffi::CStr, is_writing: bool) -> bool {
    // SAFETY: in a transaction; an ERROR becomes an unwinding panic.
    unsafe {
        pg_sys::PreventCommandDuringRecovery(function.as_ptr());
        if is_writing {
            pg_sys::PreventCommandIfReadOnly(function.as_ptr());
        }
        pg_sys::GetTopTransactionIdIfAny() != pg_sys::InvalidTransactionId
    }
}

/// Returns the files that `pg_class` and the relation maps name, for this database and the shared catalogs.
pub fn owned_relations() -> HashSet<RelFileNode> {
    let database = current_database();
    let columns = |tuple| {
        // SAFETY: a row of pg_class, whose first columns have this layout.
        unsafe {
            let row = pg_sys::GETSTRUCT(tuple).cast::<pg_sys::FormData_pg_class>();
            (
                (*row).oid,
                (*row).reltablespace,
                (*row).relfilenode,
                (*row).relisshared,
            )
        }
    };
    let file = |(oid, spc, number, is_shared): (Oid, Oid, Oid, bool)| {
        let number = match number {
            // SAFETY: the function takes one OID. It reads the relation map, and returns null for a relation without a file.
            Oid::INVALID => unsafe {
                pgrx::direct_function_call::<Oid>(pg_sys::pg_relation_filenode, &[oid.into_datum()])?
            },
            number => number,
        };
        Some(RelFileNode {
            spc: if spc == Oid::INVALID {
                database.spc
            } else {
                spc.to_u32()
            },
            db: if is_shared { 0 } else { database.db },
            rel: number.to_u32(),
        })
    };
    scan(pg_sys::RelationRelationId, columns)
        .into_iter()
        .filter_map(file)
        .collect()
}

/// Returns the databases that `pg_database` names.
pub fn owned_databases() -> HashSet<u32> {
    // SAFETY: a row of pg_database, which begins with its OID.
    let oid = |tuple| unsafe { *pg_sys::GETSTRUCT(tuple).cast::<u32>() };
    scan(pg_sys::DatabaseRelationId, oid).into_iter().collect()
}

/// Reads the rows of a catalog, including those of running and prepared transactions. A dirty scan can miss a row whose update
/// commits meanwhile, so a second one follows, with a snapshot from after the first.
fn scan<T>(catalog: Oid, read: impl Fn(pg_sys::HeapTuple) -> T) -> Vec<T> {
    let mut rows = Vec::new();
    let mut dirty = pg_sys::SnapshotData {
        snapshot_type: pg_sys::SnapshotType::SNAPSHOT_DIRTY,
        ..Default::default()
    };
    // SAFETY: in a transaction, whose abort releases all of this. Each snapshot outlives its scan.
    unsafe {
        let relation = pg_sys::table_open(catalog, READ_LOCK);
        let mut add_rows = |snapshot| {
            let scan = pg_sys::systable_beginscan(relation, Oid::INVALID, false, snapshot, 0, null_mut());
            let tuples = std::iter::repeat_with(|| pg_sys::systable_getnext(scan));
            rows.extend(tuples.take_while(|tuple| !tuple.is_null()).map(&read));
            pg_sys::systable_endscan(scan);
        };
        add_rows(&raw mut dirty);
        let latest = pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot());
        add_rows(latest);
        pg_sys::UnregisterSnapshot(latest);
        pg_sys::table_close(relation, READ_LOCK);
        // For the relation maps.
        pg_sys::AcceptInvalidationMessages();
    }
    rows
}

/// Waits for the running transactions that may have created a file in this database or for a shared catalog. Each of them has more
/// than a reader's lock on some relation. A plain `VACUUM` creates no relation. `CREATE INDEX CONCURRENTLY` has only a vacuum's lock
/// while it waits for this session's snapshot, but locks `pg_class` before it creates its file (`index_create`, index.c 15.18).
pub fn wait_for_writers() {
    let query = format!(
        "SELECT array_agg(DISTINCT virtualtransaction) FROM pg_catalog.pg_locks
         WHERE locktype = 'relation' AND database IN (0, {}) AND pid IS NOT NULL AND mode NOT IN ('AccessShareLock', 'RowShareLock', 'ShareUpdateExclusiveLock')",
        current_database().db
    );
    let writers = Spi::connect(|client| client.select(&query, None, &[])?.first().get_one::<Vec<String>>());
    let writers = writers.expect("the query returns one array").unwrap_or_default();
    // SAFETY: the array has `count` elements. Each is a process number and a local ID, whose field names differ between versions.
    unsafe {
        let mut count = 0;
        let running = pg_sys::GetCurrentVirtualXIDs(
            pg_sys::InvalidTransactionId,
            false,
            true,
            pg_sys::PROC_IN_VACUUM.cast_signed(),
            &raw mut count,
        );
        for id in std::slice::from_raw_parts(running, count as usize) {
            let [process, local] = std::mem::transmute::<pg_sys::VirtualTransactionId, [u32; 2]>(*id);
            if writers.contains(&format!("{process}/{local}")) {
                pg_sys::VirtualXactLock(*id, true);
            }
        }
    }
}

/// Makes this transaction's commit drop all forks of a relation, as after `DROP TABLE`.
pub fn drop_at_commit(file: RelFileNode) {
    let mut relation = pg_sys::RelationData {
        rd_backend: -1,
        ..Default::default()
    };
    // SAFETY: the struct begins with these three numbers in all versions. `RelationDropStorage` (storage.c 15.18) reads only them, the
    // backend, and the null `rd_smgr`. A commit record needs a transaction ID.
    unsafe {
        (&raw mut relation)
            .cast::<[u32; 3]>()
            .write([file.spc, file.db, file.rel]);
        pg_sys::GetCurrentTransactionId();
        pg_sys::RelationDropStorage(&raw mut relation);
    }
}

/// Keeps others from creating, moving or dropping a database until this transaction ends, and waits for those that do.
pub fn lock_databases() {
    // SAFETY: in a transaction.
    unsafe {
        pg_sys::LockRelationOid(
            pg_sys::DatabaseRelationId,
            pg_sys::ShareRowExclusiveLock as pg_sys::LOCKMODE,
        )
    }
}

/// Logs the removal of the directory of a database that does not exist, like `dropdb` (dbcommands.c 15.18).
pub fn log_database_drop(database: DatabaseKey) {
    // xl_dbase_drop_rec: the database, and the number and the OIDs of its tablespaces.
    let mut body = [database.db, 1, database.spc];
    // SAFETY: in a transaction on a writer. Nothing uses this database, and the body outlives the insertion.
    unsafe {
        pg_sys::GetCurrentTransactionId();
        pg_sys::DropDatabaseBuffers(database.db.into());
        pg_sys::ffi::pg_guard_ffi_boundary(|| ForgetDatabaseSyncRequests(database.db.into()));
        pg_sys::XLogBeginInsert();
        pg_sys::XLogRegisterData(body.as_mut_ptr().cast(), size_of_val(&body) as _);
        pg_sys::XLogFlush(pg_sys::XLogInsert(
            pg_sys::RmgrIds::RM_DBASE_ID as u8,
            XLOG_DBASE_DROP | pg_sys::XLR_SPECIAL_REL_UPDATE as u8,
        ));
    }
}
