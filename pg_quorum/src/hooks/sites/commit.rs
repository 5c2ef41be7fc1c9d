//! The commit of a transaction at a site: its request to the journal, and the wait for its turn. [`sites::Commit`] decides.
//!
//! From the request to the transaction's end, interrupts are held off and any error ends the session with 08007. The client must not
//! run a transaction again that the appliers may commit.

use std::cell::Cell;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use pgrx::{PgSqlErrorCode, pg_sys};
use sites::{
    Action, Commit, Contender, Observed, Outcome, Position, Proposal, Refusal, Request, Token, WriteSet,
};

use super::blockers;
use super::connection::{self, Journal, RETRY_PAUSE};
use super::state::{self, Trouble, own_session, site};
use super::transaction::{self, Fence};
use crate::pg::report;
use crate::pg::sites::backend;
use crate::pg::xlog::wal;
use crate::shared;

thread_local! {
    static CONTENDER: Cell<Contender> = Cell::new(Contender { session: backend::random(), losses: 0 });
    /// While the journal may have the transaction: the session's own `exit_on_error`.
    static SUBMITTED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Safe in a signal handler.
pub fn is_submitted() -> bool {
    SUBMITTED.get().is_some()
}

pub fn count_loss() {
    let contender = CONTENDER.get();
    CONTENDER.set(Contender {
        losses: contender.losses.saturating_add(1),
        ..contender
    });
}

/// Returns when it is the transaction's turn, with its position recorded. `applied` was read after its last lock.
pub fn submit(writes: &WriteSet, applied: Position, fence: Option<Fence>) {
    blockers::raise_if_lost();
    let progress = transaction::open_progress();
    let deadline = state::deadline();
    // Otherwise a crash could take back a sequence, whose numbers the entry uses.
    let end = wal::inserted_end();
    wal::flush_inserted();
    shared::state().wake_for_commit();
    let is_over = || Instant::now() >= deadline;
    let journal = connection::retry(&is_over, || match site().is_stopped.load(SeqCst) {
        true => Err(site().trouble()),
        false => Journal::take(&is_over),
    });
    let journal = journal.unwrap_or_else(|trouble| trouble.raise());
    if !shared::wait_until_durable(end, Some(deadline)) {
        Trouble::Unavailable("this site's storage has no quorum".to_owned()).raise();
    }
    let proposal = Proposal {
        token: fence.map_or_else(|| Token(backend::random()), |fence| fence.token),
        base: fence
            .filter(|_| writes.changes_schema())
            .map_or(applied, |fence| fence.base),
        changes_schema: writes.changes_schema(),
        contender: CONTENDER.get(),
        keys: writes.keys(),
        changes: writes.changes(),
    };
    own_session().token.store(proposal.token.0, SeqCst);
    // SAFETY: plain variables of this process, which `end` restores.
    unsafe {
        pg_sys::InterruptHoldoffCount += 1;
        SUBMITTED.set(Some((&raw mut pg_sys::ExitOnAnyError).replace(true)));
    }
    let reason = match exchange(journal, proposal) {
        Ok(Outcome::Commit(position)) => {
            CONTENDER.set(Contender {
                losses: 0,
                ..CONTENDER.get()
            });
            return transaction::record(progress, position, writes.changes_schema());
        }
        Ok(Outcome::Abandon { is_accepted }) => abandon(is_accepted),
        Ok(Outcome::Canceled) => "the request did not reach the journal",
        Ok(Outcome::Refused(Refusal::Fenced)) => "another transaction is changing the schema",
        Ok(Outcome::Refused(Refusal::Outdated)) => "the journal has restarted",
        Ok(Outcome::Refused(refusal @ (Refusal::Conflict | Refusal::Reserved))) => {
            if refusal.is_loss() {
                count_loss();
            }
            "a transaction at another site goes first"
        }
        Err(trouble) => {
            end_submission();
            trouble.raise()
        }
    };
    end_submission();
    transaction::lose(reason)
}

/// Sends the request, and waits for the outcome. An error means that the journal does not admit this site.
fn exchange(mut journal: Journal, proposal: Proposal<'_>) -> Result<Outcome, Trouble> {
    let (token, deadline) = (proposal.token, state::deadline());
    let observe = || Observed {
        turn: site().turn_of(token),
        applied: site().applied(),
        is_blocking: blockers::is_loser(),
        must_end: backend::is_terminated() || Instant::now() >= deadline,
    };
    let mut journal = journal.send(&Request::Commit(proposal)).ok().map(|()| journal);
    let (mut commit, mut has_canceled) = (Commit::default(), false);
    loop {
        match journal.as_mut().map(Journal::poll) {
            Some(Ok(None)) => {}
            Some(Ok(answer)) => commit.on_answer(answer),
            Some(Err(trouble @ Trouble::Stopped(_))) if !has_canceled => return Err(trouble),
            Some(Err(_)) | None => {
                journal = None;
                commit.on_answer(None);
            }
        }
        match (commit.next(observe()), &journal) {
            (Action::End(outcome), _) => {
                journal.into_iter().for_each(Journal::keep);
                return Ok(outcome);
            }
            (Action::SendCancel, _) => {
                if std::mem::replace(&mut has_canceled, true) {
                    backend::sleep(None, RETRY_PAUSE);
                }
                let is_over =
                    || matches!(observe(), seen if seen.turn.is_some() || seen.is_blocking || seen.must_end);
                let sent = Journal::take(&is_over)
                    .and_then(|mut new| new.send(&Request::Cancel(token)).map(|()| new));
                journal = sent.ok();
            }
            (Action::Wait, Some(journal)) => journal.sleep(),
            (Action::Wait, None) => backend::sleep(None, connection::TICK),
        }
    }
}

fn abandon(is_accepted: bool) -> ! {
    let (message, detail) = match is_accepted {
        true => (
            "the transaction has committed, but this session cannot complete it",
            "Every site applies it from the journal.",
        ),
        false => (
            "it is unknown whether the transaction has committed",
            "If the journal has received it, every site applies it.",
        ),
    };
    report::fatal(
        PgSqlErrorCode::ERRCODE_TRANSACTION_RESOLUTION_UNKNOWN,
        message,
        |report| report.set_detail(detail),
    )
}

fn end_submission() {
    if let Some(exits_on_error) = SUBMITTED.take() {
        // SAFETY: plain variables of this process, as `submit` has found them.
        unsafe {
            pg_sys::ExitOnAnyError = exits_on_error;
            pg_sys::InterruptHoldoffCount = pg_sys::InterruptHoldoffCount.saturating_sub(1);
        }
    }
}

/// Called at the end of each transaction.
pub fn end() {
    if is_submitted() {
        // SAFETY: a flag of this process. A cancel that came too late must not look like a failed commit.
        unsafe { (&raw mut pg_sys::QueryCancelPending).write_volatile(0) };
        end_submission();
    }
}
