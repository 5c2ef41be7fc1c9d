//! Keeps the subscriptions that a clone has inherited away from their publishers.
//!
//! They name the original's replication slots. A worker would consume such a slot, and DROP SUBSCRIPTION would drop it. So
//! before the first worker connects, and before the first command on a subscription, all subscriptions are *detached*: they
//! are disabled and lose their slot's name. The same transaction creates a replication origin that is named after the
//! cluster. It records in the volume that later subscriptions are the clone's own.
//!
//! After a promotion with loss, publishers have discarded changes that the volume lacks. Its subscriptions are disabled in the same way, but keep
//! their slots.

use std::ffi::{CString, c_int};

use pgrx::pg_sys::{self, Oid};
use pgrx::{Spi, pg_guard};
use types::Lsn;

use crate::pg::server;
use crate::pg::session::nodes::text;
use crate::pg::version::Subscription;

/// `SubscriptionRelationId` (`pg_subscription.h` 15.18).
const CATALOG: Oid = Oid::from_u32(6100);
/// Has no operator and no function, which the search path could replace.
const DETACH: &str = "UPDATE pg_catalog.pg_subscription SET subenabled = false, subslotname = NULL";
const DISABLE: &str = "UPDATE pg_catalog.pg_subscription SET subenabled = false";

/// A reason to stop all subscriptions once.
#[derive(Clone, Copy)]
enum Break {
    Clone,
    /// A promotion with loss at this position.
    Promotion(Lsn),
}

unsafe extern "C-unwind" {
    /// `worker_internal.h` 15.18.
    static mut MySubscription: *const Subscription;

    fn GetSubscription(oid: Oid, missing_ok: bool) -> *const Subscription;
}

/// Runs before CREATE, ALTER and DROP SUBSCRIPTION, in their transaction.
pub fn before_command() {
    // SAFETY: a plain variable. In a read-only transaction, the command is about to fail.
    if !unsafe { pg_sys::XactReadOnly } {
        breaks().into_iter().for_each(stop_once);
    }
}

/// Runs before a worker connects to its publisher. Ends the worker if it was started for an inherited subscription.
///
/// # Safety
/// The process must be a logical replication worker, outside a transaction. This holds for the calls of `walrcv_connect` in
/// `ApplyWorkerMain` and `LogicalRepSyncTableStart` (15.18).
#[pg_guard]
pub unsafe extern "C-unwind" fn before_worker_connects() {
    let breaks = breaks();
    if breaks.is_empty() {
        return;
    }
    // SAFETY: guaranteed by the caller. The worker's strings outlive the transaction, and its memory context is restored.
    unsafe {
        let context = pg_sys::CurrentMemoryContext;
        pg_sys::StartTransactionCommand();
        // `default_transaction_read_only` does not apply to the worker's own changes either.
        pg_sys::XactReadOnly = false;
        pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot());
        breaks.into_iter().for_each(stop_once);
        // Another process may have detached the subscription after this worker read it.
        let known = &*MySubscription;
        let current = pg_sys::ffi::pg_guard_ffi_boundary(|| GetSubscription(known.oid, true));
        let is_current = current.as_ref().is_some_and(|current| {
            current.is_enabled
                && text(current.conninfo) == text(known.conninfo)
                && text(current.slot_name) == text(known.slot_name)
        });
        pg_sys::PopActiveSnapshot();
        pg_sys::CommitTransactionCommand();
        pg_sys::CurrentMemoryContext = context;
        if !is_current {
            pg_sys::proc_exit(0);
        }
    }
}

/// Returns the breaks in the volume's past that subscriptions must not pass.
fn breaks() -> Vec<Break> {
    let attachment = match pgdata::load_attachment(&server::data_directory()) {
        Ok(Some(attachment)) => attachment,
        Ok(None) => pgrx::error!("could not determine whether the volume is a clone: attach.json is missing"),
        Err(error) => pgrx::error!("could not determine whether the volume is a clone: {error}"),
    };
    // A follower begins as a restore, so its history does not tell.
    let (is_clone, forced_at) = match &attachment.membership.replication {
        // Subscriptions may have been created in another region since an earlier promotion.
        Some(known) => (
            known.is_clone,
            known.forced_at.filter(|lsn| *lsn == known.lineage.since()),
        ),
        None => (
            quorum::fork::is_clone(attachment.volume, &attachment.history),
            None,
        ),
    };
    let cloned = is_clone.then_some(Break::Clone);
    cloned
        .into_iter()
        .chain(forced_at.map(Break::Promotion))
        .collect()
}

/// Stops all subscriptions in the current transaction, unless that has been done for this break.
fn stop_once(cause: Break) {
    // SAFETY: reads shared memory.
    let cluster = unsafe { pg_sys::GetSystemIdentifier() };
    let (origin, update, message) = match cause {
        Break::Clone => (
            format!("pg_quorum_clone_{cluster}"),
            DETACH,
            "this volume is a clone: disabling inherited subscriptions and removing their slot names",
        ),
        Break::Promotion(lsn) => (
            format!("pg_quorum_promotion_{cluster}_{:X}", lsn.0),
            DISABLE,
            "this volume was promoted, and may have lost commits: disabling subscriptions",
        ),
    };
    let origin = CString::new(origin).expect("a name without zeros");
    // SAFETY: in a transaction, with a C string.
    let is_done = || unsafe { pg_sys::replorigin_by_name(origin.as_ptr(), true) } != 0;
    if is_done() {
        // SAFETY: in a transaction. The catalog cache may still have subscriptions from before.
        unsafe { pg_sys::InvalidateSystemCaches() };
        return;
    }
    // SAFETY: in a transaction, whose end releases the lock.
    unsafe { pg_sys::LockRelationOid(CATALOG, pg_sys::ExclusiveLock as c_int) };
    if is_done() {
        return;
    }
    let (mut user, mut security) = (Oid::INVALID, 0);
    // SAFETY: in a transaction with a snapshot. After an ERROR, the abort restores the user.
    unsafe {
        pg_sys::GetUserIdAndSecContext(&raw mut user, &raw mut security);
        pg_sys::SetUserIdAndSecContext(
            Oid::from_u32(pg_sys::BOOTSTRAP_SUPERUSERID),
            security | pg_sys::SECURITY_LOCAL_USERID_CHANGE as c_int,
        );
        if let Err(error) = Spi::run(update) {
            pgrx::error!("could not disable the subscriptions that this volume has inherited: {error}");
        }
        pg_sys::SetUserIdAndSecContext(user, security);
        pg_sys::replorigin_create(origin.as_ptr());
        pg_sys::CommandCounterIncrement();
    }
    pgrx::log!("pg_quorum: {message}");
}
