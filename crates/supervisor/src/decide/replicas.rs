//! The replicas of a database that has a writer, or is a follower.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent::messages::{Order, Phase, Report, StartAs};
use api::REGION_SLOTS;
use quorum::Monotonic;

use super::backoff::{Backoff, STABLE_AFTER};
use super::placement::Placement;
use super::rollout::Rollout;
use super::scaling::Scaling;
use super::{Command, Situation, Slot};

/// How long a draining replica's clients may stay. Pools never leave by themselves.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(5);

#[derive(Clone, Debug, Default)]
pub(super) struct Replicas {
    pub backoff: Backoff,
    /// The replicas above the policy's minimum. They come and go, so they take over only by an order.
    pub added: BTreeSet<Slot>,
    scaling: Scaling,
    rollout: Rollout,
    draining_since: BTreeMap<Slot, Monotonic>,
    /// The last moment at which a replica was missing or not ready.
    incomplete_at: Monotonic,
}

impl Replicas {
    /// A follower has no `writer`, and at least one replica. The replicas that regions need count among the policy's.
    pub fn decide(
        &mut self,
        situation: &Situation<'_>,
        writer: Option<Slot>,
        placement: &Placement,
    ) -> Vec<Command> {
        let (now, mut bounds) = (situation.now, situation.policy.replicas);
        let mut lacking = placement.replica_regions(situation, writer);
        bounds.min = bounds.min.max(writer.is_none().into()).max(lacking.len() as u32);
        let limits = writer.map(|writer| situation.computes[&writer].limits);
        let is_serving = |report: &Report| report.phase != Phase::Stopping && !report.is_draining;
        let mut serving = Vec::from_iter(situation.others(writer).filter(|(_, report)| is_serving(report)));
        // The first ones may take over, and the last ones are drained.
        let fitness = |report: &Report| (report.phase != Phase::Replica, report.is_outdated);
        serving.sort_by_key(|(_, report)| fitness(report));
        let mut needed = BTreeSet::new();
        lacking.retain(|region| {
            let best = serving.iter().find(|(slot, _)| slot / REGION_SLOTS == *region);
            best.map(|(slot, _)| needed.insert(*slot)).is_none()
        });
        serving.sort_by_key(|(slot, report)| (fitness(report), !needed.contains(slot)));
        let is_writer_outdated = writer.is_some_and(|writer| situation.computes[&writer].is_outdated);
        let target = self
            .scaling
            .target(situation, serving.len() as u32)
            .max(bounds.min)
            .max((situation.needs_replica || is_writer_outdated).into()) as usize;
        self.added = situation.others(writer).map(|(slot, _)| slot).collect();
        for (slot, _) in serving.iter().take(bounds.min as usize) {
            self.added.remove(slot);
        }

        let mut commands = self.stop_drained(situation, writer);
        for (index, (slot, report)) in serving.iter().enumerate() {
            if report.phase != Phase::Replica {
                self.incomplete_at = now;
            } else if report
                .limits
                .iter()
                .zip(limits.unwrap_or(report.logged_limits))
                .any(|(own, writers)| *own < writers)
            {
                // The writer has restarted with higher limits, so PostgreSQL has paused this replica's redo.
                commands.push(Command::Order(*slot, Order::Stop));
            } else if index >= target && !situation.needs_replica {
                commands.push(Command::Order(*slot, Order::Drain));
            }
        }
        if commands.is_empty()
            && let Some(writer) = writer
        {
            commands.extend(self.rollout.promote(situation, writer, placement));
        }
        let needs_spare = Rollout::needs_spare(situation, writer, target);
        if serving.len() < target || needs_spare || !lacking.is_empty() {
            self.incomplete_at = now;
            let is_required = serving.len() < bounds.min as usize || !lacking.is_empty();
            let has_room = situation.others(writer).count() < bounds.max as usize;
            if (is_required || situation.needs_replica || needs_spare || has_room)
                && self.backoff.is_over(
                    now,
                    situation.needs_replica || (writer.is_none() && situation.is_wanted),
                )
            {
                // While replicas are too few, one in another region is better than none.
                let failures = if serving.len() < target {
                    self.backoff.failures
                } else {
                    0
                };
                let slot = placement.replica_slot(situation, failures);
                if !is_required {
                    self.added.insert(slot);
                }
                let role = limits.map_or(StartAs::FollowerReplica, |limits| StartAs::Replica { limits });
                commands.push(Command::Start(slot, role));
            }
        }
        if self.incomplete_at.until(now) >= STABLE_AFTER {
            self.backoff = Backoff::default();
        }
        commands
    }

    fn stop_drained(&mut self, situation: &Situation<'_>, writer: Option<Slot>) -> Vec<Command> {
        let (earlier, mut commands) = (std::mem::take(&mut self.draining_since), Vec::new());
        for (slot, report) in situation.others(writer) {
            if report.is_draining && report.phase == Phase::Replica {
                let since = earlier.get(&slot).copied().unwrap_or(situation.now);
                self.draining_since.insert(slot, since);
                if since.until(situation.now) >= DRAIN_TIMEOUT {
                    commands.push(Command::Order(slot, Order::Stop));
                } else if report.awake_reasons.is_empty() {
                    commands.push(Command::Order(slot, Order::StopIfIdle(Duration::ZERO)));
                }
            }
        }
        commands
    }
}
