//! The course of a run: an import, some seconds of faults, the loss of all computes, and the wait until the volume is whole again.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{ClientConfig, OwnFiles, TakeRequest};
use storage_service::derived::RedoThreads;
use storage_service::node::NodeConfig;
use testkit::Random;
use types::{AzName, ComputeId, Lsn, Membership, NodeName, Owner, SegmentMember, ShareCount, Way};
use uuid::Uuid;

use crate::compute::Compute;
use crate::faults::{Faults, Repair};
use crate::kernel::{self, Fsync, MachineId, Region, Weather};
use crate::ledger::{self, fail};
use crate::node::NodeProcess;
use crate::shares::{self, Losses, SharePlan};
use crate::tools;

pub const ZONES: usize = 3;
/// The number of servers that take turns. Each can have several processes, as after a copy of its directory.
const COMPUTES: usize = 3;
const PORT: u16 = 7101;
/// The folder of all disks.
pub const ROOT: &str = "/tmp";
pub const DISK_BYTES: u64 = 8 << 30;
/// How often to start the processes that are missing.
pub const TICK: Duration = Duration::from_millis(100);
/// The longest time from the end of the faults until the volume is whole.
pub const HEALING_PATIENCE: Duration = Duration::from_secs(120);

pub struct NodeMachine {
    pub machine: MachineId,
    pub process: NodeProcess,
    pub down_until: Duration,
}

/// One region, with its volume.
pub struct World {
    region: Region,
    pub random: Random,
    pub nodes: Vec<NodeMachine>,
    pub computes: Vec<MachineId>,
    pub tools: Vec<MachineId>,
    pub faults: Faults,
    pub shares: SharePlan,
    pub config: ClientConfig,
    pub fsync: Fsync,
    pub replace_after: Duration,
    pub write_pause: Duration,
    /// The number of disks so far.
    disks: usize,
}

pub fn milliseconds(random: &mut Random, choices: &[u64]) -> Duration {
    Duration::from_millis(random.pick(choices))
}

pub fn address_of(node: MachineId) -> String {
    format!("{}:{PORT}", node.address())
}

impl NodeMachine {
    pub fn is_stopping(&self) -> bool {
        self.process.must_stop.load(Ordering::Relaxed) && self.machine.has_process()
    }
}

impl World {
    pub fn new(mut random: Random, region: Region, shares: SharePlan, has_lying_disks: bool) -> World {
        tracing::info!("{shares:?}");
        let root = std::path::Path::new(ROOT);
        let mut settings = NodeConfig::new("", "", String::new(), root.to_owned());
        settings.lease = milliseconds(&mut random, &[1500, 3000]);
        settings.log.file_bytes = random.pick(&[8 << 10, 64 << 10]);
        settings.log.retention_bytes = 0;
        if shares.losses == Losses::ShortLog {
            settings.log.kept_bytes = 0;
        }
        settings.derived.round_wal_bytes = random.pick(&[4 << 10, 1 << 20, 512 << 20]);
        settings.derived.idle_before_round = milliseconds(&mut random, &[300, 10_000]);
        let redo_threads = NonZeroUsize::MIN.saturating_add(random.below(2));
        let node = |index| {
            let (machine, name) = (
                MachineId::add(region),
                format!("{}{}", ["n", "w"][region as usize], index + 1),
            );
            let mut config = NodeConfig {
                listen: address_of(machine),
                data: root.join(&name),
                name: NodeName(name),
                az: AzName(format!("az{}", index % ZONES + 1)),
                ..settings.clone()
            };
            config.derived.redo_threads = RedoThreads::new(redo_threads);
            std::fs::create_dir(&config.data).expect("the root is empty");
            kernel::mount_empty(&config.data, DISK_BYTES);
            NodeMachine {
                machine,
                process: NodeProcess {
                    config,
                    disk: index,
                    must_stop: Arc::default(),
                    was_full: Arc::default(),
                },
                down_until: Duration::ZERO,
            }
        };
        let nodes = Vec::from_iter((0..shares.nodes()).map(node));
        let addresses = Vec::from_iter(nodes.iter().map(|node| node.process.config.listen.as_str()));
        World {
            region,
            config: ClientConfig::parse(&addresses.join(",")).expect("the addresses are valid"),
            nodes,
            computes: Vec::new(),
            tools: Vec::new(),
            faults: Faults::draw(&mut random, shares.losses),
            fsync: Fsync {
                longest: milliseconds(&mut random, &[1, 5, 20]),
                is_lying: has_lying_disks,
            },
            replace_after: milliseconds(&mut random, &[500, 2000]),
            write_pause: milliseconds(&mut random, &[30, 100, 300]),
            disks: shares.nodes(),
            shares,
            random,
        }
    }

