//! Releases the snapshot of a statement that only waits for redo, because redo may be waiting for that snapshot.

use std::ffi::CStr;

use pgrx::pg_sys::{self, NodeTag};

use crate::pg::version;

/// The index of `ProcArrayLock` in `MainLWLockArray` (lwlocknames.h 15.18).
const PROC_ARRAY_LOCK: usize = 4;

unsafe extern "C" {
    /// sinvaladt.h 15.18.
    fn GetNextLocalTransactionId() -> pg_sys::LocalTransactionId;
}

/// Lets redo remove the rows that this session sees, if nothing can read them any longer.
///
/// # Safety
/// `call` must be that of the running SQL function, which must read no rows from now on.
pub unsafe fn release_if_unused(call: pg_sys::FunctionCallInfo) {
    // SAFETY: guaranteed by the caller. The checks for other snapshots are those of COPY FREEZE (`CopyFrom`, copyfrom.c 15.18).
    unsafe {
        if pg_sys::XactIsoLevel >= pg_sys::XACT_REPEATABLE_READ.cast_signed() || !is_whole_statement(call) {
            return;
        }
        pg_sys::InvalidateCatalogSnapshot();
        if !(pg_sys::ThereAreNoPriorRegisteredSnapshots() && pg_sys::ThereAreNoReadyPortals()) {
            return;
        }
        // The next snapshot sets it again (`GetSnapshotData`, procarray.c 15.18).
        let lock = &raw mut (*pg_sys::MainLWLockArray.add(PROC_ARRAY_LOCK)).lock;
        pg_sys::LWLockAcquire(lock, pg_sys::LWLockMode::LW_EXCLUSIVE);
        (*pg_sys::MyProc).xmin = pg_sys::InvalidTransactionId;
        pg_sys::LWLockRelease(lock);
        // If redo has found the conflict already, it waits for the end of the virtual transaction, and does not look at `xmin`
        // again (`ResolveRecoveryConflictWithVirtualXIDs`, standby.c 15.18).
        pg_sys::VirtualXactLockTableCleanup();
        version::begin_virtual_transaction(GetNextLocalTransactionId());
    }
}

/// Whether the client's statement is `SELECT function(…)`, so that nothing is evaluated after this call.
///
/// # Safety
/// `call` must be that of the running SQL function.
unsafe fn is_whole_statement(call: pg_sys::FunctionCallInfo) -> bool {
    // SAFETY: the active portal, its text and its plan live while it runs. A target list consists of `TargetEntry`.
    unsafe {
        let (portal, text) = (pg_sys::ActivePortal, pg_sys::debug_query_string);
        if portal.is_null() || text.is_null() || (*portal).queryDesc.is_null() || (*call).flinfo.is_null() {
            return false;
        }
        let plan = &*(*(*(*portal).queryDesc).plannedstmt).planTree;
        let only_target = plan.targetlist.as_ref().filter(|targets| targets.length == 1);
        // A function's cursor has another text than the client has sent.
        CStr::from_ptr((*portal).sourceText) == CStr::from_ptr(text)
            && plan.type_ == NodeTag::T_Result
            && plan.lefttree.is_null()
            && only_target.is_some_and(|targets| {
                let target = (*targets.elements).ptr_value.cast::<pg_sys::TargetEntry>();
                (*target).expr.cast() == (*(*call).flinfo).fn_expr
            })
    }
}
