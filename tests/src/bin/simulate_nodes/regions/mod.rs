//! The course of a run with two regions: switchovers back and forth, sometimes a promotion, and the wait until both volumes are whole.
//!
//! Each region always has two relays, and a server that holds its volume or keeps asking for it.
//!
//! * `switchovers`: what happens to a switchover, and `promotion`: to a promotion
//! * `programs`: relays and commands

mod programs;
mod promotion;
mod switchovers;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use testkit::Random;
use types::ShareCount;

use self::programs::Pair;
use crate::compute::LAST_WRITES;
use crate::kernel::{self, Link, MachineId, Region, Weather};
use crate::ledger::{self, fail};
use crate::list::CAPACITY;
use crate::shares::{Losses, SharePlan};
use crate::world::{self, HEALING_PATIENCE, NodeMachine, TICK, World, milliseconds};

const RELAYS: usize = 2;
/// The members of a new volume are on the first nodes. Without random faults, there are no others.
const MEMBERS: usize = 6;
/// The longest time between the starts of two servers in a region that has none.
const SERVER_PAUSE: Duration = Duration::from_millis(1500);
/// The longest time for which the link is slow or cut.
const LINK_FAULT: Duration = Duration::from_secs(3);

/// The kind of a run. Only the first has random faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Story {
    /// Ten switchovers with any twists, and sometimes a promotion.
    Mixed,
    /// Ten switchovers, which are killed after ten consecutive messages: the first ten with seed 1, the next ten with seed 2.
    Kills,
    /// The writer is paused until the other region has committed.
    PausedWriter,
    /// A member misses the promotion, and is then needed for a commit.
    AbsentMember,
    /// Before the switchover, a writer's last records reach only two members, and are cut.
    CutTail,
    /// A promotion behind a cut link, while the old primary goes on.
    Loss,
    /// The same, with a bound on loss of 0 from the beginning.
    Bound,
    /// The operator interrupts a switchover and takes it back, before the real one.
    TakenBack,
}

pub struct Regions {
    seed: u64,
    story: Story,
    random: Random,
    worlds: [World; 2],
    /// The region of the last primary that a command has confirmed.
    primary: Region,
    /// Whether the bound on loss is 0. Each switchover passes it on.
    is_bounded: bool,
    relays: Vec<MachineId>,
    /// When to start a server in each region, if it has none.
    next_servers: [Duration; 2],
    /// The link without faults.
    link: Link,
    link_repair: Option<Duration>,
    /// The end of the present period of random faults.
    faults_until: Option<Duration>,
    /// Commands that were paused in an earlier switchover.
    paused_tools: Vec<MachineId>,
}

/// A process that ends with a result.
struct Tool<T> {
    machine: MachineId,
    result: Arc<OnceLock<T>>,
}

impl Regions {
    pub fn new(seed: u64, story: Story) -> Regions {
        let mut random = Random::new(seed);
        let worlds = Region::BOTH.map(|region| {
            // No run gets as far as the loss of a zone, so the second kind has no lasting faults.
            let losses = if story == Story::Mixed {
                Losses::TwoNodes
            } else {
                Losses::ZoneAndNode
            };
            let shares = SharePlan::without_shares(losses);
            let mut world = World::new(Random::new(random.bits()), region, shares, false);
            world.faults.rate = random.pick(&[2, 5, 10]);
            world.write_pause = Duration::from_millis(400);
            if story != Story::Mixed {
                world.nodes.truncate(MEMBERS);
                world.config.nodes.truncate(MEMBERS);
            }
            // There is no archive for a follower that is behind.
            for node in &mut world.nodes {
                node.process.config.log.retention_bytes = 256 << 20;
            }
            world
        });
        Regions {
            seed,
            story,
            worlds,
            primary: Region::East,
            is_bounded: story == Story::Bound || (story == Story::Mixed && random.chance(30)),
            relays: Vec::new(),
            next_servers: [Duration::ZERO; 2],
            link: Link {
                delay: milliseconds(&mut random, &[1, 10, 40]),
                is_cut: false,
            },
            link_repair: None,
            faults_until: None,
            paused_tools: Vec::new(),
            random,
        }
    }

