//! The writer of one epoch, after `client::appender`: it brings each member into the epoch and sends it the log.

use std::collections::{BTreeMap, VecDeque};

use quorum::Refusal;
use quorum::segment::{AppendHeader, StartRequest};
use quorum::watermark::{SegmentReport, Watermarks};
use quorum::writer::heal::{Condition, Decision, Planner};
use quorum::writer::{Attempt, Obstacle, Takeover};
use types::{Epoch, Lsn, Membership};

use crate::faults::Clock;
use crate::log::{Record, between, end_of};
use crate::network::{Reply, Request};
use crate::volume::{heartbeat, indexes, segment_id};
use crate::world::{Event, Millis, World};

const ATTEMPT_TIMEOUT: Millis = 12_000;
const COMMIT_TIMEOUT: Millis = 3000;
/// How far below the VDL to send log again. Older log comes from the peers.
const WINDOW_BYTES: u64 = 100;

#[derive(PartialEq, Eq, Clone, Copy, Debug)]
pub enum Phase {
    Promising,
    Starting,
    Held,
    Over,
}

/// The writer's knowledge of one member.
#[derive(Default, Debug)]
pub struct Lane {
    has_promised: bool,
    has_started: bool,
    /// The highest membership that the member has confirmed.
    pub version: u64,
    pub indexed: Lsn,
    /// The condition according to the last reply, and the time of that reply.
    pub condition: Option<(Condition, Millis)>,
}

pub struct Writer {
    pub attempt: Attempt,
    pub takeover: Takeover,
    pub phase: Phase,
    pub membership: Membership,
    pub marks: Watermarks,
    pub planner: Planner,
    /// The planner's last decision. A change in it is proposed with the next timer.
    pub decision: Option<Decision>,
    pub lanes: BTreeMap<usize, Lane>,
    pub clock: Clock,
    /// The whole log from the base on.
    pub log: Vec<Record>,
    /// The commits that wait, and when their clients give up.
    pub commits: VecDeque<(Record, Millis)>,
    /// The earlier epoch of the same compute that this one is to replace.
    pub renews: Option<usize>,
    /// The number of writes that clients relied on when this attempt began.
    pub certain_at_begin: usize,
    pub paused_until: Millis,
    began: Millis,
    is_contested: bool,
}

impl Writer {
    pub fn new(attempt: Attempt, takeover: Takeover, now: Millis) -> Writer {
        Writer {
            phase: Phase::Promising,
            membership: takeover.membership(),
            marks: takeover.watermarks(),
            attempt,
            takeover,
            planner: Planner::default(),
            decision: None,
            lanes: BTreeMap::new(),
            clock: Clock::default(),
            log: Vec::new(),
            commits: VecDeque::new(),
            renews: None,
            certain_at_begin: 0,
            paused_until: 0,
            began: now,
            is_contested: false,
        }
    }

    pub fn epoch(&self) -> Epoch {
        self.takeover.epoch()
    }

    pub fn is_running(&self) -> bool {
        self.phase != Phase::Over
    }

    pub fn has_committed(&self) -> bool {
        self.takeover
            .start_lsn()
            .is_some_and(|start| self.marks.vdl() > start)
    }

    fn is_in_window(&self, scl: Lsn) -> bool {
        scl + WINDOW_BYTES >= self.marks.vdl()
    }

    fn next_request(&mut self, segment: usize, most_records: usize) -> Option<Request> {
        let (id, lane) = (segment_id(segment), self.lanes.entry(segment).or_default());
        match self.phase {
            _ if !lane.has_promised => {
                let mut request = self.takeover.promise_request(id);
                request.context.membership_version = self.membership.version;
                // A holder knows that no other owner has held the volume since.
                request.force |= self.phase == Phase::Held;
                Some(Request::Promise(request))
            }
            Phase::Starting | Phase::Held if !lane.has_started => {
                let membership = self.membership.clone();
                Some(Request::Start(StartRequest {
                    membership,
                    ..self.takeover.start_request(id)
                }))
            }
            Phase::Held => {
                let scl = self.marks.scl(id);
                let unsent = if self.is_in_window(scl) && scl.is_valid() {
                    between(&self.log, scl, Lsn::MAX)
                } else {
                    &[]
                };
                let records = unsent[..unsent.len().min(most_records)].to_vec();
                let header = AppendHeader {
                    has_records: !records.is_empty(),
                    ..heartbeat(self.epoch(), self.marks.vdl())
                };
                Some(Request::Append {
                    header,
                    log_end: end_of(&self.log),
                    records,
                })
            }
            _ => None,
        }
    }

