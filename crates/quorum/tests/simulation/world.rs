//! Segments, writers, and the network between them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorum::catch_up::{PeerReport, PullRange};
use quorum::segment::{
    AppendAck, AppendHeader, Command, CreateRequest, Granted, PromiseRequest, SegmentMachine, SegmentMeta,
    StartProgress, StartRequest,
};
use quorum::watermark::{SegmentReport, Watermarks};
use quorum::writer::{
    Attempt, ChosenLog, Obstacle, Takeover, Tenure, Testimony, Verdict, number_to_pass, tenure,
};
use quorum::{QuorumSet, RequestContext};
use types::{
    AzName, ClusterFacts, ComputeId, Epoch, History, HistoryEntry, Lsn, Membership, NodeName, Owner,
    SegmentId, SegmentMember, VolumeId, Way,
};
use uuid::Uuid;

use crate::node::{Appended, BASE, Frame, NOW, Node, Record};
use crate::random::Random;

const NODES: usize = 6;
const VOLUME: VolumeId = VolumeId(Uuid::from_u128(2));
const FACTS: ClusterFacts = ClusterFacts {
    system_identifier: 4,
    timeline: 1,
    wal_segment_bytes: 16 << 20,
    data_checksums: false,
    pg_control_version: 1300,
    catalog_version: 202_209_061,
    pg_major: 15,
};
/// Maximum number of messages in transit. Beyond that, the oldest ones are lost.
const MAX_MESSAGES: usize = 400;
/// A bit that is never set in a correct LSN here.
const WRONG_BIT: u64 = 1 << 40;

#[derive(Clone)]
enum Message {
    Promise(PromiseRequest),
    Promised {
        answer: Result<Granted, Obstacle>,
        content: Vec<Record>,
    },
    Start(StartRequest),
    Started(Result<StartProgress, Obstacle>),
    Append {
        header: AppendHeader,
        log_end: Lsn,
        frame: Option<Frame>,
    },
    Acknowledge(AppendAck),
    Gossip(PeerReport),
    Pull(PullRange),
    Chunk(Frame),
}

/// A message between a node and a writer, or between two nodes.
#[derive(Clone)]
struct Envelope {
    node: usize,
    /// Index of a writer, or of another node.
    partner: usize,
    message: Message,
}

#[derive(PartialEq, Eq, Clone, Copy, Debug)]
enum Phase {
    Promising,
    Starting,
    Held,
    Over,
}

/// One epoch of one compute.
struct Writer {
    takeover: Takeover,
    phase: Phase,
    /// The log of each segment that promised.
    contents: BTreeMap<SegmentId, Vec<Record>>,
    /// The whole log from the base on, as this writer knows it.
    log: Vec<Record>,
    marks: Option<Watermarks>,
    /// The last SCL that each segment acknowledged.
    scl: BTreeMap<usize, Lsn>,
    /// Index of the writer that this one is to replace. It is an earlier epoch of the same compute, and still writes.
    renews: Option<usize>,
    /// Segments that have promised another compute's epoch.
    fenced_by_others: BTreeSet<usize>,
}

#[derive(Default, Debug)]
pub struct Stats {
    pub acknowledged: u64,
    pub chosen: u64,
    pub held: u64,
    pub renewed: u64,
    pub cuts: u64,
    pub pulled: u64,
    pub lost: u64,
    pub restarts: u64,
}

impl Stats {
    pub fn add(&mut self, other: Stats) {
        self.acknowledged += other.acknowledged;
        self.chosen += other.chosen;
        self.held += other.held;
        self.renewed += other.renewed;
        self.cuts += other.cuts;
        self.pulled += other.pulled;
        self.lost += other.lost;
        self.restarts += other.restarts;
    }
}

/// How often events happen, in percent. The rates depend on the seed.
struct Rates {
    loss: usize,
    restart: usize,
    rival: usize,
}

pub struct World {
    random: Random,
    rates: Rates,
    nodes: Vec<Node>,
    writers: Vec<Writer>,
    network: Vec<Envelope>,
    /// The records that any writer has acknowledged to its clients.
    durable: Vec<Record>,
    /// The compute and epoch number of each writer that has written to the volume.
    holders: Vec<(ComputeId, u64)>,
    pub stats: Stats,
}

fn segment(index: usize) -> SegmentId {
    SegmentId(Uuid::from_u128(100 + index as u128))
}

fn index_of(segment: SegmentId) -> usize {
    (segment.0.as_u128() - 100) as usize
}

