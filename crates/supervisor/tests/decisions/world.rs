//! A database's computes, its lease, its clients and its operator.

use std::collections::BTreeMap;
use std::time::Duration;

use agent::messages::{Order, Phase, StartAs};
use api::{Bounds, Policy};
use quorum::Monotonic;
use supervisor::decide::{Command, Lease, Planner, Situation, Slot};
use testkit::Random;

use crate::checkers;
use crate::compute::Compute;

pub const MAX_REPLICAS: usize = 3;
const STEP: Duration = Duration::from_millis(500);
const LEASE: Duration = Duration::from_millis(1500);
const CORES: f64 = 2.0;

pub struct World {
    random: Random,
    pub now: Monotonic,
    pub planner: Planner,
    pub policy: Policy,
    pub computes: BTreeMap<Slot, Compute>,
    pub counts: BTreeMap<&'static str, u64>,
    pub epoch: u64,
    lease_end: Monotonic,
    /// The supervisor's view of the lease, which lags.
    pub known_lease: Lease,
    /// The volume's `max_connections`.
    limit: u32,
    is_stormy: bool,
    has_quorum: bool,
    needs_replica: bool,
    pub may_run: bool,
    pub is_restarting: bool,
    pub do_starts_fail: bool,
    pub are_replicas_unfit: bool,
    pub is_client_waiting: bool,
    pub has_job: bool,
    pub reader_cores: f64,
}

fn draw_policy(random: &mut Random) -> Policy {
    let max = random.below(MAX_REPLICAS + 1);
    Policy {
        replicas: Bounds {
            min: random.below(max + 1) as u32,
            max: max as u32,
        },
        sleep_after_ms: random.pick(&[1, 2000, 20_000]),
        scale_up_after_ms: random.pick(&[0, 10_000]),
        scale_down_after_ms: random.pick(&[0, 15_000]),
        ..Policy::default()
    }
}

