//! Faults. Those that pass have no limit. Those that last stay within what a volume is built to survive: see [`Losses`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use testkit::Random;

use crate::kernel::{self, Fsync, MachineId};
use crate::shares::Losses;
use crate::world::{DISK_BYTES, World, ZONES, milliseconds};
use crate::{ledger, tools};

const LASTING_FAULTS: usize = 2;
/// The longest time for which a fault that passes stays.
const LONGEST: Duration = Duration::from_secs(3);
/// How long to wait for a sync, so that the power fails during one.
const AMBUSH: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Stop,
    Kill,
    PowerFailure,
    PowerFailureOfAll,
    Pause,
    Partition,
    BrokenConnections,
    SlowDisk,
    FullDisk,
    WrongClock,
    Rival,
    RivalDies,
    ServerDies,
    Maintainer,
    Order,
    Observer,
    Wipe,
    NodeDies,
}

/// Each fault with its usual weight.
const FAULTS: [(Fault, usize); 18] = [
    (Fault::Stop, 1),
    (Fault::Kill, 2),
    (Fault::PowerFailure, 4),
    (Fault::PowerFailureOfAll, 1),
    (Fault::Pause, 2),
    (Fault::Partition, 3),
    (Fault::BrokenConnections, 2),
    (Fault::SlowDisk, 2),
    (Fault::FullDisk, 1),
    (Fault::WrongClock, 2),
    (Fault::Rival, 4),
    (Fault::RivalDies, 3),
    (Fault::ServerDies, 2),
    (Fault::Maintainer, 1),
    (Fault::Order, 3),
    (Fault::Observer, 2),
    (Fault::Wipe, 2),
    (Fault::NodeDies, 1),
];

/// The end of a fault that passes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Repair {
    Resume(MachineId),
    Reconnect,
    SpeedUpDisk(MachineId),
    EnlargeDisk(usize),
    SetClock(MachineId),
    StartServer,
}

/// The faults of one run.
pub struct Faults {
    pub duration: Duration,
    /// The probability of a fault at each step, in percent.
    pub rate: usize,
    weights: Vec<(Fault, usize)>,
    repairs: Vec<(Duration, Repair)>,
    /// The nodes that have missed the import, were wiped, or have died.
    pub lost: Vec<usize>,
}

impl Faults {
    pub fn draw(random: &mut Random, losses: Losses) -> Faults {
        // A full disk can damage a member, which would be one more loss.
        let is_left_out = |fault| matches!(fault, Fault::FullDisk) && losses == Losses::ZoneAndNode;
        Faults {
            duration: milliseconds(random, &[2000, 4000, 8000]),
            rate: random.pick(&[15, 30, 60]),
            weights: FAULTS
                .map(|(fault, weight)| (fault, weight * random.pick(&[0, 1, 1, 4])))
                .into_iter()
                .filter(|(fault, _)| !is_left_out(*fault))
                .collect(),
            repairs: Vec::new(),
            lost: Vec::new(),
        }
    }

    pub fn is_pending(&self, repair: Repair) -> bool {
        self.repairs.iter().any(|(_, pending)| *pending == repair)
    }
}

impl World {
    pub fn strike_or_repair(&mut self) {
        let now = kernel::now();
        for (_, repair) in Vec::from_iter(self.faults.repairs.extract_if(.., |(at, _)| *at <= now)) {
            self.repair(repair);
        }
        if self.random.chance(self.faults.rate)
            && let Some((fault, _)) = self.random.weighted(&self.faults.weights, |(_, weight)| *weight)
        {
            let until = now + self.random.up_to(LONGEST);
            if let Some(repair) = self.strike(fault, until) {
                self.faults.repairs.push((until, repair));
            }
        }
    }

    pub fn repair_all(&mut self) {
        for (_, repair) in std::mem::take(&mut self.faults.repairs) {
            self.repair(repair);
        }
        for node in self
            .nodes
            .iter_mut()
            .filter(|node| node.down_until < Duration::MAX)
        {
            node.down_until = Duration::ZERO;
        }
    }

    fn repair(&mut self, repair: Repair) {
        tracing::info!("* {repair:?}");
        match repair {
            Repair::Resume(machine) => machine.set_paused(false),
            Repair::Reconnect => kernel::partition(Vec::new(), false),
            Repair::SpeedUpDisk(machine) => machine.set_fsync(self.fsync),
            Repair::EnlargeDisk(node) => kernel::resize(&self.nodes[node].process.config.data, DISK_BYTES),
            Repair::SetClock(machine) => machine.set_clock(Duration::ZERO, 100),
            Repair::StartServer => {}
        }
    }