fn membership() -> Membership {
    let member = |index| SegmentMember {
        segment: segment(index),
        node: NodeName(format!("node-{index}")),
        az: AzName(format!("az{}", index / 2)),
        address: String::new(),
        way: Way::Stays,
    };
    Membership::first((0..NODES).map(member).collect())
}

fn owner(compute: ComputeId) -> Owner {
    Owner {
        compute,
        description: String::new(),
    }
}

/// Returns a member of the volume after the import, with the first epoch started.
fn new_node(index: usize) -> Node {
    let first = Epoch {
        number: 1,
        writer: Uuid::from_u128(1),
    };
    let meta = SegmentMeta::formatted(NodeName(format!("node-{index}")), segment(index));
    let mut machine = SegmentMachine::recover(meta, Lsn::INVALID, Lsn::INVALID, Duration::ZERO, NOW);
    let create = CreateRequest {
        volume: VOLUME,
        system_identifier: FACTS.system_identifier,
        membership: membership(),
        segment: segment(index),
    };
    machine.create(create, NOW).unwrap();
    let context = RequestContext {
        volume: VOLUME,
        epoch: first,
        membership_version: 1,
        segment: segment(index),
    };
    let promise = PromiseRequest {
        context,
        owner: owner(ComputeId(Uuid::nil())),
        last_held_epoch: 0,
        force: false,
    };
    machine.promise(promise, NOW).unwrap();
    machine.log_drained(Lsn::INVALID);
    machine.begin_import(&context, BASE, NOW).unwrap();
    machine.complete_import(&context, BASE, FACTS, NOW).unwrap();
    let entry = HistoryEntry {
        epoch: first,
        start_lsn: BASE.lsn,
    };
    let start = StartRequest {
        membership: membership().stamped(first),
        context,
        history: History::new(vec![entry]).unwrap(),
        base: BASE,
    };
    machine.start(start, NOW).unwrap();
    let told = AppendHeader {
        epoch: first,
        vdl: BASE.lsn,
        pgmrpl: Lsn::INVALID,
        has_records: false,
        ends_lease: false,
    };
    machine.append(told, NOW).unwrap();
    Node::new(machine)
}

impl World {
    pub fn new(seed: u64) -> World {
        let pick = |choices: &[usize], by: u64| choices[(by % choices.len() as u64) as usize];
        World {
            random: Random::new(seed),
            rates: Rates {
                loss: pick(&[0, 3, 10, 25], seed),
                restart: pick(&[5, 50, 100], seed),
                rival: pick(&[3, 10, 40], seed / 4),
            },
            nodes: (0..NODES).map(new_node).collect(),
            writers: Vec::new(),
            network: Vec::new(),
            durable: Vec::new(),
            holders: Vec::new(),
            stats: Stats::default(),
        }
    }

    /// Adds a compute that has never held the volume and takes it by force.
    pub fn add_writer(&mut self) {
        let mut above = self.highest_promised();
        if self.random.chance(20) {
            above = above.saturating_sub(1).max(1); // it does not know the highest number
        }
        let compute = ComputeId(Uuid::from_u128(1000 + self.writers.len() as u128));
        self.attempt(compute, above, 0, true, None);
    }

    /// Starts the next epoch of a writer that lost segments to another compute, which seems to be gone. The writer
    /// gives up its previous attempt, whose messages may still be in transit.
    fn renew(&mut self, writer: usize) {
        let mut above = self.highest_promised();
        for before in self
            .writers
            .iter_mut()
            .filter(|other| other.renews == Some(writer))
        {
            above = above.max(before.takeover.epoch().number);
            before.phase = Phase::Over;
        }
        let current = &self.writers[writer].takeover;
        let (compute, held) = (current.owner().compute, current.epoch().number);
        let last_held = match self.judge(compute, held) {
            Tenure::Superseded(_) => return,
            Tenure::Unbroken { until } => until,
        };
        self.attempt(compute, above, last_held, false, Some(writer));
    }

    fn attempt(
        &mut self,
        compute: ComputeId,
        above: u64,
        last_held_epoch: u64,
        force: bool,
        renews: Option<usize>,
    ) {
        let attempt = Attempt {
            volume: VOLUME,
            membership: membership(),
            owner: owner(compute),
            last_held_epoch,
            force,
        };
        let unique = match renews {
            Some(renewed) => self.writers[renewed].takeover.epoch().writer,
            None => Uuid::from_u128(u128::from(self.random.next()) << 32 | self.writers.len() as u128),
        };
        let takeover = Takeover::new(attempt, above, unique);
        let writer = self.writers.len();
        for node in 0..NODES {
            let request = takeover.promise_request(segment(node));
            self.send(node, writer, Message::Promise(request));
        }
        self.writers.push(Writer {
            takeover,
            phase: Phase::Promising,
            contents: BTreeMap::new(),
            log: Vec::new(),
            marks: None,
            scl: BTreeMap::new(),
            renews,
            fenced_by_others: BTreeSet::new(),
        });
    }

