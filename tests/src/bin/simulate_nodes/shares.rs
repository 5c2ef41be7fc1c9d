//! The shares of a run: how many the volume begins with, when it is split, and which losses it has to survive.

use std::time::Duration;

use testkit::Random;
use types::ShareCount;

use crate::kernel::{self, MachineId};
use crate::world::{HEALING_PATIENCE, TICK, World, ZONES};
use crate::{ledger, tools};

/// The numbers of shares at the beginning and at the end of a run with shares.
const GROWTHS: [[u32; 2]; 6] = [[1, 2], [1, 2], [2, 2], [1, 4], [2, 4], [4, 4]];

/// The faults that last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Losses {
    /// Any two nodes, at any time.
    TwoNodes,
    /// Nodes keep no log for members that are away, so only the share floor keeps it. One page member is lost.
    ShortLog,
    /// When the other faults end, a zone and one more node lose their disks together.
    ZoneAndNode,
}

#[derive(Debug)]
pub struct SharePlan {
    pub created: ShareCount,
    pub aim: ShareCount,
    pub losses: Losses,
    /// The operator's commands, the next one last: the part of the faults' duration in percent, and the number of shares.
    splits: Vec<(usize, ShareCount)>,
    operator: Option<MachineId>,
}

fn count(shares: u32) -> ShareCount {
    shares.try_into().expect("it is a power of two")
}

impl SharePlan {
    /// Most runs have no shares. One with four costs three times as much.
    pub fn draw(random: &mut Random) -> SharePlan {
        let [created, aim] = if random.chance(40) {
            random.pick(&GROWTHS)
        } else {
            [1, 1]
        };
        let losses = match aim {
            1 => Losses::TwoNodes,
            2 => random.pick(&[Losses::TwoNodes, Losses::ZoneAndNode]),
            _ => random.pick(&[Losses::TwoNodes, Losses::ZoneAndNode, Losses::ShortLog]),
        };
        let mut counts = Vec::from_iter(
            [2, 4]
                .into_iter()
                .filter(|count| (created + 1..=aim).contains(count)),
        );
        if counts == [2, 4] && random.chance(50) {
            counts.remove(0);
        }
        // This takes back what is unfinished.
        if counts.contains(&4) && random.chance(25) {
            counts.push(2);
        }
        let mut times = Vec::from_iter(counts.iter().map(|_| random.below(70)));
        times.sort_unstable();
        SharePlan {
            created: count(created),
            aim: count(aim),
            losses,
            splits: times
                .into_iter()
                .zip(counts.into_iter().map(count))
                .rev()
                .collect(),
            operator: None,
        }
    }

    pub fn without_shares(losses: Losses) -> SharePlan {
        SharePlan {
            created: ShareCount::ONE,
            aim: ShareCount::ONE,
            losses,
            splits: Vec::new(),
            operator: None,
        }
    }

    pub fn has_shares(&self) -> bool {
        self.aim > ShareCount::ONE
    }

    /// Each zone has a spare.
    pub fn nodes(&self) -> usize {
        members(self.aim) + ZONES
    }
}

/// Returns the number of members of a healthy volume.
pub fn members(shares: ShareCount) -> usize {
    ZONES * shares.get().max(2) as usize
}

impl World {
    /// Starts the split that is due after the faults have lasted this long.
    pub fn split_if_due(&mut self, elapsed: Duration) {
        let percent = (100.0 * elapsed.div_duration_f64(self.faults.duration)) as usize;
        if let Some((_, count)) = self.shares.splits.pop_if(|(at, _)| *at <= percent) {
            self.start_split(count);
        }
    }

    /// Repeats the command if its order was lost or taken back. A split that has begun must end without one.
    pub fn split_if_forgotten(&mut self) {
        let count = ledger::with(|ledger| Some(ledger.settled.as_ref()?.0.share_count));
        if count.is_some_and(|count| count != self.shares.aim)
            && !self.shares.operator.is_some_and(MachineId::has_process)
        {
            self.start_split(self.shares.aim);
        }
    }

    /// Interrupts the previous command.
    fn start_split(&mut self, count: ShareCount) {
        tracing::info!("* split into {count} shares");
        self.shares.operator.into_iter().for_each(MachineId::kill);
        let config = self.config.clone();
        self.shares.operator = Some(self.start_tool(async move |_| tools::split(config, count).await));
    }

    /// Wipes a zone and one more node, and exports and rebuilds the volume. Returns whether it has a write quorum afterwards.
    pub fn lose_zone_and_node(&mut self) -> bool {
        let zone = self.random.below(ZONES);
        let (mut lost, others): (Vec<_>, Vec<_>) =
            (0..self.nodes.len()).partition(|node| node % ZONES == zone);
        lost.push(self.random.pick(&others));
        tracing::info!("* the disks of the nodes with the indexes {lost:?} are lost");
        lost.into_iter().for_each(|node| self.wipe(node));
        ledger::count("zones lost");

        let config = self.config.clone();
        let operator = self.start_tool(async move |_| tools::rescue(config).await);
        let deadline = kernel::now() + HEALING_PATIENCE;
        while operator.has_process() {
            if kernel::now() > deadline {
                ledger::fail(
                    "healing completes",
                    "the volume can be neither exported nor rebuilt",
                );
            }
            self.start_nodes();
            std::thread::sleep(TICK);
        }
        ledger::with(|ledger| !ledger.is_beyond_rebuild)
    }
}
