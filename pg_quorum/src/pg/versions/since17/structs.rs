//! Types and fields by the names that they have in PostgreSQL 17 and 18.

use std::ffi::c_char;

use pgrx::pg_sys::{self, Oid};
use types::RelFileNode;

/// PostgreSQL's own identifier of a relation's files.
pub type FileNode = pg_sys::RelFileLocator;
/// The same with the process that a temporary relation belongs to.
pub type FileNodeBackend = pg_sys::RelFileLocatorBackend;
/// The server's counters of transaction IDs and OIDs.
pub type Counters = pg_sys::TransamVariablesData;
/// A link of a circular list in shared memory. The list's head is one, too.
pub type ListLink = pg_sys::dlist_node;

/// The number that no process has.
pub const NO_PROCESS: i32 = pg_sys::INVALID_PROC_NUMBER;

/// The beginning of `Subscription` (`pg_subscription.h` 17.12).
#[repr(C)]
pub struct Subscription {
    pub oid: Oid,
    database: Oid,
    skip_lsn: u64,
    name: *const c_char,
    owner: Oid,
    is_owner_superuser: bool,
    pub is_enabled: bool,
    options: [u8; 7],
    pub conninfo: *const c_char,
    pub slot_name: *const c_char,
}

pub fn file_node(rel: RelFileNode) -> FileNode {
    FileNode {
        spcOid: rel.spc.into(),
        dbOid: rel.db.into(),
        relNumber: rel.rel.into(),
    }
}

pub fn rel_of(node: FileNode) -> RelFileNode {
    RelFileNode {
        spc: node.spcOid.to_u32(),
        db: node.dbOid.to_u32(),
        rel: node.relNumber.to_u32(),
    }
}

pub fn rel_of_backend(node: FileNodeBackend) -> RelFileNode {
    rel_of(node.locator)
}

pub fn rel_of_buffer(tag: &pg_sys::BufferTag) -> RelFileNode {
    RelFileNode {
        spc: tag.spcOid.to_u32(),
        db: tag.dbOid.to_u32(),
        rel: tag.relNumber.to_u32(),
    }
}

pub fn rel_of_block(block: &pg_sys::DecodedBkpBlock) -> RelFileNode {
    rel_of(block.rlocator)
}

pub fn rel_of_relation(relation: &pg_sys::RelationData) -> RelFileNode {
    rel_of(relation.rd_locator)
}

pub fn node_of_storage(reln: &pg_sys::SMgrRelationData) -> FileNodeBackend {
    reln.smgr_rlocator
}

pub fn counters() -> *mut Counters {
    // SAFETY: a plain variable, set when shared memory is made.
    unsafe { pg_sys::TransamVariables }
}

/// The number of the transaction that a process runs, or zero.
///
/// # Safety
/// `process` must be an element of `ProcGlobal->allProcs`.
pub unsafe fn local_xid(process: *const pg_sys::PGPROC) -> u32 {
    // SAFETY: guaranteed by the caller.
    unsafe { (&raw const (*process).vxid.lxid).read_volatile() }
}

/// Whether a living process can run transactions. Its number does not show that: `InitProcess` (proc.c 17.12) gives one to
/// every worker.
///
/// # Safety
/// As for [`local_xid`].
pub unsafe fn has_session(process: *const pg_sys::PGPROC) -> bool {
    // SAFETY: guaranteed by the caller.
    unsafe {
        (&raw const (*process).databaseId).read_volatile() != Oid::INVALID
            || (&raw const (*process).roleId).read_volatile() != Oid::INVALID
            || local_xid(process) != 0
    }
}

/// Locks and publishes a virtual transaction ID, as `StartTransaction` (xact.c) does.
///
/// # Safety
/// This process must be a session that holds the lock of no such ID.
pub unsafe fn begin_virtual_transaction(local_xid: u32) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        pg_sys::VirtualXactLockTableInsert(pg_sys::VirtualTransactionId {
            procNumber: (*pg_sys::MyProc).vxid.procNumber,
            localTransactionId: local_xid,
        });
        (*pg_sys::MyProc).vxid.lxid = local_xid;
    }
}
