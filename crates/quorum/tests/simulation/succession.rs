//! A simulation of succession, driven by a seed: real segments and candidates, and a network with delays and partitions.
//! Servers die, freeze and get orders. A server is the writer once four segments have promised it an epoch.
//!
//! It checks all the time that only the latest writer believes in its lease, and that no two replicas take the volume
//! together. When the faults are over, one server must become the writer, and stay it.

use std::collections::BTreeSet;
use std::time::Duration;

use quorum::segment::{CreateRequest, PromiseRequest, SegmentMachine, SegmentMeta};
use quorum::succession::{Announcement, Candidate, Decision, Outlook, Outlooks, ServerReport, ServerState};
use quorum::{Monotonic, QuorumSet, RequestContext};
use testkit::Random;
use testkit::seeds::{for_each_seed, seeds};
use types::{
    AzName, ComputeId, Epoch, Lsn, Membership, NodeName, Owner, SegmentId, SegmentMember, Share, VolumeId,
    Way,
};
use uuid::Uuid;

const NODES: usize = 6;
/// Times are milliseconds.
const STEP: usize = 10;
const INTERVAL: usize = 300;
const LEASE: Duration = Duration::from_millis(1500);

fn segment(node: usize) -> SegmentId {
    SegmentId(Uuid::from_u128(node as u128 + 1))
}

fn compute(server: usize) -> ComputeId {
    ComputeId(Uuid::from_u128(server as u128 + 100))
}

fn clock(ms: usize) -> Monotonic {
    Monotonic(Duration::from_millis(ms as u64))
}

fn context(node: usize, epoch: Epoch) -> RequestContext {
    RequestContext {
        volume: VolumeId(Uuid::from_u128(7)),
        epoch,
        membership_version: 1,
        segment: segment(node),
    }
}

fn new_node(node: usize) -> SegmentMachine {
    let member = |node| SegmentMember {
        segment: segment(node),
        node: NodeName(format!("n{node}")),
        az: AzName(format!("az{}", node / 2)),
        address: format!("n{node}:1"),
        way: Way::Stays,
        share: Share::WHOLE,
    };
    let meta = SegmentMeta::formatted(member(node).node, segment(node));
    let mut machine =
        SegmentMachine::recover(meta, Lsn::INVALID, Lsn::INVALID, Duration::from_secs(5), clock(0));
    let request = CreateRequest {
        volume: context(node, Epoch::NONE).volume,
        system_identifier: 1,
        membership: Membership::first((0..NODES).map(member).collect()),
        segment: segment(node),
    };
    machine.create(request, clock(0)).expect("a new segment");
    machine
}

enum Role {
    Replica(Candidate),
    /// It will ask for promises when it wakes.
    Restarting,
    Writer {
        epoch: Epoch,
        lease: Duration,
    },
}

/// The next event on a server's connection to a node.
#[derive(Clone)]
enum Call {
    Send,
    Request(Announcement, usize),
    Reply(Outlook, usize),
}

struct Server {
    role: Role,
    report: ServerReport,
    outlooks: Outlooks,
    /// For each node, the event and its time.
    calls: Vec<(usize, Call)>,
    sleeps_until: usize,
}

struct World {
    random: Random,
    now: usize,
    nodes: Vec<SegmentMachine>,
    servers: Vec<Server>,
    /// Pairs of a server and a node between which messages are held up.
    cuts: BTreeSet<(usize, usize)>,
    longest_delay: usize,
    latest_epoch: Epoch,
    /// The epoch whose writer has stopped cleanly. Real nodes hear of that in the Append stream, which is not simulated here.
    stopped_epoch: Option<Epoch>,
    /// The replicas that have decided to take the volume, and when.
    takers: Vec<(usize, usize)>,
}

