//! Messages, and a network that delays, reorders, repeats and loses them.

use quorum::catch_up::PullRange;
use quorum::segment::{AppendAck, AppendHeader, Granted, PromiseRequest, StartProgress, StartRequest};
use quorum::{Refused, RequestContext};
use types::{Epoch, Lsn, Membership};

use crate::log::{Frame, Record};
use crate::peers::Peer;
use crate::volume::NODES;
use crate::world::{Event, Millis, World};

#[derive(Clone, Debug)]
pub enum Request {
    Promise(PromiseRequest),
    Start(StartRequest),
    ChangeMembership(RequestContext, Membership),
    Append {
        header: AppendHeader,
        log_end: Lsn,
        records: Vec<Record>,
    },
    Retire(Epoch),
}

#[derive(Clone, Debug)]
pub enum Reply {
    Promised(Box<Granted>),
    Started(StartProgress),
    MembershipPersisted { version: u64 },
    Appended { ack: AppendAck, indexed: Lsn },
    Refused(Box<Refused>),
}

#[derive(Clone, Debug)]
pub enum PeerMessage {
    Question { wants_offer: bool },
    Answer(Peer),
    Pull(PullRange),
    Frames(Vec<Frame>),
    PullSnapshot,
    Snapshot(Vec<Record>),
}

/// Senders and receivers are indexes of segments and writers.
#[derive(Clone, Debug)]
pub enum Message {
    Request {
        writer: usize,
        segment: usize,
        request: Request,
    },
    Reply {
        segment: usize,
        writer: usize,
        reply: Reply,
    },
    Peer {
        from: usize,
        to: usize,
        message: PeerMessage,
    },
}

/// A split of all nodes and writers into two sides.
#[derive(Default, Debug)]
pub struct Partition {
    /// One bit for each node. The writers take turns with the other bits.
    pub sides: u64,
    pub is_one_way: bool,
    pub until: Millis,
}

impl World {
    pub fn request(&mut self, writer: usize, segment: usize, request: Request) {
        let route = [place_of(writer), self.segments[segment].node];
        self.send(
            route,
            Message::Request {
                writer,
                segment,
                request,
            },
        );
    }

    pub fn reply(&mut self, segment: usize, writer: usize, reply: Reply) {
        let route = [self.segments[segment].node, place_of(writer)];
        self.send(
            route,
            Message::Reply {
                segment,
                writer,
                reply,
            },
        );
    }

    pub fn send_to_peer(&mut self, from: usize, to: usize, message: PeerMessage) {
        let route = [from, to].map(|segment| self.segments[segment].node);
        self.send(route, Message::Peer { from, to, message });
    }

    /// Whether a node would answer the writer now.
    pub fn reaches(&self, writer: usize, node: usize) -> bool {
        self.is_up(node) && !self.is_cut([place_of(writer), node]) && !self.is_cut([node, place_of(writer)])
    }

    fn is_cut(&self, route: [usize; 2]) -> bool {
        let [from, to] = route.map(|place| (self.partition.sides >> place) & 1);
        self.now < self.partition.until && from != to && (from == 1 || !self.partition.is_one_way)
    }

    fn send(&mut self, route: [usize; 2], message: Message) {
        if self.is_cut(route) || self.random.chance(self.rates.loss) {
            return self.count("messages lost");
        }
        if self.random.chance(self.rates.delay) {
            let delay = self.random.below(15_000);
            self.schedule(delay, Event::Arrival(Box::new(message.clone())));
            if self.random.chance(50) {
                return;
            }
        }
        let delay = self.random.below(self.rates.latency_ms);
        self.schedule(delay, Event::Arrival(Box::new(message)));
    }

    pub fn deliver(&mut self, message: Message) {
        match message {
            Message::Request {
                writer,
                segment,
                request,
            } => self.on_request(segment, writer, request),
            Message::Reply {
                segment,
                writer,
                reply,
            } => self.on_reply(writer, segment, reply),
            Message::Peer { from, to, message } => self.on_peer_message(to, from, message),
        }
    }
}

pub fn place_of(writer: usize) -> usize {
    NODES + writer % (64 - NODES)
}