    pub fn run(mut self) {
        self.create_volumes();
        let weather = Weather {
            latency: milliseconds(&mut self.random, &[1, 10]),
            loss: self.random.pick(&[0, 0, 1]),
            stalls: self.random.pick(&[0, 1, 5]),
        };
        tracing::info!("{weather:?}, {:?}", self.link);
        kernel::set_weather(weather);
        kernel::set_link(self.link);
        self.wait_for_commit(self.primary);
        self.switch_back_and_forth();
        let has_promotion = matches!(self.story, Story::Loss | Story::Bound)
            || (self.story == Story::Mixed && self.random.chance(40));
        let has_diverged = has_promotion && self.promote_and_rejoin();

        tracing::info!("the last server starts");
        let world = self.world(self.primary);
        world
            .computes
            .iter()
            .chain(&world.tools)
            .for_each(|machine| machine.kill());
        self.next_servers[self.primary as usize] = Duration::MAX;
        self.wait_until("the primary is whole", |regions| {
            let world = regions.world(regions.primary);
            world.start_missing(true);
            world::is_whole(ShareCount::ONE) && !world.nodes.iter().any(NodeMachine::is_stopping)
        });
        if !has_diverged {
            let end = ledger::with(|ledger| ledger.volume(self.primary).durable_end());
            self.ask(self.primary.other(), "the follower is whole", async move |pair| {
                pair.until_complete(end).await;
            });
        }
    }

    /// Imports the same cluster into both volumes, and makes the second one a follower.
    fn create_volumes(&mut self) {
        self.worlds.iter_mut().for_each(World::create_volume);
        for region in Region::BOTH {
            let located = self.start(region, region, async |pair| {
                let located = client::locate_volume(&pair.own).await;
                located.expect("enough nodes answer").volume
            });
            self.world(region).config.volume = Some(located.wait());
        }
        let following = self.start(Region::West, Region::West, async |pair| pair.follow(true).await);
        following.wait().expect("enough nodes answer");
        if self.is_bounded {
            self.start(Region::East, Region::East, async |pair| pair.forbid_loss().await)
                .wait();
        }
    }

    fn world(&mut self, region: Region) -> &mut World {
        &mut self.worlds[region as usize]
    }

    fn pair(&mut self, region: Region) -> Pair {
        Pair {
            region,
            own: self.world(region).config.clone(),
            other: self.world(region.other()).config.clone(),
        }
    }

