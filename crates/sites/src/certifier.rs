//! The journal's decision: which transactions commit, and in which order.
//!
//! The order is the journal's WAL. The certifier has only memory, which a restart or a failover empties. So it begins each run with
//! an empty entry, and refuses every transaction whose site had not yet applied that.

use std::time::Duration;

use crate::key::{Key, KeyName};
use crate::message::{Answer, Contender, Content, Entry, Position, Proposal, Refusal, Request, Token};
use crate::recent_keys::RecentKeys;

/// How long a fence lasts unless it is renewed.
pub const FENCE_LEASE: Duration = Duration::from_secs(10);
/// How long to keep keys for a session that keeps losing.
pub const RESERVATION: Duration = Duration::from_millis(500);
/// The losses in a row with which a refused transaction reserves its keys.
const LOSSES_TO_RESERVE: u32 = 2;
const RESERVATIONS: usize = 1024;
/// How many positions to remember, to find the last durable one.
const TAIL: usize = 256;

#[derive(Clone, Copy, Default, Debug)]
struct Reservation {
    name: u64,
    holder: Contender,
    until_ms: u64,
}

/// The journal's memory. It consists of integers, and all zeros is the state after a start.
#[derive(Clone, Debug)]
pub struct Certifier<const BUCKETS: usize> {
    /// The first entry of this run.
    floor: Position,
    last_commit: Position,
    last_schema_change: Position,
    /// The entries of this run, and a ring with the positions of the last ones.
    entries: usize,
    tail: [Position; TAIL],
    fence: Token,
    fence_until_ms: u64,
    reservations: [Reservation; RESERVATIONS],
    keys: RecentKeys<BUCKETS>,
}

impl<const BUCKETS: usize> Default for Certifier<BUCKETS> {
    fn default() -> Self {
        Certifier {
            floor: Position::default(),
            last_commit: Position::default(),
            last_schema_change: Position::default(),
            entries: 0,
            tail: [Position::default(); TAIL],
            fence: Token::default(),
            fence_until_ms: 0,
            reservations: [Reservation::default(); RESERVATIONS],
            keys: RecentKeys::default(),
        }
    }
}

/// A transaction's entry and its cancellation conflict on this key, so only the first of them counts.
fn key_of(token: Token) -> Key {
    KeyName::default().and(&token.0.to_le_bytes()).exclusive()
}

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

