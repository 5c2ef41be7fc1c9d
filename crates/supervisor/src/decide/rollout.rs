//! The replacement of outdated computes: the replicas one by one, and then the writer by a planned failover.
//!
//! A replacement serves before the outdated compute is drained, so one that cannot start costs nothing. After the failover, the
//! former writer is an outdated replica like any other.

use std::time::Duration;

use agent::messages::{Order, Phase, Report};
use quorum::Monotonic;

use super::placement::Placement;
use super::{Command, Situation, Slot};

/// How long a successor must have been ready.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// The delay doubles, because a failover that fails may also end sessions.
const FIRST_RETRY: Duration = Duration::from_secs(15);
const MAX_RETRY: Duration = Duration::from_mins(30);

#[derive(Clone, Debug, Default)]
pub(super) struct Rollout {
    ready_since: Option<Monotonic>,
    /// The time of the last order, and the delay until the next.
    last_order: Option<(Monotonic, Duration)>,
}

fn is_current_replica(report: &Report) -> bool {
    report.phase == Phase::Replica && !report.is_draining && !report.is_outdated
}

impl Rollout {
    /// Whether to start a replica even beyond the policy's maximum. Only one is added to the `target` number.
    pub fn needs_spare(situation: &Situation<'_>, writer: Option<Slot>, target: usize) -> bool {
        match situation.others(writer).count() {
            0 => writer.is_some_and(|writer| situation.computes[&writer].is_outdated),
            replicas => replicas == target && situation.others(writer).any(|(_, report)| report.is_outdated),
        }
    }

    /// Returns the order for the failover, when only the writer is outdated.
    pub fn promote(
        &mut self,
        situation: &Situation<'_>,
        writer: Slot,
        placement: &Placement,
    ) -> Option<Command> {
        if !situation.computes[&writer].is_outdated {
            *self = Rollout::default();
            return None;
        }
        let (now, earlier) = (situation.now, self.ready_since.take());
        // A replica in the preferred region is worth waiting for.
        let (successor, _) = situation
            .others(writer)
            .filter(|(_, report)| {
                is_current_replica(report) || (report.phase == Phase::Starting && !report.is_unreachable)
            })
            .min_by_key(|(slot, report)| (placement.rank(*slot), !is_current_replica(report)))
            .filter(|(_, report)| is_current_replica(report))?;
        if situation.needs_replica || situation.others(writer).any(|(_, report)| report.is_outdated) {
            return None;
        }
        let ready_since = *self.ready_since.insert(earlier.unwrap_or(now));
        let delay = match self.last_order {
            _ if ready_since.until(now) < SETTLING_TIME => return None,
            Some((at, delay)) if at.until(now) < delay => return None,
            Some((_, delay)) => (2 * delay).min(MAX_RETRY),
            None => FIRST_RETRY,
        };
        self.last_order = Some((now, delay));
        Some(Command::Order(successor, Order::Promote))
    }
}