    /// Starts a tool in the region `place`, for the volume of `region`.
    fn start<T: Send + Sync + 'static>(
        &mut self,
        place: Region,
        region: Region,
        main: impl AsyncFnOnce(Pair) -> T + Send + 'static,
    ) -> Tool<T> {
        let (pair, result) = (self.pair(region), Arc::<OnceLock<T>>::default());
        let own_result = result.clone();
        let machine = self.world(place).start_client(async move |_| {
            let value = main(pair).await;
            own_result.get_or_init(|| value);
        });
        Tool { machine, result }
    }

    /// Runs a tool to its end.
    fn ask<T: Clone + Send + Sync + 'static>(
        &mut self,
        region: Region,
        aim: &str,
        main: impl AsyncFnOnce(Pair) -> T + Send + 'static,
    ) -> T {
        let tool = self.start(region, region, main);
        self.wait_until(aim, |_| !tool.machine.has_process());
        tool.wait()
    }

    /// Lets the run go on until the condition holds, which it must do some time after the faults.
    fn wait_until(&mut self, aim: &str, mut holds: impl FnMut(&mut Regions) -> bool) {
        let deadline = kernel::now() + HEALING_PATIENCE;
        while !holds(self) {
            if kernel::now() > deadline {
                fail("progress", format!("waited in vain until {aim}"));
            }
            self.step();
        }
    }

    fn wait_up_to(&mut self, longest: Duration) {
        let until = kernel::now() + self.random.up_to(longest);
        self.wait_until("some time has passed", |_| kernel::now() >= until);
    }

    /// Waits for one more acknowledged commit, unless the pages are full.
    fn wait_for_commit(&mut self, region: Region) {
        let commits = || ledger::with(|ledger| ledger.volume(region).acknowledged.len());
        let rows = || {
            ledger::with(|ledger| {
                let log = ledger.volume(region).durable.iter();
                log.filter(|record| record.write.is_some()).count()
            })
        };
        let before = commits();
        self.wait_until("the primary commits", |_| {
            commits() > before || rows() >= CAPACITY - LAST_WRITES
        });
    }

    /// Starts the processes that are missing, and lets a moment pass.
    fn step(&mut self) {
        Region::BOTH
            .into_iter()
            .for_each(|region| self.start_missing(region));
        std::thread::sleep(self.random.up_to(2 * TICK));
        let now = kernel::now();
        if self.link_repair.take_if(|at| *at <= now).is_some() {
            kernel::set_link(self.link);
        }
        if self.faults_until.is_some_and(|until| until <= now) {
            self.end_faults();
        }
        if self.faults_until.is_some() {
            self.worlds.iter_mut().for_each(World::strike_or_repair);
            self.strike();
        }
    }

    fn start_missing(&mut self, region: Region) {
        let world = &mut self.worlds[region as usize];
        world.start_nodes();
        world.computes.retain(|compute| compute.has_process());
        let next_server = &mut self.next_servers[region as usize];
        if world.computes.is_empty() && kernel::now() >= *next_server {
            world.start_rival();
            *next_server = kernel::now() + self.random.up_to(SERVER_PAUSE);
        }
        self.relays.retain(|relay| relay.has_process());
        if self
            .relays
            .iter()
            .filter(|relay| relay.region() == region)
            .count()
            < RELAYS
        {
            let (pair, world) = (self.pair(region), self.world(region));
            let replace_after = world.replace_after;
            let relay = world.start_client(async move |random| pair.relay(replace_after, random).await);
            self.relays.push(relay);
        }
    }

    /// Sometimes strikes a relay or the link.
    fn strike(&mut self) {
        let relay = self.random.pick(&self.relays);
        let link = match self.random.below(150) {
            0..6 => {
                tracing::info!("* the relay at {} dies", relay.address());
                ledger::count("relays killed");
                return self.kill(relay);
            }
            6..8 => {
                tracing::info!("* the relay at {} is paused, or continues", relay.address());
                return relay.set_paused(!relay.is_paused());
            }
            8 => Link {
                is_cut: true,
                ..self.link
            },
            9 => Link {
                delay: milliseconds(&mut self.random, &[200, 1000]),
                ..self.link
            },
            _ => return,
        };
        tracing::info!("* {link:?}");
        ledger::count("faults of the link");
        kernel::set_link(link);
        self.link_repair = Some(kernel::now() + self.random.up_to(LINK_FAULT));
    }

    fn end_faults(&mut self) {
        tracing::info!("the faults end");
        (self.faults_until, self.link_repair) = (None, None);
        kernel::set_link(self.link);
        self.worlds.iter_mut().for_each(World::repair_all);
        self.relays.iter().for_each(|relay| relay.set_paused(false));
    }

    /// Ends a process, with or without a notice to its peers.
    fn kill(&mut self, machine: MachineId) {
        if self.random.chance(50) {
            machine.kill();
        } else {
            machine.lose_power();
        }
    }
}

impl<T: Clone> Tool<T> {
    fn wait(self) -> T {
        while self.machine.has_process() {
            std::thread::sleep(TICK / 10);
        }
        self.result.get().cloned().expect("it was not killed")
    }
}