impl<const BUCKETS: usize> Certifier<BUCKETS> {
    /// Decides one request. `now` is any monotonic time, and `durable` the end of the journal's durable log. `log` appends an entry
    /// to the log without waiting, and returns its position.
    pub fn decide(
        &mut self,
        request: &Request<'_>,
        now: Duration,
        durable: Position,
        mut log: impl FnMut(&Entry<'_>) -> Position,
    ) -> Answer {
        if self.entries == 0 {
            self.floor = self.append(Content::Empty, &mut log);
        }
        let outcome = match request {
            Request::Latest => Ok(self.last_durable(durable)),
            Request::Verify => Ok(self.append(Content::Verify, &mut log)),
            // The first site begins at the end of the log, which need not be that of an entry.
            Request::Commit(proposal)
                if !(self.floor..=self.last().max(durable)).contains(&proposal.base) =>
            {
                self.lift_fence(proposal.token);
                Err(Refusal::Outdated)
            }
            Request::Commit(proposal) => self.commit(proposal, now, &mut log),
            Request::Cancel(token) => {
                self.lift_fence(*token);
                let position = self.append(Content::Empty, &mut log);
                self.keys.note(key_of(*token), position);
                Ok(position)
            }
            Request::Fence(token) if self.is_fenced_out(*token, now) => Err(Refusal::Fenced),
            Request::Renew(token) if self.fence != *token => Err(Refusal::Fenced),
            Request::Fence(token) | Request::Renew(token) => {
                (self.fence, self.fence_until_ms) = (*token, millis(now + FENCE_LEASE));
                Ok(self.last())
            }
        };
        outcome.map_or_else(Answer::Refused, Answer::Accepted)
    }

    fn commit(
        &mut self,
        proposal: &Proposal<'_>,
        now: Duration,
        log: &mut impl FnMut(&Entry<'_>) -> Position,
    ) -> Result<Position, Refusal> {
        let verdict = self.check(proposal, now);
        self.lift_fence(proposal.token);
        if let Err(refusal) = verdict {
            if matches!(refusal, Refusal::Conflict | Refusal::Reserved) {
                self.reserve(proposal, now);
            }
            return Err(refusal);
        }
        let content = Content::Commit {
            token: proposal.token,
            changes_schema: proposal.changes_schema,
            changes: proposal.changes,
        };
        let position = self.append(content, log);
        self.last_commit = position;
        if proposal.changes_schema {
            self.last_schema_change = position;
        }
        self.keys.note(key_of(proposal.token), position);
        for key in &proposal.keys {
            self.keys.note(*key, position);
            let reservation = &mut self.reservations[key.name() as usize % RESERVATIONS];
            if reservation.holder.session == proposal.contender.session {
                *reservation = Reservation::default();
            }
        }
        Ok(position)
    }

    fn check(&self, proposal: &Proposal<'_>, now: Duration) -> Result<(), Refusal> {
        if self.is_fenced_out(proposal.token, now) {
            return Err(Refusal::Fenced);
        }
        let must_have_seen = match proposal.changes_schema {
            true => self.last_commit,
            false => self.last_schema_change,
        };
        let mut keys = proposal.keys.iter().copied().chain([key_of(proposal.token)]);
        if must_have_seen > proposal.base || keys.any(|key| self.keys.last_conflict(key) > proposal.base) {
            return Err(Refusal::Conflict);
        }
        let is_outranked = |key: &Key| self.is_outranked(*key, proposal.contender, now);
        if !proposal.changes_schema && proposal.keys.iter().any(is_outranked) {
            return Err(Refusal::Reserved);
        }
        Ok(())
    }

    fn is_outranked(&self, key: Key, contender: Contender, now: Duration) -> bool {
        let reservation = &self.reservations[key.name() as usize % RESERVATIONS];
        reservation.name == key.name()
            && millis(now) < reservation.until_ms
            && reservation.holder.session != contender.session
            && reservation.holder.losses > contender.losses
    }

    /// Keeps the exclusive keys of a refused transaction for its session's next attempt. Otherwise the site that is nearest to the
    /// journal would always win a row that is in demand.
    fn reserve(&mut self, proposal: &Proposal<'_>, now: Duration) {
        let holder = Contender {
            losses: proposal.contender.losses.saturating_add(1),
            ..proposal.contender
        };
        if holder.losses <= LOSSES_TO_RESERVE {
            return;
        }
        for key in proposal.keys.iter().filter(|key| key.is_exclusive()) {
            if !self.is_outranked(*key, proposal.contender, now) {
                self.reservations[key.name() as usize % RESERVATIONS] = Reservation {
                    name: key.name(),
                    holder,
                    until_ms: millis(now + RESERVATION),
                };
            }
        }
    }

    fn is_fenced_out(&self, token: Token, now: Duration) -> bool {
        self.fence != token && millis(now) < self.fence_until_ms
    }

    fn lift_fence(&mut self, token: Token) {
        if self.fence == token {
            (self.fence, self.fence_until_ms) = (Token::default(), 0);
        }
    }

    fn append(&mut self, content: Content<'_>, log: &mut impl FnMut(&Entry<'_>) -> Position) -> Position {
        let previous = self.last();
        let position = log(&Entry { previous, content });
        self.entries += 1;
        self.tail[self.entries % TAIL] = position;
        position
    }

    fn last(&self) -> Position {
        self.tail[self.entries % TAIL]
    }

    /// Returns the last durable entry, or a later one if that is not known. No commit is acknowledged before it is durable.
    fn last_durable(&self, durable: Position) -> Position {
        let numbers = (1..=self.entries).rev().take(TAIL);
        let mut positions = numbers.map(|number| self.tail[number % TAIL]);
        positions
            .find(|position| *position <= durable)
            .unwrap_or(self.last())
    }
}

#[cfg(test)]
mod tests;
