//! A session between sending its transaction to the journal and the transaction's end.
//!
//! Only the applier's turn commits it, with or without an answer. It aborts only when it is certain that no entry has it: the
//! journal has refused it, or the applier has reached its cancellation without offering a turn. In all other cases the session ends,
//! and the appliers decide.

use crate::message::{Answer, Position, Refusal};

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum State {
    #[default]
    Sent,
    Accepted,
    Refused(Refusal),
    /// The answer is lost, and no cancellation is on its way.
    InDoubt,
    Canceling,
    Canceled(Position),
}

/// Begins when the request may have left. The applier must be able to find the session by its token before that, and until the
/// transaction has ended.
#[derive(Clone, Copy, Default, Debug)]
pub struct Commit(State);

/// What the session sees at its site.
#[derive(Clone, Copy, Default, Debug)]
pub struct Observed {
    /// The position of the transaction's entry, if the applier has stopped there for it.
    pub turn: Option<Position>,
    pub applied: Position,
    /// The applier waits for a lock of this transaction, so no turn will come.
    pub is_blocking: bool,
    /// The session has waited too long, or is being terminated.
    pub must_end: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Wait,
    /// Send [`crate::Request::Cancel`], and report its answer or its loss.
    SendCancel,
    End(Outcome),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Commit, together with this position.
    Commit(Position),
    /// Nothing has committed, or ever will.
    Refused(Refusal),
    /// The same, because the request did not arrive.
    Canceled,
    /// Roll back here, but do not invite a retry: if the journal has the transaction, the appliers commit it.
    Abandon { is_accepted: bool },
}

impl Commit {
    /// Takes the answer to the last request, or `None` if that is lost.
    pub fn on_answer(&mut self, answer: Option<Answer>) {
        self.0 = match (self.0, answer) {
            (State::Sent, Some(Answer::Accepted(_))) => State::Accepted,
            (State::Sent, Some(Answer::Refused(refusal))) => State::Refused(refusal),
            (State::Canceling, Some(Answer::Accepted(position))) => State::Canceled(position),
            (State::Sent | State::Canceling, _) => State::InDoubt,
            (state, _) => state,
        };
    }

    pub fn next(&mut self, observed: Observed) -> Action {
        if let Some(position) = observed.turn {
            return Action::End(Outcome::Commit(position));
        }
        // A transaction that blocks the applier is usually about to be refused, so it waits for its first answer.
        let gives_up = observed.must_end || observed.is_blocking && self.0 != State::Sent;
        match self.0 {
            State::Refused(refusal) => Action::End(Outcome::Refused(refusal)),
            State::Canceled(position) if observed.applied >= position => Action::End(Outcome::Canceled),
            state if gives_up => Action::End(Outcome::Abandon {
                is_accepted: state == State::Accepted,
            }),
            State::InDoubt => {
                self.0 = State::Canceling;
                Action::SendCancel
            }
            State::Sent | State::Accepted | State::Canceling | State::Canceled(_) => Action::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACCEPTED: Option<Answer> = Some(Answer::Accepted(Position(20)));

    fn at(applied: u64) -> Observed {
        Observed {
            applied: Position(applied),
            ..Observed::default()
        }
    }

    #[test]
    fn a_lost_answer_is_decided_by_the_first_of_entry_and_cancellation() {
        let mut commit = Commit::default();
        for _ in 0..2 {
            commit.on_answer(None);
            assert_eq!(commit.next(at(0)), Action::SendCancel);
            assert_eq!(commit.next(at(0)), Action::Wait);
        }
        commit.on_answer(ACCEPTED);
        assert_eq!(commit.next(at(19)), Action::Wait);
        let turn = Observed {
            turn: Some(Position(10)),
            ..at(0)
        };
        assert_eq!(commit.next(turn), Action::End(Outcome::Commit(Position(10))));
        assert_eq!(commit.next(at(20)), Action::End(Outcome::Canceled));
    }

    #[test]
    fn a_blocker_waits_for_its_answer_and_is_abandoned_only_if_accepted() {
        let blocking = Observed {
            is_blocking: true,
            ..at(0)
        };
        let (mut refused, mut accepted) = (Commit::default(), Commit::default());
        assert_eq!(refused.next(blocking), Action::Wait);
        refused.on_answer(Some(Answer::Refused(Refusal::Conflict)));
        assert_eq!(
            refused.next(blocking),
            Action::End(Outcome::Refused(Refusal::Conflict))
        );
        accepted.on_answer(ACCEPTED);
        assert_eq!(accepted.next(at(0)), Action::Wait);
        assert_eq!(
            accepted.next(blocking),
            Action::End(Outcome::Abandon { is_accepted: true })
        );
    }

    #[test]
    fn a_timeout_is_never_a_refusal() {
        let late = Observed {
            must_end: true,
            ..at(0)
        };
        assert_eq!(
            Commit::default().next(late),
            Action::End(Outcome::Abandon { is_accepted: false })
        );
    }
}
