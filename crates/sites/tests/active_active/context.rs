//! What all parts of a run share: the clock, the random numbers, and the links between the sites and the journal.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::rc::Rc;
use std::time::Duration;

use sites::{Answer, Request};
use testkit::Random;

use crate::checkers::Checkers;
use crate::mutations::Rule;

pub const SITES: usize = 3;
/// Each process takes at most one step in this time.
pub const TICK: Duration = Duration::from_millis(5);
/// The one-way delay between each site and the journal.
const DISTANCES: [Duration; SITES] = [
    Duration::ZERO,
    Duration::from_millis(15),
    Duration::from_millis(40),
];
/// The longest delay of a late message, and the longest outage.
pub const MAX_DELAY: Duration = Duration::from_millis(1500);

pub type Counts = BTreeMap<&'static str, u64>;

/// The parts of a run, in order. Each one after the first has a goal that it must reach in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    Faults,
    /// All sessions update one row, until each has committed. One of them first idles with its lock.
    HotRow,
    /// The farthest site changes the schema while the others keep writing.
    Migration,
    /// No transaction begins, and all sites reach the journal's end.
    Drain,
}

/// When a call ends at its site, and its answer unless the connection breaks.
type Reply = (Duration, Option<Answer>);

/// The connection of one request. Only its first reply counts.
#[derive(Clone, Default)]
pub struct Call(Rc<Cell<Option<Reply>>>);

impl Call {
    /// Returns `None` while the caller must wait, and `Some(None)` if the answer is lost.
    pub fn poll(&self, now: Duration) -> Option<Option<Answer>> {
        self.0
            .get()
            .filter(|(at, _)| *at <= now)
            .map(|(_, answer)| answer)
    }

    pub fn end(&self, at: Duration, answer: Option<Answer>) {
        self.0.set(self.0.get().or(Some((at, answer))));
    }
}

pub struct Message {
    pub arrives_at: Duration,
    pub site: usize,
    pub request: Vec<u8>,
    pub call: Call,
}

pub struct Context {
    pub now: Duration,
    pub stage: Stage,
    pub random: Random,
    pub checkers: Checkers,
    pub counts: Counts,
    /// The requests on their way to the journal.
    pub requests: Vec<Message>,
    pub cut_until: [Duration; SITES],
    loss_percent: usize,
    removed: Option<Rule>,
    last_number: u32,
    is_traced: bool,
}

impl Context {
    pub fn new(seed: u64, removed: Option<Rule>) -> Context {
        let mut random = Random::new(seed);
        Context {
            now: Duration::ZERO,
            stage: Stage::Faults,
            loss_percent: random.pick(&[0, 1, 3, 10]),
            random,
            checkers: Checkers::default(),
            counts: Counts::new(),
            requests: Vec::new(),
            cut_until: [Duration::ZERO; SITES],
            removed,
            last_number: 0,
            is_traced: std::env::var_os("PG_QUORUM_TEST_TRACE").is_some(),
        }
    }

    pub fn keeps(&self, rule: Rule) -> bool {
        self.removed != Some(rule)
    }

    pub fn count(&mut self, event: &'static str) {
        self.trace(event);
        *self.counts.entry(event).or_default() += 1;
    }

    pub fn trace(&self, event: impl Debug) {
        if self.is_traced {
            println!("{:8.3} {event:?}", self.now.as_secs_f64());
        }
    }

    pub fn unique_number(&mut self) -> u32 {
        self.last_number += 1;
        self.last_number
    }

    /// Whether a fault strikes this message.
    pub fn strikes(&mut self) -> bool {
        self.stage == Stage::Faults && self.random.chance(self.loss_percent)
    }

    /// Returns when a message that is sent now arrives at or from a site. A cut link holds it back.
    pub fn arrival(&mut self, site: usize) -> Duration {
        self.now.max(self.cut_until[site]) + DISTANCES[site] + self.random.up_to(TICK)
    }

    pub fn send(&mut self, site: usize, request: &Request<'_>) -> Call {
        let (call, mut arrives_at) = (Call::default(), self.arrival(site));
        if self.strikes() {
            // The connection breaks. The request may still arrive, even after its cancellation.
            call.end(self.now + TICK, None);
            if self.random.chance(40) {
                return call;
            }
            arrives_at += self.random.up_to(MAX_DELAY / 4);
        } else if self.strikes() {
            arrives_at += self.random.up_to(MAX_DELAY / 4);
        }
        self.requests.push(Message {
            arrives_at,
            site,
            request: request.encode(),
            call: call.clone(),
        });
        call
    }
}
