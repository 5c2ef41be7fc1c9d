//! One run: events in the order of a simulated time, first with faults and then without.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use testkit::seeds::violation;
use testkit::{Oracle, Random};

use crate::checkers::Ledger;
use crate::faults::{Node, Rates};
use crate::mutations::Rule;
use crate::network::{Message, Partition};
use crate::rebuild::Rebuilds;
use crate::segment::Segment;
use crate::volume::{MEMBERS, NODES, assigned_segment, first_membership, imported_segment};
use crate::writer::Writer;

pub type Millis = usize;
/// How often each kind of thing has happened.
pub type Counts = BTreeMap<&'static str, u64>;

const FAULTS_END: Millis = 90_000;
/// When to give up waiting for a healthy volume.
const HEALING_END: Millis = FAULTS_END + 300_000;

#[derive(Debug)]
pub enum Event {
    Arrival(Box<Message>),
    /// A sync ends, and the writer that waits for it gets its reply.
    Synced {
        segment: usize,
        writer: Option<usize>,
    },
    SegmentTimer(usize),
    WriterTimer(usize),
    Fault,
    Operator,
    Second,
}

pub struct World {
    pub random: Random,
    pub rates: Rates,
    pub now: Millis,
    pub partition: Partition,
    pub nodes: Vec<Node>,
    /// Every segment that has ever existed.
    pub segments: Vec<Segment>,
    /// One for every epoch that was ever requested.
    pub writers: Vec<Writer>,
    pub ledger: Ledger,
    pub oracle: Oracle,
    /// `None` in a run without rebuilds.
    pub rebuilds: Option<Rebuilds>,
    without: Option<Rule>,
    /// The time of each pending event, and its index in `events`.
    agenda: BinaryHeap<Reverse<(Millis, usize)>>,
    events: Vec<Option<Event>>,
    counts: Counts,
    is_traced: bool,
}

impl World {
    pub fn new(seed: u64, without: Option<Rule>) -> World {
        let mut random = Random::new(seed);
        let mut world = World {
            rates: Rates::draw(&mut random),
            random,
            now: 0,
            partition: Partition::default(),
            nodes: vec![Node::default(); NODES],
            segments: Vec::new(),
            writers: Vec::new(),
            ledger: Ledger::new(first_membership()),
            oracle: Oracle::default(),
            rebuilds: None,
            without,
            agenda: BinaryHeap::new(),
            events: Vec::new(),
            counts: Counts::new(),
            is_traced: std::env::var_os("PG_QUORUM_TEST_TRACE").is_some(),
        };
        for index in 0..MEMBERS {
            let has_missed_import = index < 2 && world.random.chance(10);
            world.add_segment(match has_missed_import {
                true => assigned_segment(index, index, first_membership()),
                false => imported_segment(index),
            });
        }
        world
    }

    /// Runs until the volume is healthy after the faults, and one more server has taken it and committed.
    pub fn run(mut self) -> Counts {
        self.schedule(0, Event::Second);
        while self.now < FAULTS_END {
            self.step();
        }
        self.end_faults();
        self.wait_until("healing", World::is_healed);
        self.stop_writers();
        let (first, acknowledged) = (self.writers.len(), self.oracle.certain());
        self.wait_until("the last commit", |world| {
            world.oracle.certain() > acknowledged && world.writers[first..].iter().any(Writer::has_committed)
        });
        self.counts.insert("events", self.events.len() as u64);
        self.counts
    }

    fn wait_until(&mut self, what: &str, is_done: impl Fn(&World) -> bool) {
        while !is_done(self) {
            if self.now > HEALING_END {
                violation(
                    "healing completes",
                    format!("{what} does not end\n{}", self.describe()),
                );
            }
            let next_look = self.now + 500;
            while self.now < next_look {
                self.step();
            }
        }
    }

    fn step(&mut self) {
        let Reverse((time, index)) = self.agenda.pop().expect("timers repeat");
        let event = self.events[index].take().expect("an event happens once");
        self.now = time;
        self.trace(format_args!("{event:?}"));
        match event {
            Event::Arrival(message) => self.deliver(*message),
            Event::Synced { segment, writer } => self.on_synced(segment, writer),
            Event::SegmentTimer(segment) => self.on_segment_timer(segment),
            Event::WriterTimer(writer) => self.on_writer_timer(writer),
            Event::Fault => self.inject_fault(),
            Event::Operator => self.on_operator_timer(),
            Event::Second => {
                self.schedule(1000, Event::Second);
                self.plan_fault(self.rates.faults);
                self.check_tenure();
                if !self.writers.iter().any(Writer::is_running) {
                    self.start_server();
                }
            }
        }
    }

    pub fn schedule(&mut self, delay: Millis, event: Event) {
        self.agenda
            .push(Reverse((self.now + 1 + delay, self.events.len())));
        self.events.push(Some(event));
    }

    pub fn add_segment(&mut self, segment: Segment) {
        self.schedule(0, Event::SegmentTimer(self.segments.len()));
        self.segments.push(segment);
    }

    pub fn has_faults(&self) -> bool {
        self.now < FAULTS_END
    }

    pub fn obeys(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    pub fn count(&mut self, what: &'static str) {
        self.trace(format_args!("* {what}"));
        *self.counts.entry(what).or_default() += 1;
    }

    pub fn trace(&self, line: std::fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{:>6} {line}", self.now);
        }
    }
}
