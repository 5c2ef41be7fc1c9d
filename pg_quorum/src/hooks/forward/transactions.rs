//! The ends of transactions and subtransactions, on the replica and in the companion.

use std::ffi::c_void;
use std::ptr::null_mut;

use pgrx::pg_guard;
use pgrx::pg_sys::{self, ResourceReleasePhase, SubTransactionId, SubXactEvent, XactEvent};

use super::{error_of, errors};
use crate::forward::{refusal, replay, routing, session, writer};
use crate::pg::forward::{plans, remote_report};

/// Registers the callbacks. Called in `_PG_init` before all others are registered, because they run in reverse order. So no other
/// callback of this library can fail after the writer's commit, and the companion reports a commit after its wait for the quorum.
pub fn register() {
    // SAFETY: in _PG_init; the library is never unloaded.
    unsafe {
        pg_sys::RegisterXactCallback(Some(at_transaction_event), null_mut());
        pg_sys::RegisterSubXactCallback(Some(at_subtransaction_event), null_mut());
    }
}

unsafe extern "C-unwind" fn at_transaction_event(event: XactEvent::Type, _argument: *mut c_void) {
    // SAFETY: this frame has no guard and nothing to drop.
    unsafe {
        if writer::is_companion() {
            in_companion(event);
        } else if routing::may_forward() {
            remote_report::throw(on_replica(event));
        }
    }
    if [XactEvent::XACT_EVENT_COMMIT, XactEvent::XACT_EVENT_ABORT].contains(&event) {
        routing::end_transaction(event == XactEvent::XACT_EVENT_COMMIT);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn in_companion(event: XactEvent::Type) {
    match event {
        XactEvent::XACT_EVENT_PRE_COMMIT => writer::report_changes(),
        XactEvent::XACT_EVENT_COMMIT => writer::report_outcome(true),
        XactEvent::XACT_EVENT_ABORT => writer::report_outcome(false),
        _ => {}
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn on_replica(event: XactEvent::Type) -> *mut pg_sys::ErrorData {
    static RELEASE_CALLBACK: std::sync::Once = std::sync::Once::new();
    if routing::is_moved() {
        // SAFETY: the library is never unloaded.
        RELEASE_CALLBACK.call_once(|| unsafe {
            pg_sys::RegisterResourceReleaseCallback(Some(after_release), null_mut())
        });
    }
    plans::invalidate_placeholders();
    match event {
        XactEvent::XACT_EVENT_PRE_COMMIT => {
            refusal::repeat();
            return error_of(session::commit());
        }
        XactEvent::XACT_EVENT_COMMIT => session::after_commit(),
        XactEvent::XACT_EVENT_ABORT => session::abort(),
        _ => {}
    }
    null_mut()
}

unsafe extern "C-unwind" fn at_subtransaction_event(
    event: SubXactEvent::Type,
    _own: SubTransactionId,
    _parent: SubTransactionId,
    _argument: *mut c_void,
) {
    #[pg_guard]
    unsafe extern "C-unwind" fn handle(event: SubXactEvent::Type) {
        match event {
            SubXactEvent::SUBXACT_EVENT_COMMIT_SUB => session::release_savepoint(),
            SubXactEvent::SUBXACT_EVENT_ABORT_SUB => session::roll_back_savepoint(),
            _ => {}
        }
    }
    if event == SubXactEvent::SUBXACT_EVENT_START_SUB && (writer::is_companion() || routing::may_forward()) {
        errors::watch();
    } else if routing::may_forward() {
        // SAFETY: no preconditions.
        unsafe { handle(event) }
    }
}

/// Runs for each resource owner and phase. The transaction's own last phase comes after it has left the ProcArray and released its
/// locks (`CommitTransaction` and `AbortTransaction`, xact.c 15.18), and before the client gets its answer.
#[pg_guard]
unsafe extern "C-unwind" fn after_release(
    phase: ResourceReleasePhase::Type,
    _is_commit: bool,
    is_top_level: bool,
    _argument: *mut c_void,
) {
    // SAFETY: plain variables of this process.
    let is_transactions = unsafe { pg_sys::CurrentResourceOwner == pg_sys::TopTransactionResourceOwner };
    if phase == ResourceReleasePhase::RESOURCE_RELEASE_AFTER_LOCKS && is_top_level && is_transactions {
        replay::wait();
    }
}
