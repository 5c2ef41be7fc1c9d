//! Decides where the statements of a transaction run.
//!
//! A standby's transactions are all read-only, and none is serializable. So the modes that the client has asked for are kept here.

use std::cell::Cell;
use std::ffi::{CStr, CString};

use pgrx::PgSqlErrorCode;

use super::refusal::{self, refuse};
use super::{replay, session, statement};
use crate::pg::forward::backend::{self, Subtransaction};
use crate::pg::forward::commands::ModeChange;
use crate::pg::forward::needs::Need;
use crate::pg::forward::{plans, settings};
use crate::pg::report;
use crate::settings::forwarding;
use crate::shared;

#[derive(Clone, Copy)]
struct Modes {
    /// READ ONLY lasts as long as the subtransaction that has set it.
    read_only_in: Option<Subtransaction>,
    /// The local transaction is REPEATABLE READ then.
    is_serializable: bool,
}

thread_local! {
    /// The modes of this transaction, from its first statement on.
    static MODES: Cell<Option<Modes>> = const { Cell::new(None) };
    /// The modes with which it began. An error undoes later changes, so AND CHAIN then continues with these.
    static FIRST_MODES: Cell<Option<Modes>> = const { Cell::new(None) };
    /// After AND CHAIN, whether the chain continues with a commit or with a rollback, and the modes that it inherits.
    static CHAIN: Cell<Option<(bool, Modes)>> = const { Cell::new(None) };
    static IS_MOVED: Cell<bool> = const { Cell::new(false) };
    static HAS_READ_HERE: Cell<bool> = const { Cell::new(false) };
    static HAS_READ_CLOCK: Cell<bool> = const { Cell::new(false) };
}

/// Whether this is a replica's session that has ever had forwarding on. Otherwise the hooks do nothing.
pub fn may_forward() -> bool {
    plans::are_marked() && backend::has_client() && shared::state().is_replica()
}

/// Whether forwarding is on. A transaction that depends on it cannot turn it off.
pub fn is_on() -> bool {
    forwarding::is_on() || is_moved() || is_serializable()
}

/// Whether the transaction has moved to the writer.
pub fn is_moved() -> bool {
    IS_MOVED.get()
}

pub(super) fn set_moved() {
    IS_MOVED.set(true);
}

/// Notes that the transaction has used a snapshot of this replica.
pub fn note_local_read() {
    HAS_READ_HERE.set(true);
}

/// Notes that the transaction may have used `now()` on this replica.
pub fn note_clock_read() {
    HAS_READ_CLOCK.set(true);
}

pub(super) fn has_read_clock() -> bool {
    HAS_READ_CLOCK.get()
}

/// Fixes the transaction's modes, before a statement can change their defaults.
pub fn begin_statement() {
    if MODES.get().is_none() {
        MODES.set(Some(modes()));
        FIRST_MODES.set(MODES.get());
    }
    statement::note_syntax();
}

fn modes() -> Modes {
    MODES.get().unwrap_or_else(|| Modes {
        read_only_in: backend::is_read_only_by_default().then_some(Subtransaction::TOP),
        is_serializable: false,
    })
}

pub fn is_read_only() -> bool {
    modes().read_only_in.is_some_and(Subtransaction::is_open) || backend::has_set_read_only()
}

pub fn is_serializable() -> bool {
    MODES.get().is_some_and(|modes| modes.is_serializable) && backend::has_one_snapshot()
}

/// Applies the part of BEGIN or SET TRANSACTION that PostgreSQL does not see, with the checks of variable.c 15.18.
pub fn change_modes(change: ModeChange) -> Result<(), &'static str> {
    let (mut modes, is_nested) = (modes(), backend::savepoint_depth() > 0);
    match change.is_serializable {
        Some(is_wanted) if is_wanted == is_serializable() => {}
        Some(_) if backend::has_taken_snapshot() => {
            return Err("SET TRANSACTION ISOLATION LEVEL must be called before any query");
        }
        Some(_) if is_nested => {
            return Err("SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction");
        }
        _ => {}
    }
    modes.is_serializable = change.is_serializable.unwrap_or(modes.is_serializable);
    match (change.is_read_only, is_read_only()) {
        (Some(true), false) => modes.read_only_in = Some(Subtransaction::current()),
        (Some(false), true) if is_nested => {
            return Err("cannot set transaction read-write mode inside a read-only transaction");
        }
        (Some(false), true) if backend::has_taken_snapshot() => {
            return Err("transaction read-write mode must be set before any query");
        }
        (Some(false), true) => modes.read_only_in = None,
        _ => {}
    }
    MODES.set(Some(modes));
    Ok(())
}

/// Raises an error of [`change_modes`].
pub fn reject_modes(message: &str) {
    report::error(
        PgSqlErrorCode::ERRCODE_ACTIVE_SQL_TRANSACTION,
        message,
        |report| report,
    )
}

/// Returns the transaction's modes as the settings of the same meaning.
pub(super) fn modes_as_settings() -> [(&'static CStr, CString); 3] {
    let isolation = match is_serializable() {
        true => c"serializable".to_owned(),
        false => settings::get(c"transaction_isolation").expect("a built-in setting exists"),
    };
    let switch = |is_on| if is_on { c"on" } else { c"off" }.to_owned();
    [
        (c"transaction_isolation", isolation),
        (c"transaction_read_only", switch(is_read_only())),
        (c"transaction_deferrable", switch(backend::is_deferrable())),
    ]
}

/// Makes the next transaction inherit the modes of the one that is about to end, or that an error has already ended.
/// A commit that fails ends the chain.
pub fn chain(is_commit: bool) {
    let Some(modes) = MODES.get() else {
        return MODES.set(FIRST_MODES.get());
    };
    // A commit passes on the READ ONLY of an open savepoint, and a rollback does not (`CommitTransactionCommand`, xact.c 15.20).
    let is_inherited = match is_commit || backend::savepoint_depth() == 0 {
        true => is_read_only(),
        false => modes.read_only_in == Some(Subtransaction::TOP),
    };
    let read_only_in = is_inherited.then_some(Subtransaction::TOP);
    CHAIN.set(Some((
        is_commit,
        Modes {
            read_only_in,
            ..modes
        },
    )));
}

pub fn end_transaction(is_committed: bool) {
    refusal::forget();
    HAS_READ_CLOCK.set(false);
    HAS_READ_HERE.set(false);
    IS_MOVED.set(false);
    MODES.set(None);
    if let Some((_, modes)) = CHAIN.take().filter(|(is_commit, _)| *is_commit == is_committed) {
        MODES.set(Some(modes));
        FIRST_MODES.set(Some(modes));
    }
}

/// Whether a statement with this need must run on the writer.
pub fn runs_on_writer(need: Need) -> bool {
    if is_moved() || !is_on() {
        return is_moved();
    }
    let need = match need {
        Need::Seed if session::is_seeded() => Need::Function,
        Need::Companion if session::has_companion() => Need::Function,
        Need::Seed | Need::Companion => Need::None,
        other => other,
    };
    if !backend::has_one_snapshot() {
        // A write in a read-only transaction gets PostgreSQL's own error here.
        return replay::is_behind() || need == Need::Function || need == Need::Write && !is_read_only();
    }
    if is_read_only() && !is_serializable() {
        return replay::is_behind() && !HAS_READ_HERE.get();
    }
    if HAS_READ_HERE.get() && need != Need::None {
        refuse("a transaction that already has a snapshot of this replica");
    }
    !HAS_READ_HERE.get()
}
