//! Types and fields by the names that they have in PostgreSQL 15.

use std::ffi::c_char;

use pgrx::pg_sys::{self, Oid};
use types::RelFileNode;

/// PostgreSQL's own identifier of a relation's files.
pub type FileNode = pg_sys::RelFileNode;
/// The same with the process that a temporary relation belongs to.
pub type FileNodeBackend = pg_sys::RelFileNodeBackend;
/// The server's counters of transaction IDs and OIDs.
pub type Counters = pg_sys::VariableCacheData;
/// A link of a circular list in shared memory. The list's head is one, too.
pub type ListLink = pg_sys::SHM_QUEUE;

/// The number that no process has.
pub const NO_PROCESS: i32 = pg_sys::InvalidBackendId;

/// The beginning of `Subscription` (`pg_subscription.h` 15.18).
#[repr(C)]
pub struct Subscription {
    pub oid: Oid,
    database: Oid,
    skip_lsn: u64,
    name: *const c_char,
    owner: Oid,
    pub is_enabled: bool,
    options: [u8; 4],
    pub conninfo: *const c_char,
    pub slot_name: *const c_char,
}

pub fn file_node(rel: RelFileNode) -> FileNode {
    FileNode {
        spcNode: rel.spc.into(),
        dbNode: rel.db.into(),
        relNode: rel.rel.into(),
    }
}

pub fn rel_of(node: FileNode) -> RelFileNode {
    RelFileNode {
        spc: node.spcNode.to_u32(),
        db: node.dbNode.to_u32(),
        rel: node.relNode.to_u32(),
    }
}

pub fn rel_of_backend(node: FileNodeBackend) -> RelFileNode {
    rel_of(node.node)
}

pub fn rel_of_buffer(tag: &pg_sys::BufferTag) -> RelFileNode {
    rel_of(tag.rnode)
}

pub fn rel_of_block(block: &pg_sys::DecodedBkpBlock) -> RelFileNode {
    rel_of(block.rnode)
}

pub fn rel_of_relation(relation: &pg_sys::RelationData) -> RelFileNode {
    rel_of(relation.rd_node)
}

pub fn node_of_storage(reln: &pg_sys::SMgrRelationData) -> FileNodeBackend {
    reln.smgr_rnode
}

pub fn counters() -> *mut Counters {
    // SAFETY: a plain variable, set when shared memory is made.
    unsafe { pg_sys::ShmemVariableCache }
}

/// The number of the transaction that a process runs, or zero.
///
/// # Safety
/// `process` must be an element of `ProcGlobal->allProcs`.
pub unsafe fn local_xid(process: *const pg_sys::PGPROC) -> u32 {
    // SAFETY: guaranteed by the caller.
    unsafe { (&raw const (*process).lxid).read_volatile() }
}

/// Whether a living process can run transactions.
///
/// # Safety
/// As for [`local_xid`].
pub unsafe fn has_session(process: *const pg_sys::PGPROC) -> bool {
    // SAFETY: guaranteed by the caller.
    unsafe { (&raw const (*process).backendId).read_volatile() != NO_PROCESS }
}

/// Locks and publishes a virtual transaction ID, as `StartTransaction` (xact.c) does.
///
/// # Safety
/// This process must be a session that holds the lock of no such ID.
pub unsafe fn begin_virtual_transaction(local_xid: u32) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        pg_sys::VirtualXactLockTableInsert(pg_sys::VirtualTransactionId {
            backendId: (*pg_sys::MyProc).backendId,
            localTransactionId: local_xid,
        });
        (*pg_sys::MyProc).lxid = local_xid;
    }
}