impl World {
    pub fn new(seed: u64) -> World {
        let mut random = Random::new(seed);
        World {
            now: Monotonic(random.up_to(Duration::from_hours(1))),
            policy: draw_policy(&mut random),
            random,
            planner: Planner::new(false),
            computes: BTreeMap::new(),
            counts: BTreeMap::new(),
            epoch: 0,
            lease_end: Monotonic::default(),
            known_lease: Lease::Unknown,
            limit: 100,
            is_stormy: true,
            has_quorum: true,
            needs_replica: false,
            may_run: true,
            is_restarting: false,
            do_starts_fail: false,
            are_replicas_unfit: false,
            is_client_waiting: false,
            has_job: false,
            reader_cores: 0.0,
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub fn writer(&self) -> Option<&Compute> {
        self.computes.values().find(|compute| compute.is(Phase::Writer))
    }

    pub fn replicas(&self) -> u32 {
        self.computes
            .values()
            .filter(|compute| compute.is(Phase::Replica) && compute.drained_at.is_none())
            .count() as u32
    }

    pub fn crash_all(&mut self) {
        self.computes
            .values_mut()
            .for_each(|compute| compute.end(Some("crashed")));
    }

    pub fn change_image(&mut self) {
        for compute in self.computes.values_mut() {
            compute.state.is_outdated = true;
        }
    }

    pub fn has_outdated(&self) -> bool {
        self.computes.values().any(|compute| compute.state.is_outdated)
    }

    pub fn cut_off_all(&mut self, is_cut_off: bool) {
        for compute in self.computes.values_mut() {
            compute.is_cut_off = is_cut_off && !compute.is(Phase::Ended);
        }
    }

    pub fn restart_supervisor(&mut self) {
        (self.planner, self.known_lease) = (Planner::new(self.planner.is_awake()), Lease::Unknown);
        self.is_restarting = false;
        self.count("new supervisors");
    }

    pub fn calm_down(&mut self) {
        (self.is_stormy, self.do_starts_fail, self.needs_replica) = (false, false, false);
        (self.has_quorum, self.may_run) = (true, true);
        self.cut_off_all(false);
    }

    pub fn disturb(&mut self) {
        let victim = self
            .computes
            .values_mut()
            .nth(self.random.below(MAX_REPLICAS + 1));
        match (self.random.below(400), victim) {
            (0..6, Some(compute)) => compute.end(Some("crashed")),
            (6, Some(compute)) => compute.is_frozen = !compute.is(Phase::Ended),
            (7..70, Some(compute)) => compute.state.connections = 0,
            (70..80, _) => self.is_client_waiting = true,
            (80..83, _) => self.restart_supervisor(),
            (83..85, _) => self.policy = draw_policy(&mut self.random),
            (85..87, _) => self.limit = self.random.pick(&[50, 100, 200]),
            (87, _) => {
                self.is_restarting = true;
                self.planner.restart();
            }
            (90..100, _) => self.has_quorum = self.random.chance(90),
            (100..110, _) => self.may_run = self.random.chance(90),
            (110..120, _) => self.do_starts_fail = self.random.chance(10),
            (120..130, _) => self.needs_replica = self.random.chance(10),
            (130..135, _) => self.has_job = self.random.chance(20),
            (135..140, _) => self.reader_cores = self.random.pick(&[0.0, 0.0, 0.0, 1.0, 5.0]),
            (140..142, _) => self.change_image(),
            (142, Some(compute)) => compute.is_cut_off = !compute.is(Phase::Ended),
            (143..146, _) => self.cut_off_all(false),
            _ => {}
        }
    }

    pub fn step(&mut self) {
        self.now = self.now.after(STEP);
        self.renew_lease();
        for slot in Vec::from_iter(self.computes.keys().copied()) {
            let mut compute = self.computes[&slot].clone();
            self.advance(&mut compute);
            self.serve(&mut compute);
            self.computes.insert(slot, compute);
        }
        self.is_restarting &= !self.computes.is_empty();
        let commands = self.planner.decide(&Situation {
            now: self.now,
            policy: &self.policy,
            may_run: self.may_run,
            is_wanted: self.is_client_waiting,
            needs_replica: self.needs_replica,
            is_follower: false,
            computes: &self
                .computes
                .iter()
                .map(|(slot, compute)| (*slot, compute.report(self.now)))
                .collect(),
            lease: self.known_lease,
            machine_cores: CORES,
        });
        commands
            .iter()
            .for_each(|command| checkers::check(self, *command));
        for command in commands {
            if !(self.is_stormy && self.random.chance(5)) {
                self.execute(command);
            }
        }
        for (slot, compute) in &mut self.computes {
            compute.may_succeed = self.planner.may_succeed(*slot);
        }
    }

    fn renew_lease(&mut self) {
        let holder = self
            .computes
            .iter()
            .find(|(_, compute)| compute.is(Phase::Writer));
        if holder.is_some() {
            self.lease_end = self.now.after(LEASE);
        }
        self.known_lease = match holder {
            _ if self.random.chance(30) => self.known_lease,
            _ if !self.has_quorum => Lease::Unknown,
            Some((slot, _)) => Lease::Own(*slot),
            None if self.now < self.lease_end => self.known_lease,
            None => Lease::Free,
        };
    }

    fn advance(&mut self, compute: &mut Compute) {
        let is_free = self.now >= self.lease_end;
        match (compute.state.phase, compute.role) {
            _ if compute.is_frozen || self.now < compute.due => {}
            (Phase::Stopping, _) => compute.end(None),
            _ if !self.has_quorum => {}
            (Phase::Starting, _) if self.do_starts_fail => compute.end(Some("failed")),
            (Phase::Starting, StartAs::Replica { .. }) => compute.state.phase = Phase::Replica,
            (Phase::Starting, StartAs::Writer) if is_free => {
                (compute.state.phase, compute.used_at) = (Phase::Writer, self.now);
                (self.epoch, self.lease_end) = (self.epoch + 1, self.now.after(LEASE));
            }
            (Phase::Starting, StartAs::Writer) if self.writer().is_some() => {
                compute.end(Some("another server holds the volume"));
                self.count("lost races");
            }
            (Phase::Replica, _) if is_free && compute.may_succeed && self.random.chance(50) => {
                (compute.state.phase, compute.role, compute.drained_at) =
                    (Phase::Starting, StartAs::Writer, None);
                self.count("takeovers");
            }
            _ => {}
        }
    }

    fn serve(&mut self, compute: &mut Compute) {
        let (is_writer, replicas) = (compute.is(Phase::Writer), self.replicas());
        if is_writer && std::mem::take(&mut self.is_client_waiting) {
            compute.state.connections += 1;
        }
        let gets_readers = if is_writer {
            replicas == 0
        } else {
            compute.is(Phase::Replica) && compute.drained_at.is_none()
        };
        if gets_readers && self.reader_cores > 0.0 {
            compute.state.reader_cpu_time +=
                STEP.mul_f64((self.reader_cores / f64::from(replicas.max(1))).min(CORES));
            compute.log_in(self.now);
        }
        if compute.state.connections > 0 {
            compute.log_in(self.now);
        } else if is_writer && self.has_job {
            compute.used_at = self.now;
        }
    }

    fn promote(&mut self, successor: Slot, due: Monotonic) {
        self.count("promotions");
        if self.are_replicas_unfit || !self.has_quorum {
            return;
        }
        for (slot, compute) in &mut self.computes {
            let limits = compute.state.limits;
            compute.role = match compute.state.phase {
                Phase::Writer => StartAs::Replica { limits },
                _ if *slot == successor => StartAs::Writer,
                _ => continue,
            };
            (compute.state.phase, compute.state.connections, compute.due) = (Phase::Starting, 0, due);
        }
    }

    fn execute(&mut self, command: Command) {
        let (now, due) = (
            self.now,
            self.now.after(self.random.up_to(Duration::from_secs(3))),
        );
        let (Command::Start(slot, _) | Command::Order(slot, _) | Command::Kill(slot) | Command::Remove(slot)) =
            command;
        match (command, self.computes.get_mut(&slot)) {
            (Command::Start(_, role), _) => {
                self.computes.insert(slot, Compute::new(role, self.limit, due));
                self.count("starts");
            }
            (Command::Remove(_), _) | (_, None) => drop(self.computes.remove(&slot)),
            (Command::Kill(_), Some(compute)) => {
                compute.end(Some("killed"));
                self.count("kills");
            }
            (Command::Order(..), Some(compute)) if compute.is_cut_off => {}
            (Command::Order(_, Order::Promote), _) => self.promote(slot, due),
            (Command::Order(_, Order::Drain), Some(compute)) => {
                compute.drained_at = Some(now);
                self.count("drains");
            }
            (Command::Order(_, order), Some(compute)) => {
                // A client may arrive between the report and the order.
                if self.is_stormy && self.random.chance(10) {
                    compute.log_in(now);
                }
                match order {
                    Order::StopIfIdle(idle) if !compute.is_idle_for(now, idle) => {
                        self.count("refused sleeps")
                    }
                    _ => (compute.state.phase, compute.due) = (Phase::Stopping, due),
                }
            }
        }
    }
}
