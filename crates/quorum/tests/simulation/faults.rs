//! Faults. Those that pass have no limit. Those that last are limited to what a volume is built to survive: two members of
//! a set at a time.

use std::time::Duration;

use quorum::Monotonic;
use quorum::catch_up::PeerReport;
use testkit::Random;
use types::{Lsn, SegmentMember};

use crate::network::Partition;
use crate::segment::Fate;
use crate::volume::{NODES, ZONES, heartbeat, index_of, indexes, segment_id};
use crate::world::{Event, Millis, World};
use crate::writer::Phase;

/// A bit that is never set in a correct LSN here.
const WRONG_BIT: u64 = 1 << 40;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Restart,
    Outage,
    PowerFailure,
    Partition,
    SlowDisk,
    FullDisk,
    WrongClocks,
    WrongNumbers,
    Rival,
    WriterDies,
    WriterPauses,
    Order,
    Wipe,
    Damage,
    NodeDies,
    LogLimit,
}

/// Each fault with its usual weight.
const FAULTS: [(Fault, usize); 16] = [
    (Fault::Restart, 4),
    (Fault::Outage, 3),
    (Fault::PowerFailure, 1),
    (Fault::Partition, 3),
    (Fault::SlowDisk, 2),
    (Fault::FullDisk, 1),
    (Fault::WrongClocks, 2),
    (Fault::WrongNumbers, 1),
    (Fault::Rival, 5),
    (Fault::WriterDies, 2),
    (Fault::WriterPauses, 1),
    (Fault::Order, 4),
    (Fault::Wipe, 2),
    (Fault::Damage, 1),
    (Fault::NodeDies, 1),
    (Fault::LogLimit, 1),
];

/// The character of a run, which depends on the seed. Probabilities are in percent.
pub struct Rates {
    /// A fault in any one second.
    pub faults: usize,
    /// A fault right after a proposal or the choice of a log.
    pub ambush: usize,
    /// A power failure before any one command.
    pub crash: usize,
    pub loss: usize,
    /// A message, or a copy of it, that is seconds late.
    pub delay: usize,
    pub latency_ms: Millis,
    /// A write, the copy of a snapshot and a retirement, at each timer that could begin one.
    pub writes: usize,
    pub copy: usize,
    pub retire: usize,
    pub replace_after: Duration,
    weights: Vec<(Fault, usize)>,
}

impl Rates {
    pub fn draw(random: &mut Random) -> Rates {
        let mut pick = |choices: &[usize]| choices[random.below(choices.len())];
        Rates {
            faults: pick(&[15, 40, 80]),
            ambush: pick(&[10, 70]),
            crash: pick(&[0, 1, 4]),
            loss: pick(&[0, 3, 10, 25]),
            delay: pick(&[0, 3, 10]),
            latency_ms: pick(&[20, 200, 600]),
            writes: pick(&[15, 60, 100]),
            copy: pick(&[3, 20, 80]),
            retire: pick(&[0, 10, 100]),
            replace_after: Duration::from_secs(pick(&[1, 4, 15]) as u64),
            weights: FAULTS
                .map(|(fault, weight)| (fault, weight * pick(&[0, 1, 1, 4])))
                .to_vec(),
        }
    }
}

/// A monotonic clock that may stand still, run too fast, and jump ahead.
#[derive(Clone, Copy)]
pub struct Clock {
    set_at: Millis,
    set_to: Monotonic,
    speed_percent: usize,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock {
            set_at: 0,
            set_to: Monotonic::default(),
            speed_percent: 100,
        }
    }
}

impl Clock {
    pub fn read(&self, now: Millis) -> Monotonic {
        self.set_to.after(Duration::from_millis(
            ((now - self.set_at) * self.speed_percent / 100) as u64,
        ))
    }

    fn adjust(&mut self, now: Millis, jump: Duration, speed_percent: usize) {
        *self = Clock {
            set_at: now,
            set_to: self.read(now).after(jump),
            speed_percent,
        };
    }
}

#[derive(Clone, Default)]
pub struct Node {
    pub slow_until: Millis,
    pub full_until: Millis,
    pub down_until: Millis,
    is_dead: bool,
    clock: Clock,
}

impl World {
    pub fn is_up(&self, node: usize) -> bool {
        !self.nodes[node].is_dead && self.now >= self.nodes[node].down_until
    }

    pub fn is_running(&self, segment: usize) -> bool {
        self.segments[segment].fate.is_none() && self.is_up(self.segments[segment].node)
    }

    pub fn clock_of(&self, segment: usize) -> Monotonic {
        self.nodes[self.segments[segment].node].clock.read(self.now)
    }

    pub fn plan_fault(&mut self, percent: usize) {
        if self.random.chance(percent) {
            let delay = self.random.below(1000);
            self.schedule(delay, Event::Fault);
        }
    }