    fn strike(&mut self, fault: Fault, until: Duration) -> Option<Repair> {
        let index = self.random.below(self.nodes.len());
        let (node, server) = (self.nodes[index].machine, self.computes.first().copied());
        let any = server.filter(|_| self.random.chance(30)).unwrap_or(node);
        tracing::info!("* {fault:?}: node {}, or {any:?}, until {until:?}", index + 1);
        let config = self.config.clone();
        match fault {
            Fault::Stop => self.nodes[index].process.must_stop.store(true, Ordering::Relaxed),
            Fault::Kill | Fault::PowerFailure => self.crash(index, fault, until),
            Fault::PowerFailureOfAll => {
                kernel::wait_for_sync(node, AMBUSH);
                (0..self.nodes.len()).for_each(|node| self.cut_power(node));
            }
            Fault::Pause => {
                any.set_paused(true);
                return Some(Repair::Resume(any));
            }
            Fault::Partition => {
                let machines = self
                    .nodes
                    .iter()
                    .map(|node| node.machine)
                    .chain(self.computes.clone());
                let percent = self.random.pick(&[15, 30, 50]);
                let cut_off = machines.filter(|_| self.random.chance(percent)).collect();
                kernel::partition(cut_off, self.random.chance(30));
                return Some(Repair::Reconnect);
            }
            Fault::BrokenConnections => any.break_connections(),
            Fault::SlowDisk => {
                let longest = milliseconds(&mut self.random, &[100, 2000]);
                node.set_fsync(Fsync {
                    longest,
                    ..self.fsync
                });
                return Some(Repair::SpeedUpDisk(node));
            }
            Fault::FullDisk => {
                self.nodes[index].process.was_full.store(true, Ordering::Relaxed);
                let data = &self.nodes[index].process.config.data;
                let room = rustix::fs::statvfs(data).expect("the disk is mounted");
                kernel::resize(data, (room.f_blocks - room.f_bfree).max(1) * room.f_frsize);
                return Some(Repair::EnlargeDisk(index));
            }
            Fault::WrongClock => {
                let jump = milliseconds(&mut self.random, &[0, 5000, 3_600_000]);
                any.set_clock(jump, self.random.pick(&[0, 30, 100, 300]));
                return Some(Repair::SetClock(any));
            }
            Fault::Rival => _ = self.start_rival(),
            Fault::RivalDies => {
                let rival = self.start_rival();
                kernel::wait_for_sync(node, AMBUSH);
                std::thread::sleep(self.random.up_to(AMBUSH / 4));
                rival.lose_power();
            }
            Fault::ServerDies => {
                server?.lose_power();
                return self.random.chance(30).then_some(Repair::StartServer);
            }
            Fault::Maintainer => {
                let replace_after = self.replace_after;
                self.start_tool(async move |_| tools::maintain(config, replace_after).await);
            }
            Fault::Order => {
                self.start_tool(async move |random| tools::order_replacement(config, random).await);
            }
            Fault::Observer => _ = self.start_tool(async move |_| tools::observe(config).await),
            Fault::Wipe | Fault::NodeDies => self.lose(index, fault),
        }
        None
    }

    fn crash(&mut self, index: usize, fault: Fault, until: Duration) {
        kernel::wait_for_sync(self.nodes[index].machine, AMBUSH);
        match fault {
            Fault::Kill => self.nodes[index].machine.kill(),
            _ => self.cut_power(index),
        }
        if self.random.chance(50) {
            self.nodes[index].down_until = self.nodes[index].down_until.max(until);
        }
    }

    fn may_lose(&self, index: usize) -> bool {
        let lost = self.faults.lost.len();
        match self.shares.losses {
            Losses::TwoNodes => lost < LASTING_FAULTS,
            // Two voters may be left behind.
            Losses::ShortLog => {
                lost == 0 && !ledger::with(|ledger| ledger.has_voted(self.nodes[index].machine))
            }
            Losses::ZoneAndNode => false,
        }
    }

    /// A zone has only one spare, and so only one node that dies.
    fn lose(&mut self, index: usize, fault: Fault) {
        if !self.may_lose(index) {
            return;
        }
        let lost = &mut self.faults.lost;
        let is_first_of_zone = lost.iter().all(|other| other % ZONES != index % ZONES);
        lost.push(index);
        ledger::count("disks lost");
        self.wipe(index);
        if matches!(fault, Fault::NodeDies) && is_first_of_zone {
            self.nodes[index].down_until = Duration::MAX;
        }
    }
}
