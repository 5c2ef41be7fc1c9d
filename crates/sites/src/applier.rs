//! The applier's decisions: what to do with the next entry, and what the journal may forget.

use crate::message::{Content, Entry, Position, Token};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step<'a> {
    /// The site has the entry already.
    Skip,
    /// Commit what has been applied so far, and then count the entry as applied.
    Pass,
    /// The same, with a snapshot for checksums in between.
    Verify,
    /// Commit what has been applied so far, offer the session its turn, wait until its transaction has ended, and decide again.
    Offer(Token),
    /// Make the changes and take their row locks. Local transactions that are in the way lose. The position commits with them.
    Apply { changes: &'a [u8], changes_schema: bool },
}

/// The site has not received an entry. It must stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the journal continues after {previous}, but this site is at {applied}")]
pub struct Gap {
    previous: Position,
    applied: Position,
}

/// Decides about the entry at `position`. `applied` includes what the applier has not yet committed. `is_waiting` tells whether a
/// local session is still in the commit of a transaction.
pub fn next_step<'a>(
    applied: Position,
    position: Position,
    entry: &Entry<'a>,
    is_waiting: impl FnOnce(Token) -> bool,
) -> Result<Step<'a>, Gap> {
    if position <= applied {
        return Ok(Step::Skip);
    }
    if entry.previous > applied {
        return Err(Gap {
            previous: entry.previous,
            applied,
        });
    }
    Ok(match entry.content {
        Content::Empty => Step::Pass,
        Content::Verify => Step::Verify,
        Content::Commit { token, .. } if is_waiting(token) => Step::Offer(token),
        Content::Commit {
            changes,
            changes_schema,
            ..
        } => Step::Apply {
            changes,
            changes_schema,
        },
    })
}

/// Finds the positions that are durable in the site's own volume. Commits at a site do not wait for that, so after a crash it needs
/// the journal's later entries again.
#[derive(Clone, Copy, Default, Debug)]
pub struct Confirmations {
    /// A position, and the end of its commit in the site's log.
    awaited: Option<(Position, u64)>,
    confirmed: Position,
}

impl Confirmations {
    /// Takes the last position that has committed at the site, a place in the site's log at or after that commit's end, and the
    /// durable end of that log. Returns a new position to confirm to the journal.
    pub fn advance(&mut self, committed: Position, commit_end: u64, durable_end: u64) -> Option<Position> {
        let (position, end) = *self.awaited.get_or_insert((committed, commit_end));
        if end > durable_end {
            return None;
        }
        self.awaited = None;
        (position > self.confirmed).then(|| {
            self.confirmed = position;
            position
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_goes_to_its_session_or_is_applied_once_and_never_after_a_gap() {
        let entry = Entry {
            previous: Position(10),
            content: Content::Commit {
                token: Token(1),
                changes_schema: false,
                changes: b"x",
            },
        };
        let step = |applied, is_waiting| next_step(Position(applied), Position(20), &entry, |_| is_waiting);
        assert_eq!(step(10, true), Ok(Step::Offer(Token(1))));
        assert_eq!(
            step(10, false),
            Ok(Step::Apply {
                changes: b"x",
                changes_schema: false
            })
        );
        assert_eq!(step(20, false), Ok(Step::Skip));
        assert!(step(9, false).is_err());
    }

    #[test]
    fn only_durable_commits_are_confirmed_even_if_new_ones_keep_coming() {
        let mut confirmations = Confirmations::default();
        assert_eq!(confirmations.advance(Position(10), 100, 99), None);
        assert_eq!(confirmations.advance(Position(20), 200, 150), Some(Position(10)));
        assert_eq!(confirmations.advance(Position(20), 200, 200), Some(Position(20)));
        assert_eq!(confirmations.advance(Position(20), 200, 200), None);
    }
}
