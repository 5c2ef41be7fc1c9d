//! Switchovers, each with a twist. Afterwards the operator repeats the command until it succeeds.

use std::time::Duration;

use client::RoleError;

use super::programs::Command;
use super::{MEMBERS, Regions, Story, Tool};
use crate::kernel::{self, MachineId, Region};
use crate::ledger;

const SWITCHOVERS: usize = 10;
/// The number of switchovers in a story with only one twist. Each volume then has had both roles.
const FEW_SWITCHOVERS: usize = 2;
/// The last message after which a random fault strikes a command. A switchover sends and receives more than 900 before its promotion.
const MESSAGES: usize = 1400;
/// The longest period of random faults. Each switchover has one.
const FAULTS: Duration = Duration::from_secs(4);
/// The longest time until the operator repeats a command.
const OPERATOR_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Twist {
    /// The command is killed after this many messages.
    Killed(usize),
    /// It is paused there, and continues during a later switchover.
    Paused(usize),
    /// It is paused there, while the operator makes the source the primary again. That command may be killed, too.
    TakenBack(usize),
    TwoTools,
    PausedWriter,
    AbsentMember,
    CutTail,
}

impl Regions {
    pub(super) fn switch_back_and_forth(&mut self) {
        let count = match self.story {
            Story::Mixed | Story::Kills => SWITCHOVERS,
            _ => FEW_SWITCHOVERS,
        };
        for number in 1..=count {
            let (twist, target) = (self.draw_twist(number), self.primary.other());
            tracing::info!("* switchover {number}, to {target:?}: {twist:?}");
            if self.story == Story::Mixed {
                self.faults_until = Some(kernel::now() + self.random.up_to(FAULTS));
            }
            self.switch_over(target, twist, number == count);
            ledger::count("switchovers");
            // A volume without a commit of its own gives several entries of the lineage the same LSN.
            if self.story != Story::Mixed || self.random.chance(70) {
                self.wait_for_commit(target);
            }
        }
        self.end_faults();
    }

    fn draw_twist(&mut self, number: usize) -> Twist {
        let message = self.draw_message();
        match self.story {
            Story::Kills => Twist::Killed(self.seed.saturating_sub(1) as usize * SWITCHOVERS + number),
            Story::PausedWriter => Twist::PausedWriter,
            Story::AbsentMember => Twist::AbsentMember,
            Story::CutTail => Twist::CutTail,
            Story::TakenBack => Twist::TakenBack(message.max(MESSAGES / 2)),
            Story::Mixed | Story::Loss | Story::Bound => match self.random.below(12) {
                0..4 => Twist::Killed(message),
                4..7 => Twist::Paused(message),
                7 => Twist::TwoTools,
                8 => Twist::PausedWriter,
                9 => Twist::CutTail,
                _ => Twist::TakenBack(message),
            },
        }
    }

    pub(super) fn draw_message(&mut self) -> usize {
        1 + self.random.below(MESSAGES)
    }

    fn switch_over(&mut self, target: Region, twist: Twist, is_last: bool) {
        let late = self
            .paused_tools
            .extract_if(.., |_| is_last || self.random.chance(40));
        let (mut late, mut others) = (Vec::from_iter(late), Vec::new());
        let writers = self.world(target.other()).computes.clone();
        let absent = self.random.below(MEMBERS);
        match twist {
            Twist::Killed(message) => self.kill_after(target, Command::Switchover, message),
            Twist::Paused(message) => {
                let tool = self.pause_after(target, Command::Switchover, message);
                self.paused_tools.extend(tool);
            }
            Twist::TakenBack(message) => {
                let (source, tool) = (
                    target.other(),
                    self.pause_after(target, Command::Switchover, message),
                );
                if self.random.chance(50) {
                    let message = self.draw_message();
                    self.kill_after(source, Command::Switchover, message / 2);
                }
                self.repeat(source, Command::Switchover, &[], false);
                ledger::count("switchovers taken back");
                self.wait_for_commit(source);
                late.extend(tool);
            }
            Twist::TwoTools => {
                others.push(self.start_command(target, Command::Switchover).machine);
                self.wait_up_to(OPERATOR_PAUSE);
            }
            Twist::PausedWriter => writers.iter().for_each(|writer| writer.set_paused(true)),
            Twist::AbsentMember => self.set_absent(target, &[absent], true),
            Twist::CutTail => self.cut_tail(target.other()),
        }
        for tool in &late {
            tracing::info!("* the command at {} continues", tool.address());
            ledger::count("commands continued late");
            tool.set_clock(Duration::ZERO, 100);
            tool.set_paused(false);
        }
        others.extend(&late);
        self.repeat(target, Command::Switchover, &others, !late.is_empty());
        match twist {
            Twist::PausedWriter => {
                self.wait_for_commit(target);
                for writer in writers {
                    writer.set_paused(false);
                    self.wait_until("the old writer gives up", |_| !writer.has_process());
                    ledger::count("paused writers fenced");
                }
            }
            Twist::AbsentMember => {
                self.wait_for_commit(target);
                let two_others = [1, 2].map(|distance| (absent + distance) % MEMBERS);
                self.set_absent(target, &two_others, true);
                self.wait_up_to(OPERATOR_PAUSE);
                self.set_absent(target, &[absent], false);
                // More than can have been under way.
                (0..3).for_each(|_| self.wait_for_commit(target));
                ledger::count("commits on a member that missed the promotion");
                self.set_absent(target, &two_others, false);
            }
            _ => {}
        }
    }