    pub fn inject_fault(&mut self) {
        let Some((fault, _)) = self.random.weighted(&self.rates.weights, |(_, weight)| *weight) else {
            return;
        };
        let members = indexes(self.ledger.memberships.last().expect("there is a first one"));
        let segment = members[self.random.below(members.len())];
        let node = self.segments[segment].node;
        let writer = self
            .writers
            .iter()
            .rposition(|writer| writer.is_running())
            .unwrap_or(0);
        let until = self.now + self.random.below(15_000);
        self.trace(format_args!(
            "* {fault:?}: segment {segment}, writer {writer}, until {until}"
        ));
        match fault {
            Fault::Restart => self.restart(node),
            Fault::Outage => {
                self.restart(node);
                self.nodes[node].down_until = until;
            }
            Fault::PowerFailure => (0..NODES).for_each(|node| self.restart(node)),
            Fault::Partition => {
                let sides = self.random.bits() & (self.random.bits() | self.random.bits());
                self.partition = Partition {
                    sides,
                    is_one_way: self.random.chance(30),
                    until,
                };
                self.count("partitions");
            }
            Fault::SlowDisk => self.nodes[node].slow_until = until,
            Fault::FullDisk => self.nodes[node].full_until = until,
            Fault::WrongClocks => {
                for clock in [&mut self.nodes[node].clock, &mut self.writers[writer].clock] {
                    let jump = Duration::from_secs(3600 * self.random.below(2) as u64);
                    clock.adjust(self.now, jump, [0, 30, 300, 5000][self.random.below(4)]);
                }
            }
            Fault::WrongNumbers => self.send_wrong_numbers(segment),
            Fault::Rival => self.start_server(),
            Fault::WriterDies => self.writers[writer].phase = Phase::Over,
            Fault::WriterPauses => self.writers[writer].paused_until = until,
            Fault::Order => {
                let target = (node + ZONES * self.random.below(NODES)) % NODES;
                let state = &mut self.writers[writer];
                state.planner.order(
                    segment_id(segment),
                    target.to_string(),
                    state.clock.read(self.now),
                );
            }
            _ if !self.may_lose(segment) => {}
            Fault::Wipe => self.lose(segment),
            Fault::Damage => self.segments[segment]
                .machine
                .set_damaged("a bad frame".to_owned()),
            Fault::NodeDies => self.kill_node_of(segment),
            Fault::LogLimit => self.segments[segment].is_given_up = true,
        }
    }

    pub fn restart(&mut self, node: usize) {
        for index in 0..self.segments.len() {
            let now = self.clock_of(index);
            let segment = &mut self.segments[index];
            if segment.node == node && segment.fate.is_none() {
                let unsynced = segment.log.unsynced_frames();
                let survivors = self.random.below(unsynced + 1);
                segment.restart(survivors, now);
                self.count(if survivors < unsynced {
                    "restarts with a torn tail"
                } else {
                    "other restarts"
                });
                self.check_segment(index);
            }
        }
    }

    /// Whether every set that may still count keeps four complete members without this one.
    fn may_lose(&self, victim: usize) -> bool {
        let is_complete = |member: &&SegmentMember| {
            let index = index_of(member.segment);
            let segment = &self.segments[index];
            index != victim
                && segment.fate.is_none()
                && segment.pages.is_some()
                && !segment.is_given_up
                && segment.machine.trouble().is_none()
        };
        self.rebuilds.is_none()
            && self.segments[victim].fate.is_none()
            && self.ledger.current_memberships().all(|membership| {
                membership.old_set().filter(is_complete).count() >= 4
                    && membership.new_set().filter(is_complete).count() >= 4
            })
    }

    fn lose(&mut self, segment: usize) {
        self.segments[segment].fate = Some(Fate::Lost);
        self.count("segments lost");
    }

    /// Ends a node for good, unless it has another segment or its zone would be left without a spare.
    fn kill_node_of(&mut self, segment: usize) {
        let node = self.segments[segment].node;
        let kept = self
            .segments
            .iter()
            .filter(|other| other.node == node && other.fate.is_none());
        if kept.count() == 1
            && !self
                .nodes
                .iter()
                .skip(node % ZONES)
                .step_by(ZONES)
                .any(|other| other.is_dead)
        {
            self.nodes[node].is_dead = true;
            self.lose(segment);
        }
    }

    /// Sends an impossible VDL to a segment, both from its writer and from a peer.
    fn send_wrong_numbers(&mut self, segment: usize) {
        let now = self.clock_of(segment);
        let machine = &mut self.segments[segment].machine;
        let wrong = Lsn(machine.scl().0 | WRONG_BIT);
        // Refused or not, this must not change the VDL.
        let _ = machine.append(heartbeat(machine.started(), wrong), now);
        machine.learn_from(&PeerReport {
            vdl: wrong,
            ..machine.peer_report()
        });
        self.check_segment(segment);
    }

    /// Begins no more faults, and mends network and clocks. Lost segments and dead nodes do not come back.
    pub fn end_faults(&mut self) {
        self.rates = Rates {
            crash: 0,
            loss: 0,
            delay: 0,
            latency_ms: 20,
            writes: 60,
            copy: 80,
            weights: Vec::new(),
            ..self.rates
        };
        let nodes = self.nodes.iter_mut().map(|node| &mut node.clock);
        for clock in nodes.chain(self.writers.iter_mut().map(|writer| &mut writer.clock)) {
            clock.adjust(self.now, Duration::ZERO, 100);
        }
        for segment in &mut self.segments {
            segment.is_given_up = false;
        }
    }
}