impl Server {
    fn new(role: Role, report: &ServerReport, sleeps_until: usize) -> Server {
        let (state, epoch) = match role {
            Role::Writer { epoch, .. } => (ServerState::Writer, epoch.number),
            _ => (ServerState::Streaming, 0),
        };
        Server {
            role,
            report: ServerReport {
                state,
                epoch,
                claim: None,
                ..report.clone()
            },
            outlooks: Outlooks::new(QuorumSet::new((0..NODES).map(segment))),
            calls: vec![(0, Call::Send); NODES],
            sleeps_until,
        }
    }

    fn replica(report: &ServerReport, sleeps_until: usize) -> Server {
        Server::new(
            Role::Replica(Candidate::new(report.compute, false)),
            report,
            sleeps_until,
        )
    }
}

impl World {
    /// Returns a settled world whose servers have these priorities and read points. The first one is the writer.
    fn new(seed: u64, ranks: &[(u32, u64)]) -> World {
        let server = |(index, &(priority, read_point))| {
            let report = ServerReport {
                priority,
                read_point: Lsn(read_point),
                ..ServerReport::new(compute(index), ServerState::Streaming)
            };
            Server::replica(&report, 0)
        };
        let mut world = World {
            random: Random::new(seed),
            now: 0,
            nodes: (0..NODES).map(new_node).collect(),
            servers: ranks.iter().enumerate().map(server).collect(),
            cuts: BTreeSet::new(),
            longest_delay: 20,
            latest_epoch: Epoch::NONE,
            stopped_epoch: None,
            takers: Vec::new(),
        };
        world.take(0);
        world.run(3000);
        world
    }

    fn run(&mut self, duration: usize) {
        for _ in 0..duration / STEP {
            self.now += STEP;
            for server in 0..self.servers.len() {
                (0..NODES).for_each(|node| self.carry(server, node));
                if self.servers[server].sleeps_until <= self.now {
                    self.act(server);
                }
            }
            assert!(
                self.believed_leases()
                    .all(|(_, epoch)| epoch == self.latest_epoch),
                "a former writer answers"
            );
        }
    }

    fn believed_leases(&self) -> impl Iterator<Item = (usize, Epoch)> {
        self.servers
            .iter()
            .enumerate()
            .filter_map(|(index, server)| match server.role {
                Role::Writer { epoch, lease: LEASE }
                    if server.outlooks.lease_end(epoch) > Some(clock(self.now)) =>
                {
                    Some((index, epoch))
                }
                _ => None,
            })
    }

    fn writer(&self) -> Option<usize> {
        self.believed_leases().next().map(|(index, _)| index)
    }

    fn carry(&mut self, index: usize, node: usize) {
        let (now, server) = (self.now, &mut self.servers[index]);
        let (due, call) = &server.calls[node];
        let is_asleep = server.sleeps_until > now && !matches!(call, Call::Request(..));
        if *due > now || is_asleep || self.cuts.contains(&(index, node)) {
            return;
        }
        let (epoch, lease) = match server.role {
            Role::Writer { epoch, lease } => (epoch, lease),
            _ => (Epoch::NONE, Duration::ZERO),
        };
        let arrival = now + self.random.below(self.longest_delay);
        server.calls[node] = match call.clone() {
            Call::Send => {
                let report = server.report.clone();
                (arrival, Call::Request(Announcement { report, lease }, now))
            }
            Call::Request(announcement, asked_at) => {
                let outlook =
                    self.nodes[node].announce(&context(node, epoch), announcement, true, clock(now));
                let mut outlook = outlook.expect("a member");
                outlook.is_owner_stopped = self.stopped_epoch == Some(outlook.promised);
                (arrival, Call::Reply(outlook, asked_at))
            }
            Call::Reply(outlook, asked_at) => {
                server
                    .outlooks
                    .record(segment(node), outlook, clock(asked_at), clock(now));
                (now + server.report.claim.map_or(INTERVAL, |_| STEP), Call::Send)
            }
        };
    }