    fn highest_promised(&self) -> u64 {
        number_to_pass(self.nodes.iter().map(|node| node.machine.promised().number))
    }

    /// Returns the conclusion of a survey that does not reach every segment.
    fn judge(&mut self, compute: ComputeId, last_held: u64) -> Tenure {
        let silent: BTreeSet<usize> = (0..self.random.below(4))
            .map(|_| self.random.below(NODES))
            .collect();
        let quorum = QuorumSet::of(&membership());
        tenure(&quorum, compute, last_held, |segment| {
            let node = index_of(segment);
            match silent.contains(&node) {
                true => Testimony::Silent,
                false => Testimony::Holder(self.nodes[node].machine.meta().holder.as_ref()),
            }
        })
    }

    fn send(&mut self, node: usize, partner: usize, message: Message) {
        self.network.push(Envelope {
            node,
            partner,
            message,
        });
        if self.network.len() > MAX_MESSAGES {
            self.network.drain(..MAX_MESSAGES / 4);
        }
    }

    pub fn step(&mut self) {
        match self.random.below(100) {
            0..=54 => self.deliver_one(),
            55..=69 => {
                let node = self.random.below(NODES);
                self.nodes[node].sync();
                self.check_content(node);
            }
            70..=71 if self.random.chance(self.rates.restart) => {
                let node = self.random.below(NODES);
                self.restart(node);
                self.check_content(node);
            }
            72 if self.random.chance(self.rates.rival) => self.add_writer(),
            73..=78 => self.gossip(),
            79..=84 => self.pull(),
            85..=86 => {
                let node = self.random.below(NODES);
                self.nodes[node].refresh_meta();
            }
            87 => self.check_tenure(),
            88 => self.send_wrong_numbers(),
            89.. => self.write(),
            _ => {}
        }
    }

    fn deliver_one(&mut self) {
        if self.network.is_empty() {
            return;
        }
        // Mostly in order.
        let near = match self.random.chance(70) {
            true => self.network.len().min(12),
            false => self.network.len(),
        };
        let at = self.random.below(near);
        let envelope = self.network.remove(at);
        if self.random.chance(self.rates.loss) {
            self.stats.lost += 1;
            return;
        }
        if self.random.chance(6) {
            self.network.insert(at, envelope.clone()); // it comes again
        }
        let Envelope {
            node,
            partner,
            message,
        } = envelope;
        match message {
            Message::Promise(request) => self.on_promise_request(node, partner, request),
            Message::Promised { answer, content } => self.on_promised(node, partner, answer, content),
            Message::Start(request) => self.on_start_request(node, partner, request),
            Message::Started(answer) => self.on_started(node, partner, answer),
            Message::Append {
                header,
                log_end,
                frame,
            } => self.on_append(node, partner, header, log_end, frame),
            Message::Acknowledge(ack) => self.on_acknowledged(node, partner, ack),
            Message::Gossip(report) => {
                self.nodes[node].machine.learn_from(&report);
                self.nodes[node].peers.insert(partner, report);
            }
            Message::Pull(range) => self.hand_out(node, partner, &range),
            Message::Chunk(frame) => self.on_chunk(node, frame),
        }
    }

    fn restart(&mut self, node: usize) {
        self.nodes[node].restart(&mut self.random);
        self.stats.restarts += 1;
    }

    /// Returns how many commands of a request are carried out before the power fails.
    fn steps_until_crash(&mut self) -> usize {
        match self.random.chance(5) {
            true => self.random.below(4),
            false => usize::MAX,
        }
    }

    fn on_promise_request(&mut self, node: usize, writer: usize, request: PromiseRequest) {
        let answer = match self.nodes[node].machine.promise(request, NOW) {
            Err(refused) => Err(Obstacle::Refused(*refused)),
            Ok(commands) => {
                let mut steps = self.steps_until_crash();
                match self.nodes[node].execute(commands, &mut steps) {
                    None => return self.restart(node),
                    Some(Some(Command::AnswerPromise(granted))) => {
                        self.nodes[node].publish();
                        Ok(*granted)
                    }
                    Some(other) => panic!("a promise was answered with {other:?}"),
                }
            }
        };
        let content = self.nodes[node].content();
        self.send(node, writer, Message::Promised { answer, content });
    }