    pub fn run(mut self) {
        self.create_volume();
        let weather = Weather {
            latency: milliseconds(&mut self.random, &[1, 10, 50]),
            loss: self.random.pick(&[0, 0, 1, 5]),
            stalls: self.random.pick(&[0, 1, 5]),
        };
        tracing::info!("{weather:?}");
        kernel::set_weather(weather);
        let begin = kernel::now();
        while kernel::now() < begin + self.faults.duration {
            self.split_if_due(kernel::now() - begin);
            self.start_missing(false);
            let pause = self.random.up_to(2 * TICK);
            std::thread::sleep(pause);
            self.strike_or_repair();
        }

        tracing::info!("the faults end");
        kernel::set_weather(Weather { loss: 0, ..weather });
        self.repair_all();
        self.computes
            .iter()
            .chain(&self.tools)
            .for_each(|machine| machine.kill());
        if self.random.chance(30) {
            (0..self.nodes.len()).for_each(|node| self.cut_power(node));
        }
        if self.shares.losses != Losses::ZoneAndNode || self.lose_zone_and_node() {
            self.heal();
        }
    }

    fn heal(&mut self) {
        if self.shares.has_shares() {
            self.start_outdated_reader();
        }
        let deadline = kernel::now() + HEALING_PATIENCE;
        while !is_whole(self.shares.aim) || self.nodes.iter().any(NodeMachine::is_stopping) {
            if kernel::now() > deadline {
                let state = ledger::with(|ledger| format!("{:#?}\n{:#?}", ledger.settled, ledger.segments));
                fail("healing completes", state);
            }
            self.start_missing(true);
            self.split_if_forgotten();
            std::thread::sleep(TICK);
        }
    }

    /// Makes the volume on the first nodes. Sometimes one of them misses the import.
    pub fn create_volume(&mut self) {
        self.nodes
            .iter()
            .for_each(|node| node.machine.set_fsync(self.fsync));
        self.start_nodes();
        std::thread::sleep(30 * self.fsync.longest);
        let (count, members) = (self.shares.created, shares::members(self.shares.created));
        let is_one_absent = self.shares.losses == Losses::TwoNodes && self.random.chance(15);
        let absent = is_one_absent.then(|| self.random.below(members));
        self.faults.lost.extend(absent);
        let absent = absent.map(|node| self.nodes[node].machine);
        let (mut config, request) = (self.config.clone(), self.take_request(true));
        config.nodes.truncate(members);
        let tool = self.start_tool(async move |_| {
            tools::create(config, count, request, || {
                absent.into_iter().for_each(MachineId::kill)
            })
            .await;
        });
        while tool.has_process() {
            std::thread::sleep(TICK / 10);
        }
        if self.shares.has_shares() {
            self.start_outdated_reader();
        }
    }

    fn start_outdated_reader(&mut self) {
        let config = self.config.clone();
        self.start_tool(async move |random| tools::read_with_old_membership(config, random).await);
    }

    pub fn start_nodes(&mut self) {
        for node in &self.nodes {
            if kernel::now() >= node.down_until && !node.machine.has_process() {
                let (process, random) = (node.process.clone(), Random::new(self.random.bits()));
                kernel::spawn_on(node.machine, move || process.run(random));
            }
        }
    }