    fn update_lane(&mut self, segment: usize, reply: &Reply, now: Millis) {
        let is_in_window = matches!(reply, Reply::Appended { ack, .. } if self.is_in_window(ack.scl));
        let lane = self.lanes.entry(segment).or_default();
        let condition = match reply {
            Reply::Promised(granted) => {
                lane.has_promised = true;
                Condition::CatchingUp(granted.scl)
            }
            Reply::Started(progress) => {
                lane.has_started = progress.started;
                Condition::CatchingUp(progress.scl)
            }
            Reply::MembershipPersisted { version } => {
                lane.version = lane.version.max(*version);
                return;
            }
            Reply::Appended { ack, .. } if ack.promised != self.takeover.epoch() => Condition::Unavailable,
            Reply::Appended { ack, indexed } => {
                lane.indexed = *indexed;
                if is_in_window {
                    Condition::Voting
                } else {
                    Condition::CatchingUp(ack.scl)
                }
            }
            Reply::Refused(refused) => match refused.reason {
                Refusal::NotMember => Condition::Missing,
                Refusal::Damaged => Condition::Damaged,
                Refusal::NotStarted => {
                    lane.has_promised = refused.promised == self.takeover.epoch();
                    lane.has_started = false;
                    return;
                }
                reason => {
                    self.is_contested |= reason == Refusal::LowerEpoch;
                    Condition::Unavailable
                }
            },
        };
        lane.condition = Some((condition, now));
    }
}

impl World {
    pub fn on_writer_timer(&mut self, writer: usize) {
        let state = &mut self.writers[writer];
        if state.phase != Phase::Held && self.now > state.began + ATTEMPT_TIMEOUT {
            state.phase = Phase::Over;
        }
        let (phase, is_paused) = (state.phase, self.now < state.paused_until);
        if phase == Phase::Over {
            return;
        }
        let delay = 100 + self.random.below(1000);
        self.schedule(delay, Event::WriterTimer(writer));
        if is_paused {
            return;
        }
        if phase == Phase::Held {
            self.write(writer);
            self.heal(writer);
            if self.writers[writer].is_contested && self.random.chance(25) {
                self.renew(writer);
            }
        }
        for segment in indexes(&self.writers[writer].membership) {
            if let Some(request) = self.writers[writer].next_request(segment, 1 + self.random.below(8)) {
                self.request(writer, segment, request);
            }
        }
    }

    fn write(&mut self, writer: usize) {
        let state = &mut self.writers[writer];
        if !state.attempt.owner.is_maintainer()
            && state.commits.len() < 8
            && self.random.chance(self.rates.writes)
        {
            let start = end_of(&state.log);
            let end = start + 8 * (1 + self.random.below(3) as u64);
            let record = Record {
                start,
                end,
                write: self.oracle.begin_write(),
            };
            state.log.push(record);
            state.commits.push_back((record, self.now + COMMIT_TIMEOUT));
        }
    }

    pub fn on_reply(&mut self, writer: usize, segment: usize, reply: Reply) {
        let state = &mut self.writers[writer];
        state.update_lane(segment, &reply, self.now);
        match (state.phase, reply) {
            (Phase::Promising, Reply::Promised(granted)) => self.on_promise(writer, segment, Ok(*granted)),
            (Phase::Promising, Reply::Refused(refused)) => {
                self.on_promise(writer, segment, Err(Obstacle::Refused(*refused)))
            }
            (Phase::Starting, Reply::Started(progress)) => self.on_start(writer, segment, Ok(progress)),
            (Phase::Starting, Reply::Refused(refused)) => {
                self.on_start(writer, segment, Err(Obstacle::Refused(*refused)))
            }
            (Phase::Held, Reply::Appended { ack, .. }) => {
                let report = SegmentReport {
                    scl: ack.scl,
                    promised: ack.promised,
                    started: ack.started,
                };
                if state.marks.report(segment_id(segment), report).is_some() {
                    self.acknowledge(writer);
                }
            }
            _ => {}
        }
    }

    /// Answers the commits below the VDL, if their clients still wait.
    pub fn acknowledge(&mut self, writer: usize) {
        self.check_acknowledgment(writer);
        let vdl = self.writers[writer].marks.vdl();
        while let Some((record, deadline)) = self.writers[writer]
            .commits
            .pop_front_if(|(record, _)| record.end <= vdl)
        {
            if self.now <= deadline {
                self.oracle.confirm(record.write);
                self.count("commits acknowledged");
            } else {
                self.count("commits durable after their timeout");
            }
        }
    }

    pub fn stop_writers(&mut self) {
        for writer in &mut self.writers {
            writer.phase = Phase::Over;
        }
    }
}