    fn on_promised(
        &mut self,
        node: usize,
        writer: usize,
        answer: Result<Granted, Obstacle>,
        content: Vec<Record>,
    ) {
        let state = &mut self.writers[writer];
        if state.phase != Phase::Promising {
            return;
        }
        state.contents.insert(segment(node), content);
        state.takeover.on_promise(segment(node), answer);
        match state
            .takeover
            .promise_verdict()
            .unwrap_or_else(|error| panic!("{error}"))
        {
            Verdict::Chosen(log) => self.start_with(writer, &log),
            Verdict::Wait => {}
            Verdict::Empty => panic!("the volume is not empty"),
            _ => state.phase = Phase::Over,
        }
    }

    fn start_with(&mut self, writer: usize, chosen: &ChosenLog) {
        self.stats.chosen += 1;
        let log = self.writers[writer].contents[&chosen.source].clone();
        let end = log.last().map_or(BASE.lsn, |record| record.end);
        assert_eq!(
            end, chosen.start_lsn,
            "a segment reported another end than it has"
        );
        assert!(
            log.starts_with(&self.durable),
            "an epoch starts at {end}, but {:?} was acknowledged",
            self.durable.last()
        );
        if let Some(renewed) = self.writers[writer].renews {
            let current = &mut self.writers[renewed];
            if !chosen.is_of(current.takeover.history().expect("it is held")) {
                // Another epoch has written, so the volume belongs to its writer.
                current.phase = Phase::Over;
                self.writers[writer].phase = Phase::Over;
                return;
            }
            assert!(
                current.log.starts_with(&log),
                "a log of this epoch that its writer has not written"
            );
        }
        let state = &mut self.writers[writer];
        state.log = log;
        state.takeover.start_with_log(chosen).unwrap();
        state.phase = Phase::Starting;
        for node in 0..NODES {
            let takeover = &self.writers[writer].takeover;
            let has_promised = takeover.promised().any(|(promised, _)| promised == segment(node));
            let promise = takeover.promise_request(segment(node));
            let start = takeover.start_request(segment(node));
            if !has_promised {
                self.send(node, writer, Message::Promise(promise));
            }
            self.send(node, writer, Message::Start(start));
        }
    }

    fn on_start_request(&mut self, node: usize, writer: usize, request: StartRequest) {
        let answer = match self.nodes[node].machine.start(request, NOW) {
            Err(refused) => Err(Obstacle::Refused(*refused)),
            Ok(commands) => {
                let mut steps = self.steps_until_crash();
                match self.nodes[node].execute(commands, &mut steps) {
                    None => return self.restart(node),
                    Some(Some(Command::AnswerStart(progress))) => {
                        self.stats.cuts += u64::from(progress.cut_bytes > 0);
                        self.nodes[node].publish();
                        Ok(progress)
                    }
                    Some(other) => panic!("a Start was answered with {other:?}"),
                }
            }
        };
        self.check_content(node);
        self.send(node, writer, Message::Started(answer));
    }

    fn on_started(&mut self, node: usize, writer: usize, answer: Result<StartProgress, Obstacle>) {
        let state = &self.writers[writer];
        if !matches!(state.phase, Phase::Starting | Phase::Held) {
            return;
        }
        if matches!(&answer, Ok(progress) if !progress.started) {
            let request = state.takeover.start_request(segment(node));
            self.send(node, writer, Message::Start(request));
        }
        let state = &mut self.writers[writer];
        if state.phase != Phase::Starting {
            return;
        }
        state.takeover.on_start(segment(node), answer);
        match state.takeover.start_verdict() {
            Verdict::Held => self.hold(writer),
            Verdict::Wait => {}
            _ => state.phase = Phase::Over,
        }
    }

    fn hold(&mut self, writer: usize) {
        self.stats.held += 1;
        if let Some(renewed) = self.writers[writer].renews {
            let current = &mut self.writers[renewed];
            if current.phase != Phase::Held {
                self.writers[writer].phase = Phase::Over;
                return;
            }
            // The new epoch continues with everything that the old one has written, durable or not.
            current.phase = Phase::Over;
            let log = current.log.clone();
            assert!(log.starts_with(&self.writers[writer].log));
            self.writers[writer].log = log;
            self.stats.renewed += 1;
        }
        let state = &mut self.writers[writer];
        state.phase = Phase::Held;
        let marks = state.takeover.watermarks();
        let vdl = marks.vdl();
        state.marks = Some(marks);
        self.acknowledge(writer, vdl);
    }