    pub fn start_missing(&mut self, is_last: bool) {
        self.start_nodes();
        self.computes.retain(|compute| compute.has_process());
        if self.computes.is_empty() && (is_last || !self.faults.is_pending(Repair::StartServer)) {
            match is_last {
                true => self.start_compute(true, true),
                false => self.start_rival(),
            };
        }
    }

    fn take_request(&mut self, force: bool) -> TakeRequest {
        let number = 1 + self.region as usize * COMPUTES + self.random.below(COMPUTES);
        let compute = ComputeId(Uuid::from_u128(number as u128));
        TakeRequest {
            owner: Owner {
                compute,
                description: format!("compute {number}"),
            },
            last_held_epoch: ledger::with(|ledger| ledger.last_held.get(&compute).copied().unwrap_or(0)),
            force,
            expected_system_identifier: None,
            files: OwnFiles::Cache,
        }
    }

    pub fn start_rival(&mut self) -> MachineId {
        let force = self.random.chance(60);
        self.start_compute(force, false)
    }

    pub fn start_compute(&mut self, force: bool, is_last: bool) -> MachineId {
        let compute = Compute {
            config: self.config.clone(),
            request: self.take_request(force),
            replace_after: self.replace_after,
            pause: self.write_pause,
            is_last,
        };
        let machine = self.start_client(async move |random| compute.run(random).await);
        self.computes.push(machine);
        machine
    }

    pub fn start_tool(&mut self, main: impl AsyncFnOnce(Random) + Send + 'static) -> MachineId {
        let machine = self.start_client(main);
        self.tools.push(machine);
        machine
    }

    pub fn start_client(&mut self, main: impl AsyncFnOnce(Random) + Send + 'static) -> MachineId {
        let (machine, random) = (MachineId::add(self.region), Random::new(self.random.bits()));
        kernel::spawn_on(machine, move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime
                .expect("there are enough descriptors")
                .block_on(main(random));
        });
        machine
    }

    pub fn cut_power(&mut self, node: usize) {
        let torn = self.nodes[node].machine.lose_power();
        ledger::with(|ledger| ledger.add("files torn", torn as u64));
    }

    /// Gives a node an empty disk.
    pub fn wipe(&mut self, node: usize) {
        self.cut_power(node);
        let process = &mut self.nodes[node].process;
        kernel::mount_empty(&process.config.data, DISK_BYTES);
        self.disks += 1;
        process.disk = self.disks;
    }
}

/// Whether the last compute has committed, and its volume is complete.
pub fn is_whole(aim: ShareCount) -> bool {
    let settled = ledger::with(|ledger| ledger.settled.clone());
    settled.is_some_and(|(membership, end)| is_complete(&membership, end, aim))
}

/// Whether each zone has two voters and one holder of each share, and each member has by itself all pages of its share as of `end`, and no
/// others.
pub fn is_complete(membership: &Membership, end: Lsn, aim: ShareCount) -> bool {
    ledger::with(|ledger| {
        let (voters, members) = (&membership.members, Vec::from_iter(membership.all_members()));
        let has_pages = |member: &&SegmentMember| {
            let marks = ledger.segments.get(&member.segment);
            member.way == Way::Stays
                && member.share.count() == aim
                && marks
                    .is_some_and(|marks| marks.pages_checked_at >= end && marks.share == Some(member.share))
        };
        let voters_in = |zone: &AzName| voters.iter().filter(|voter| voter.az == *zone).count();
        let nodes = BTreeSet::from_iter(members.iter().map(|member| &member.node));
        let holders = BTreeSet::from_iter(members.iter().map(|member| (&member.az, member.share)));
        [members.len(), nodes.len()] == [shares::members(aim); 2]
            && holders.len() == ZONES * aim.get() as usize
            && members.iter().all(|member| voters_in(&member.az) == 2)
            && members.iter().all(has_pages)
    })
}
