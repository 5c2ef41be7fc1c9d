//! A site's applier, with its stream from the journal. [`next_step`] and [`Confirmations`] decide.

use std::collections::VecDeque;
use std::time::Duration;

use sites::{Answer, Change, Changes, Confirmations, Entry, Position, Request, Step, next_step};
use testkit::seeds::violation;

use crate::checkers::APPLIERS;
use crate::context::{Call, Context};
use crate::journal::{Journal, Record};
use crate::mutations::Rule;
use crate::site::{Failure, Site, Work};

/// How often to confirm a position and to renew fences.
const ROUND: Duration = Duration::from_millis(200);
/// The most entries to process in one step, and in one local transaction.
const MAX_BATCH: usize = 4;

#[derive(Default)]
pub struct Applier {
    /// The entries that the journal has sent, each with its time of arrival.
    stream: VecDeque<(Duration, Record)>,
    last_sent: Position,
    work: Work,
    /// The positions of the entries in `work`.
    batch: Vec<Position>,
    /// How many changes of the stream's first entry are in `work`.
    changes_made: usize,
    confirmations: Confirmations,
    next_round: Duration,
    /// Asks for the position that the site must reach before it admits sessions.
    latest: Option<Call>,
}

impl Applier {
    /// Rolls back the open transaction. The new stream begins at the confirmed position, so it repeats entries.
    pub fn restart(&mut self, site: &mut Site) {
        site.release(self.work.token);
        *self = Applier::default();
    }

    pub fn step(&mut self, site: &mut Site, journal: &mut Journal, context: &mut Context) {
        if context.now >= journal.down_until.max(context.cut_until[site.number]) {
            self.exchange(site, journal, context);
        }
        for _ in 0..context.random.below(MAX_BATCH + 1) {
            match self.stream.front().filter(|(at, _)| *at <= context.now).cloned() {
                Some((_, record)) if self.process(&record, site, context) => drop(self.stream.pop_front()),
                Some(_) => break,
                None => self.commit(site, context),
            }
        }
        if !site.has_caught_up {
            let call = self
                .latest
                .get_or_insert_with(|| context.send(site.number, &Request::Latest));
            match call.poll(context.now) {
                Some(Some(Answer::Accepted(end))) => site.has_caught_up = site.applied >= end,
                Some(_) => self.latest = None,
                None => {}
            }
        }
    }

    fn exchange(&mut self, site: &Site, journal: &mut Journal, context: &mut Context) {
        for record in journal.read(site.number, self.last_sent, context) {
            self.stream
                .push_back((context.arrival(site.number), record.clone()));
            self.last_sent = record.0;
        }
        if context.now < self.next_round {
            return;
        }
        self.next_round = context.now + ROUND;
        let durable = if context.keeps(Rule::ConfirmOnlyDurable) {
            &site.durable
        } else {
            &site.current
        };
        if let Some(position) =
            self.confirmations
                .advance(site.current.position, site.current.log_end, durable.log_end)
        {
            journal.confirmed[site.number] = position.max(journal.confirmed[site.number]);
        }
        for token in &site.fences {
            context.count("fences renewed");
            context.send(site.number, &Request::Renew(*token));
        }
    }

    /// Returns whether the entry is done.
    fn process(&mut self, (position, bytes): &Record, site: &mut Site, context: &mut Context) -> bool {
        let entry = Entry::decode(bytes).expect("an entry is valid");
        let applied = self.batch.last().copied().unwrap_or(site.applied);
        let is_waiting = |token| site.submitted.contains(&token) && context.keeps(Rule::OfferTurn);
        match next_step(applied, *position, &entry, is_waiting) {
            Err(gap) => violation(APPLIERS, format!("site {}: {gap}", site.number)),
            Ok(Step::Skip) => {}
            Ok(Step::Pass | Step::Verify) => {
                self.commit(site, context);
                site.advance(*position, context);
            }
            Ok(Step::Offer(token)) => {
                self.commit(site, context);
                site.turn = Some((token, *position));
                return false;
            }
            Ok(Step::Apply {
                changes,
                changes_schema,
            }) => {
                let was_offered = site.turn.is_some_and(|(_, turn)| turn == *position);
                let is_dropped = was_offered && !context.keeps(Rule::ApplyForLostSession);
                if !is_dropped && !self.apply(changes, site, context) {
                    return false;
                }
                self.batch.push(*position);
                if changes_schema || self.batch.len() >= MAX_BATCH {
                    self.commit(site, context);
                }
            }
        }
        true
    }

    /// Returns whether all changes are made. Otherwise the applier waits for a lock, and keeps those that it has.
    fn apply(&mut self, changes: &[u8], site: &mut Site, context: &Context) -> bool {
        for change in Changes::new(changes).skip(self.changes_made) {
            let outcome = match change.expect("a change is valid") {
                Change::Lock { .. } if !context.keeps(Rule::ApplierTakesLocks) => Ok(()),
                change => site.execute(&mut self.work, &change),
            };
            match outcome {
                Ok(()) => self.changes_made += 1,
                Err(Failure::Invalid(error)) => violation(APPLIERS, format!("site {}: {error}", site.number)),
                Err(Failure::Blocked(blockers)) => {
                    if context.keeps(Rule::ApplierWins) {
                        site.losers.extend(blockers);
                    }
                    return false;
                }
            }
        }
        self.changes_made = 0;
        true
    }

    fn commit(&mut self, site: &mut Site, context: &mut Context) {
        if let Some(position) = std::mem::take(&mut self.batch).pop() {
            site.commit(&std::mem::take(&mut self.work), position, context);
            site.release(self.work.token);
        }
    }
}