    /// Acknowledges everything below `vdl` to the writer's clients.
    fn acknowledge(&mut self, writer: usize, vdl: Lsn) {
        let log = &self.writers[writer].log;
        let durable = &log[..log.partition_point(|record| record.end <= vdl)];
        let shared = durable.len().min(self.durable.len());
        assert_eq!(
            durable[..shared],
            self.durable[..shared],
            "writer {writer} acknowledges another log than was acknowledged"
        );
        if durable.len() > self.durable.len() {
            let epoch = self.writers[writer].takeover.epoch();
            if durable.last().is_some_and(|record| record.made_by == epoch) {
                let compute = self.writers[writer].takeover.owner().compute;
                self.holders.push((compute, epoch.number));
            }
            self.durable = durable.to_vec();
            self.stats.acknowledged += 1;
        }
    }

    fn on_append(
        &mut self,
        node: usize,
        writer: usize,
        header: AppendHeader,
        log_end: Lsn,
        frame: Option<Frame>,
    ) {
        let target = &mut self.nodes[node];
        target.machine.learn_log_end(header.epoch, log_end);
        if target.machine.append(header, NOW).is_ok()
            && let Some(mut frame) = frame
        {
            frame.vdl = target.machine.vdl();
            assert_ne!(
                target.append(frame),
                Appended::Malformed,
                "the writer's own records"
            );
            target.publish();
        }
        // A refusal also reports the promised epoch.
        let ack = target.view;
        self.send(node, writer, Message::Acknowledge(ack));
    }

    fn on_acknowledged(&mut self, node: usize, writer: usize, ack: AppendAck) {
        let compute = self.writers[writer].takeover.owner().compute;
        let promised_to = self
            .writers
            .iter()
            .find(|other| other.takeover.epoch() == ack.promised);
        let is_other = promised_to.is_some_and(|other| other.takeover.owner().compute != compute);
        let state = &mut self.writers[writer];
        if ack.promised > state.takeover.epoch() && is_other {
            state.fenced_by_others.insert(node);
        }
        let report = SegmentReport {
            scl: ack.scl,
            promised: ack.promised,
            started: ack.started,
        };
        if ack.started == state.takeover.epoch() {
            state.scl.insert(node, ack.scl);
        }
        let moved = state
            .marks
            .as_mut()
            .and_then(|marks| marks.report(segment(node), report));
        if let Some(vdl) = moved {
            self.acknowledge(writer, vdl);
        }
    }

    fn gossip(&mut self) {
        let (from, to) = (self.random.below(NODES), self.random.below(NODES));
        if from != to {
            let report = self.nodes[from].machine.peer_report();
            self.send(to, from, Message::Gossip(report));
        }
    }

    fn pull(&mut self) {
        let node = self.random.below(NODES);
        let peers: Vec<usize> = self.nodes[node].peers.keys().copied().collect();
        if peers.is_empty() {
            return;
        }
        let peer = peers[self.random.below(peers.len())];
        let wanted = self.nodes[node]
            .machine
            .wanted_from(&self.nodes[node].peers[&peer]);
        if let Some(range) = wanted {
            self.send(peer, node, Message::Pull(range));
        }
    }

    /// Models `HotLog::read_run`: each chunk belongs to a single epoch.
    fn hand_out(&mut self, node: usize, to: usize, range: &PullRange) {
        let Ok(until) = self.nodes[node].machine.may_hand_out(range) else {
            return;
        };
        let mut records = self.nodes[node].content();
        records.retain(|record| record.start >= range.from && record.end <= until);
        let history = self.nodes[node].history.clone();
        let mut rest = &records[..];
        while let Some(first) = rest.first() {
            let epoch = history.epoch_at(first.start).expect("it is in the log");
            let most = 1 + self.random.below(4);
            let of_epoch = |record: &&Record| history.epoch_at(record.start) == Some(epoch);
            let run: Vec<Record> = rest.iter().take(most).take_while(of_epoch).copied().collect();
            rest = &rest[run.len()..];
            let frame = Frame {
                epoch,
                previous_end: first.start,
                end: run.last().expect("at least one record").end,
                vdl: Lsn::INVALID,
                records: run,
            };
            self.send(to, node, Message::Chunk(frame));
        }
    }