    fn act(&mut self, index: usize) {
        let (now, server) = (self.now, &mut self.servers[index]);
        match &mut server.role {
            Role::Restarting => self.take(index),
            Role::Writer { epoch, lease } => {
                if server
                    .outlooks
                    .planned_successor(compute(index), clock(now))
                    .is_some()
                {
                    *lease = Duration::ZERO;
                    return;
                }
                let reachable = (0..NODES).filter(|node| !self.cuts.contains(&(index, *node)));
                let fenced = reachable.filter(|node| self.nodes[*node].promised() > *epoch);
                if lease.is_zero() || fenced.count() > 2 {
                    *server = Server::replica(&server.report, now + 300);
                }
            }
            Role::Replica(candidate) => match candidate.decide(&server.outlooks, clock(now)) {
                Decision::Follow => server.report.claim = None,
                Decision::Claim(claim) => server.report.claim = Some(claim),
                Decision::Take(_) => {
                    let is_under_way = |&(taker, at): &(usize, usize)| {
                        matches!(self.servers[taker].role, Role::Restarting) && now - at < 3000
                    };
                    assert!(
                        !self.takers.last().is_some_and(is_under_way),
                        "two replicas take the volume together"
                    );
                    self.takers.push((index, now));
                    let wakes_at = now + 50 + self.random.below(1000);
                    self.servers[index] =
                        Server::new(Role::Restarting, &self.servers[index].report, wakes_at);
                }
            },
        }
    }

    /// Asks the nodes that the server reaches for promises, without force, if four of them have no lease.
    fn take(&mut self, index: usize) {
        let now = clock(self.now);
        let epoch = Epoch {
            number: self.latest_epoch.number + 1,
            writer: compute(index).0,
        };
        let is_free = |node: &usize| {
            !self.cuts.contains(&(index, *node)) && self.nodes[*node].lease_remaining(now).is_zero()
        };
        let free: Vec<usize> = (0..NODES).filter(is_free).collect();
        let server = &mut self.servers[index];
        if free.len() < 4 {
            *server = Server::replica(&server.report, self.now + 300);
            return;
        }
        for node in free {
            let request = PromiseRequest {
                context: context(node, epoch),
                owner: Owner {
                    compute: compute(index),
                    description: String::new(),
                },
                last_held_epoch: 0,
                force: false,
            };
            self.nodes[node].promise(request, now).expect("the lease is over");
            self.nodes[node].log_drained(Lsn::INVALID);
        }
        self.latest_epoch = epoch;
        *server = Server::new(
            Role::Writer { epoch, lease: LEASE },
            &server.report,
            self.now + 300,
        );
    }

    fn kill(&mut self, index: usize, duration: usize) {
        self.servers[index] = Server::replica(&self.servers[index].report, self.now + duration);
    }

    /// Stops the writer cleanly, for good.
    fn stop_writer(&mut self) {
        let index = self.writer().expect("a writer");
        for (node, machine) in self.nodes.iter_mut().enumerate() {
            let farewell = Announcement {
                report: self.servers[index].report.clone(),
                lease: Duration::ZERO,
            };
            let outlook =
                machine.announce(&context(node, self.latest_epoch), farewell, true, clock(self.now));
            assert!(outlook.expect("a member").lease_remaining.is_zero());
        }
        self.stopped_epoch = Some(self.latest_epoch);
        self.kill(index, 100_000);
    }

    fn order(&mut self, index: usize) {
        for (node, machine) in self.nodes.iter_mut().enumerate() {
            let ordered =
                machine.order_handover(&context(node, Epoch::NONE), compute(index), clock(self.now));
            ordered.expect("a member");
        }
    }

    fn cause_fault(&mut self) {
        let any = self.random.below(self.servers.len());
        let victim = self.writer().filter(|_| self.random.chance(50)).unwrap_or(any);
        let duration = self.random.below(6000);
        match self.random.below(7) {
            0 => self.kill(victim, duration),
            1 => self.servers[victim].sleeps_until = self.now + duration,
            2 => self.cuts.extend(
                (0..NODES)
                    .filter(|_| self.random.chance(50))
                    .map(|node| (victim, node)),
            ),
            3 => self.cuts.clear(),
            4 => self.longest_delay = 1 + self.random.below(400),
            5 => self.order(any),
            // Promotions that are requested on several machines together.
            _ => {
                for server in &mut self.servers {
                    if let Role::Replica(candidate) = &mut server.role {
                        candidate.order(clock(self.now));
                    }
                }
            }
        }
    }
}

