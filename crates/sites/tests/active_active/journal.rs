//! The journal's server: the certifier, a log whose tail is not yet durable, and a slot for each site.

use std::rc::Rc;
use std::time::Duration;

use sites::{Answer, Certifier, Entry, Position, Request, Token};

use crate::context::{Context, MAX_DELAY, Message, SITES};
use crate::mutations::Rule;

/// So few that the certifier often forgets keys.
const BUCKETS: usize = 8;

/// An encoded entry and its position.
pub type Record = (Position, Rc<[u8]>);

#[derive(Default)]
pub struct Journal {
    certifier: Certifier<BUCKETS>,
    pub log: Vec<Record>,
    durable: Position,
    /// The number of entries that earlier runs have left.
    inherited: usize,
    /// Answers that wait for the quorum.
    held: Vec<(Message, Answer)>,
    /// Each slot keeps the entries above this position.
    pub confirmed: [Position; SITES],
    pub down_until: Duration,
    /// How far its clock has run ahead. This ends leases while their holders still rely on them.
    pub clock_lead: Duration,
}

fn end_of(log: &[Record]) -> Position {
    log.last().map_or(Position(0), |(position, _)| *position)
}

impl Journal {
    pub fn end(&self) -> Position {
        end_of(&self.log)
    }

    pub fn step(&mut self, context: &mut Context) {
        let now = context.now;
        if context.random.chance(40) {
            self.durable = self.end();
        }
        for message in Vec::from_iter(
            context
                .requests
                .extract_if(.., |message| message.arrives_at <= now),
        ) {
            if now < self.down_until {
                message.call.end(context.arrival(message.site), None);
            } else {
                let answer = self.decide(&message.request, context);
                self.held.push((message, answer));
            }
        }
        let waits = context.keeps(Rule::AnswerWhenDurable);
        let must_wait =
            |answer| waits && matches!(answer, Answer::Accepted(position) if position > self.durable);
        for (message, answer) in self.held.extract_if(.., |(_, answer)| !must_wait(*answer)) {
            let is_lost = context.strikes();
            message
                .call
                .end(context.arrival(message.site), (!is_lost).then_some(answer));
        }
    }

    fn decide(&mut self, bytes: &[u8], context: &Context) -> Answer {
        let mut request = Request::decode(bytes).expect("a request is valid");
        self.alter(&mut request, context);
        let now = if context.keeps(Rule::LeasesExpire) {
            context.now + self.clock_lead
        } else {
            Duration::ZERO
        };
        // As in a WAL, positions count bytes. So a lost tail's positions are used again.
        let append = |entry: &Entry<'_>| {
            let bytes = entry.encode();
            let position = Position(end_of(&self.log).0 + bytes.len() as u64);
            self.log.push((position, bytes.into()));
            position
        };
        let answer = self.certifier.decide(&request, now, self.durable, append);
        match request {
            Request::Commit(proposal) => context.trace((proposal.token, proposal.base, answer)),
            other => context.trace((other, answer)),
        }
        answer
    }

    /// Hides from the certifier what it needs for the removed rule.
    fn alter(&self, request: &mut Request<'_>, context: &Context) {
        match request {
            Request::Commit(proposal) => {
                if !context.keeps(Rule::RefuseOlderRequests)
                    && let Some((first, _)) = self.log.get(self.inherited)
                {
                    proposal.base = proposal.base.max(*first);
                }
                if !context.keeps(Rule::BaseIsApplied) {
                    proposal.base = self.end();
                }
                if !context.keeps(Rule::Reservations) {
                    proposal.contender.losses = 0;
                }
                proposal.changes_schema &= context.keeps(Rule::SchemaConflictsWithAll);
            }
            Request::Cancel(token) if !context.keeps(Rule::CancellationExcludes) => *token = Token(u64::MAX),
            Request::Fence(_) if !context.keeps(Rule::Fence) => *request = Request::Latest,
            Request::Renew(_) if !context.keeps(Rule::RenewFence) => *request = Request::Latest,
            _ => {}
        }
    }

    /// Returns the entries that a site's slot sends after a position.
    pub fn read(&self, site: usize, after: Position, context: &Context) -> &[Record] {
        let end = if context.keeps(Rule::StreamOnlyDurable) {
            self.durable
        } else {
            self.end()
        };
        let count = |limit| self.log.partition_point(|(position, _)| *position <= limit);
        self.log
            .get(count(after.max(self.confirmed[site]))..count(end))
            .unwrap_or(&[])
    }

    /// Loses the certifier's memory, all connections, and any part of the tail.
    pub fn crash(&mut self, context: &mut Context) {
        let durable = self
            .log
            .partition_point(|(position, _)| *position <= self.durable);
        self.inherited = durable + context.random.below(self.log.len() - durable + 1);
        if self.inherited < self.log.len() {
            context.count("journal tails lost");
        }
        self.log.truncate(self.inherited);
        self.durable = self.end();
        self.certifier = Certifier::default();
        let longest = context.random.pick(&[Duration::ZERO, MAX_DELAY / 2]);
        self.down_until = context.now + context.random.up_to(longest);
        for (message, _) in self.held.drain(..) {
            message.call.end(context.arrival(message.site), None);
        }
    }
}