    fn start_command(&mut self, target: Region, command: Command) -> Tool<Result<(), RoleError>> {
        let place = match command {
            Command::Switchover => self.random.pick(&Region::BOTH),
            Command::Promote => target,
        };
        self.start(place, target, async move |pair| {
            let outcome = pair.make_primary(command).await;
            tracing::info!("{command:?} to {target:?}: {outcome:?}");
            outcome
        })
    }

    /// Returns the machine of the command, unless that has ended with fewer messages.
    fn pause_after(&mut self, target: Region, command: Command, message: usize) -> Option<MachineId> {
        let tool = self.start_command(target, command).machine;
        tool.pause_after(message);
        self.wait_until("the command ends", |_| tool.is_paused() || !tool.has_process());
        // As in a virtual machine that is suspended, its timeouts may not expire.
        tool.set_clock(Duration::ZERO, self.random.pick(&[0, 100]));
        tool.has_process().then_some(tool)
    }

    pub(super) fn kill_after(&mut self, target: Region, command: Command, message: usize) {
        if let Some(tool) = self.pause_after(target, command, message) {
            tracing::info!("* the command at {} is killed", tool.address());
            ledger::count("commands killed");
            self.kill(tool);
            // No lease keeps these servers from finding two primaries.
            let has_rivals = self.random.chance(30);
            for region in [target, target.other()] {
                if has_rivals {
                    self.world(region).start_compute(true, false);
                }
                self.wait_up_to(OPERATOR_PAUSE / 2);
            }
        }
    }

    /// Runs the command until it succeeds after all `others` have ended. With `may_be_reversed`, one of these may have begun the way back,
    /// which must be finished first.
    pub(super) fn repeat(
        &mut self,
        target: Region,
        command: Command,
        others: &[MachineId],
        may_be_reversed: bool,
    ) {
        let mut next = target;
        self.wait_until("the repeated command succeeds", |regions| {
            let is_alone = !others.iter().any(|other| other.has_process());
            let tool = regions.start_command(next, command);
            regions.wait_until("the command ends", |_| !tool.machine.has_process());
            let outcome = tool.wait();
            ledger::with(|ledger| ledger.add("commands failed", outcome.is_err().into()));
            if outcome.is_ok() && next == target && is_alone {
                return true;
            }
            let is_refused = matches!(outcome, Err(RoleError::Obstacle(_)));
            next = if is_refused && may_be_reversed {
                next.other()
            } else {
                target
            };
            regions.wait_up_to(OPERATOR_PAUSE);
            false
        });
        self.primary = target;
    }

    fn set_absent(&mut self, region: Region, nodes: &[usize], is_absent: bool) {
        for node in nodes {
            let node = &mut self.world(region).nodes[*node];
            node.down_until = if is_absent { Duration::MAX } else { Duration::ZERO };
            node.machine.kill();
        }
    }

    /// Leaves the writer and the relays two members, and lets another server take the volume with the other four.
    fn cut_tail(&mut self, region: Region) {
        // Of equal members, a relay prefers the first.
        let first = self.random.pick(&[0, 0, 2, MEMBERS - 1]);
        let nodes = self.world(region).nodes.iter().enumerate();
        let hidden = nodes.filter(|(index, _)| ![first, (first + 1) % MEMBERS].contains(index));
        let mut cut_off = Vec::from_iter(hidden.map(|(_, node)| node.machine));
        kernel::partition(cut_off.clone(), false);
        std::thread::sleep(OPERATOR_PAUSE / 2);
        self.wait_up_to(OPERATOR_PAUSE);
        cut_off.push(self.world(region).start_compute(true, false));
        kernel::partition(cut_off, false);
        self.wait_up_to(4 * OPERATOR_PAUSE);
        kernel::partition(Vec::new(), false);
    }
}