#[test]
fn with_any_seed_succession_has_one_taker_and_ends_with_one_writer() {
    let takeovers = for_each_seed(crate::SUITE, seeds(300, 20_000), |seed| {
        let mut world = World::new(seed, &[(1, 5), (1, 5), (2, 5), (1, 9)]);
        for _ in 0..20 {
            world.cause_fault();
            let pause = world.random.below(3000);
            world.run(pause);
        }
        world.cuts.clear();
        world.longest_delay = 20;
        world.run(25_000);
        let settled = (world.writer().expect("a writer"), world.takers.len());
        world.run(5000);
        assert_eq!((world.writer(), world.takers.len()), (Some(settled.0), settled.1));
        settled.1
    });
    let takeovers: usize = takeovers.into_iter().sum();
    println!("{takeovers} takeovers");
    assert!(takeovers > 0);
}

#[test]
fn succession_goes_by_priority_then_read_point_and_never_to_priority_0() {
    let mut world = World::new(1, &[(1, 0), (1, 9), (2, 1), (1, 5), (0, 99)]);
    for expected in [Some(2), Some(1), Some(3), None] {
        world.kill(world.writer().expect("a writer"), 100_000);
        world.run(5000);
        assert_eq!(world.writer(), expected);
    }
    world.order(4);
    world.run(3000);
    assert_eq!(world.writer(), Some(4));
}

#[test]
fn a_break_in_contact_around_a_clean_stop_does_not_cost_a_replica_its_turn() {
    for stop_at in [0, 500, 2500, 3000] {
        let mut world = World::new(1, &[(1, 0), (1, 0), (9, 0)]);
        for moment in (0..stop_at + 4500).step_by(500) {
            if moment == stop_at {
                world.stop_writer();
            }
            world.cuts.clear();
            if (1000..2500).contains(&moment) {
                world.cuts.extend((0..NODES).map(|node| (2, node)));
            }
            world.run(500);
        }
        assert_eq!(world.takers, [], "the writer may still restart");
        world.run(4000);
        assert_eq!((world.writer(), world.takers.len()), (Some(2), 1), "{stop_at}");
    }
}

#[test]
fn succession_passes_over_a_replica_that_reaches_only_three_nodes() {
    let mut world = World::new(1, &[(1, 0), (9, 0), (1, 0)]);
    world.cuts.extend([(1, 0), (1, 1), (1, 2)]);
    world.kill(0, 100_000);
    world.run(5000);
    assert_eq!((world.writer(), world.takers.len()), (Some(2), 1));
}

#[test]
fn succession_leaves_the_volume_to_a_writer_that_comes_back_with_the_network() {
    let mut world = World::new(1, &[(1, 0), (1, 0)]);
    world
        .cuts
        .extend((0..NODES).flat_map(|node| [(0, node), (1, node)]));
    world.run(10_000);
    assert_eq!(world.writer(), None);
    world.cuts.retain(|(server, _)| *server == 0);
    world.run(1500);
    world.cuts.clear();
    world.run(10_000);
    assert_eq!((world.writer(), world.takers.len()), (Some(0), 0));
}

#[test]
fn a_writer_relies_on_no_more_of_its_lease_than_a_restarted_node_grants() {
    let mut world = World::new(1, &[(1, 0)]);
    let (epoch, lease) = (world.latest_epoch, Duration::from_secs(60));
    world.servers[0].role = Role::Writer { epoch, lease };
    world.run(1000);
    let relied_on = world.servers[0].outlooks.lease_end(epoch).expect("a lease");
    assert!((clock(world.now + 4000)..clock(world.now + 5000)).contains(&relied_on));
    assert!(world.nodes[0].lease_remaining(clock(world.now)) > Duration::from_secs(59));
}