    fn on_chunk(&mut self, node: usize, mut frame: Frame) {
        let target = &mut self.nodes[node];
        let allowed = target
            .machine
            .append_from_peer(frame.epoch, frame.previous_end, frame.end, NOW);
        if allowed.is_err() {
            return;
        }
        frame.vdl = target.machine.vdl();
        if target.append(frame) == Appended::Queued {
            self.stats.pulled += 1;
        }
        if self.random.chance(60) {
            self.nodes[node].sync();
            self.check_content(node);
        }
    }

    /// Sends impossible numbers to one segment, both from its writer and from a peer.
    fn send_wrong_numbers(&mut self) {
        let machine = &mut self.nodes[0].machine;
        let wrong = Lsn(machine.scl().0 | WRONG_BIT);
        let header = AppendHeader {
            epoch: machine.started(),
            vdl: wrong,
            pgmrpl: wrong,
            has_records: false,
            ends_lease: false,
        };
        // Refused or not, this must not change anything.
        let _ = machine.append(header, NOW);
        machine.learn_from(&PeerReport {
            vdl: wrong,
            ..machine.peer_report()
        });
        assert!(machine.vdl() < wrong);
    }

    /// Checks that a compute that has lost the volume to another one finds out, whichever segments are silent.
    fn check_tenure(&mut self) {
        if self.holders.is_empty() {
            return;
        }
        let (compute, held) = self.holders[self.random.below(self.holders.len())];
        let was_taken = |(other, number): &(ComputeId, u64)| *other != compute && *number > held;
        if self.holders.iter().any(was_taken) {
            let judged = self.judge(compute, held);
            assert!(
                matches!(judged, Tenure::Superseded(_)),
                "{compute} held epoch {held}, others have held the volume since: {judged:?}"
            );
        }
    }

    /// Lets a writer append or send records, or take back segments that a dead rival has left promised.
    fn write(&mut self) {
        let held: Vec<usize> = (0..self.writers.len())
            .filter(|writer| self.writers[*writer].phase == Phase::Held)
            .collect();
        let Some(&newest) = held.last() else {
            if self.random.chance(10) {
                self.add_writer();
            }
            return;
        };
        let writer = match self.random.chance(80) {
            true => newest,
            false => held[self.random.below(held.len())],
        };
        if !self.writers[writer].fenced_by_others.is_empty() && self.random.chance(5) {
            self.renew(writer);
        }
        let epoch = self.writers[writer].takeover.epoch();
        if self.random.chance(50) {
            let start = self.writers[writer]
                .log
                .last()
                .map_or(BASE.lsn, |record| record.end);
            let end = start + 8 * (1 + self.random.below(5) as u64);
            self.writers[writer].log.push(Record {
                start,
                end,
                made_by: epoch,
            });
        }
        let node = self.random.below(NODES);
        let most = 1 + self.random.below(6);
        let state = &self.writers[writer];
        let vdl = state.marks.as_ref().expect("it is held").vdl();
        // The log below the epoch's start comes from the peers.
        let start = state.takeover.start_lsn().expect("it is held");
        let from = state.scl.get(&node).copied().unwrap_or(start).max(start);
        let log_end = state.log.last().map_or(BASE.lsn, |record| record.end);
        let unsent = state.log.iter().filter(|record| record.start >= from);
        let records: Vec<Record> = unsent.take(most).copied().collect();
        let frame = records.first().zip(records.last()).map(|(first, last)| Frame {
            epoch,
            previous_end: first.start,
            end: last.end,
            vdl,
            records: records.clone(),
        });
        let header = AppendHeader {
            epoch,
            vdl,
            pgmrpl: Lsn::INVALID,
            has_records: frame.is_some(),
            ends_lease: false,
        };
        self.send(
            node,
            writer,
            Message::Append {
                header,
                log_end,
                frame,
            },
        );
    }

    /// Checks that a segment that has started an epoch holds that epoch's log and nothing else.
    fn check_content(&self, node: usize) {
        let state = &self.nodes[node];
        let epoch = state.machine.started();
        let Some(writer) = self
            .writers
            .iter()
            .find(|writer| writer.takeover.epoch() == epoch)
        else {
            return;
        };
        if writer.phase == Phase::Promising {
            return;
        }
        let log = &writer.log;
        let expected = &log[..log.partition_point(|record| record.end <= state.scl)];
        assert_eq!(
            state.content(),
            expected,
            "segment {node} under {epoch:?} holds another log than its writer"
        );
    }
}
