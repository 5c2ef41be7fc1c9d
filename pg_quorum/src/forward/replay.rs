//! Lets a session read its writes: the end of a forwarded transaction waits until this replica has replayed what it has written
//! or seen. If that takes too long, the session is *behind*, and all its transactions run on the writer.

use std::cell::Cell;

use pgrx::{PgLogLevel, PgSqlErrorCode};
use types::Lsn;

use super::protocol::Outcome;
use crate::pg::forward::backend;
use crate::pg::{config, report};
use crate::settings::forwarding;
use crate::shared::{self, LogWait};

#[derive(Clone, Copy)]
struct Lag {
    /// The first position that a wait has missed. While replay is below it, reads do not wait again.
    missed: Lsn,
    needed: Lsn,
}

thread_local! {
    static ENDED: Cell<Option<Outcome>> = const { Cell::new(None) };
    static LAG: Cell<Option<Lag>> = const { Cell::new(None) };
}

pub(super) fn is_behind() -> bool {
    LAG.get().is_some()
}

/// Notes if the replica has caught up. The session must not have a snapshot, which could be from before that.
pub fn check_lag() {
    LAG.set(LAG.get().filter(|lag| shared::state().vdl() < lag.needed));
}

/// Notes the end of a forwarded transaction, for [`wait`].
pub(super) fn expect(outcome: Outcome) {
    ENDED.set(Some(outcome));
}

/// Waits for replay, if a forwarded transaction has just ended. The local transaction must have released its locks and its
/// snapshot, because replay may wait for them. Interrupts are held off, and this raises no error.
pub fn wait() {
    let Some(outcome) = ENDED.take() else {
        check_lag();
        return;
    };
    let (state, limit) = (shared::state(), forwarding::wait());
    let needed = config::wal_layout().end_of_records_below(outcome.durable_end);
    let missed = LAG
        .get()
        .map(|lag| lag.missed)
        .filter(|missed| state.vdl() < *missed);
    LAG.set(Some(Lag {
        missed: missed.unwrap_or(needed),
        needed,
    }));
    if !limit.is_zero() && (missed.is_none() || outcome.has_written) {
        let is_interrupted = || backend::is_cancel_pending() || backend::is_terminating();
        if state.wait_for_vdl(needed, Some(limit), &is_interrupted) != LogWait::Reached {
            warn(outcome);
        }
    }
    // A cancel has come too late, and its error would invite a retry.
    if outcome.is_committed {
        backend::take_cancel();
    }
    check_lag();
}

fn warn(outcome: Outcome) {
    let detail = match outcome.is_committed {
        true => "The transaction is committed, but other sessions of this replica may not see it yet.",
        false => "The transaction is rolled back, and has seen data that this replica does not have yet.",
    };
    report::log(
        PgLogLevel::WARNING,
        PgSqlErrorCode::ERRCODE_WARNING,
        "this replica has not yet replayed the forwarded transaction",
        |report| {
            report
                .set_detail(detail)
                .set_hint("This session's transactions run on the writer until the replica has caught up.")
        },
    );
}
