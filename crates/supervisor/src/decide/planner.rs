//! The life of a database: wake, keep a writer, stop. A follower keeps a replica instead.

use std::collections::BTreeMap;
use std::time::Duration;

use agent::messages::{Order, Phase, StartAs};
use quorum::Monotonic;

use super::backoff::{Backoff, STABLE_AFTER};
use super::placement::Placement;
use super::replicas::Replicas;
use super::sleep::Idleness;
use super::{Command, Lease, Situation, Slot};

/// How long replicas have to take over before a new writer competes with them.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a writer that accepts no queries may be without its lease.
const FROZEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a compute that has served may accept no queries, although the nodes answer.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a start or a stop may take.
const TRANSITION_TIMEOUT: Duration = Duration::from_mins(10);

#[derive(Clone, Copy, Debug)]
struct Seen {
    phase: Phase,
    is_unreachable: bool,
    since: Monotonic,
    /// The last phase in which it accepted queries.
    role: Option<Phase>,
}

/// The memory of the decisions about one database.
#[derive(Clone, Debug, Default)]
pub struct Planner {
    is_awake: bool,
    /// Whether the writer was asked to stop for a sleep, and has not refused.
    is_falling_asleep: bool,
    is_restarting: bool,
    is_follower: bool,
    /// The compute that was last seen as the writer, or started as one.
    writer: Option<Slot>,
    writerless_since: Option<Monotonic>,
    seen: BTreeMap<Slot, Seen>,
    lease: Lease,
    lease_since: Monotonic,
    backoff: Backoff,
    idleness: Idleness,
    replicas: Replicas,
    placement: Placement,
}

impl Planner {
    /// A database that `was_awake` gets a writer even if nobody asks, because it may have jobs or subscriptions.
    pub fn new(was_awake: bool) -> Planner {
        Planner {
            is_awake: was_awake,
            ..Planner::default()
        }
    }

    pub fn is_awake(&self) -> bool {
        self.is_awake
    }

    /// Sets the numbers of the regions in which computes can start, the preferred one first.
    #[doc(hidden)]
    pub fn place(&mut self, regions: Vec<u32>) {
        self.placement = Placement(regions);
    }

    /// Counts a command like a login.
    pub fn note_use(&mut self) {
        self.idleness.was_used = true;
    }

    /// Stops all computes once. Replicas then start with the new writer's limits, whether those are higher or lower.
    pub fn restart(&mut self) {
        self.is_restarting = true;
    }

    /// Records that a compute could not be started, or has ended without an order.
    pub fn note_failure(&mut self, now: Monotonic, slot: Slot, reason: String) {
        if self.is_follower {
            self.replicas.backoff.fail(now, reason);
        } else if self.writer.is_none_or(|writer| writer == slot) {
            self.backoff.fail(now, reason);
            self.is_falling_asleep = false;
        } else {
            self.replicas.backoff.fail(now, reason);
        }
    }

    /// Returns how many writers, or replicas of a follower, have failed in a row, and the last reason.
    pub fn writer_failures(&self) -> (u32, Option<&str>) {
        let backoff = match self.is_follower {
            true => &self.replicas.backoff,
            false => &self.backoff,
        };
        (backoff.failures, backoff.reason.as_deref())
    }

    pub fn replica_failure(&self) -> Option<&str> {
        self.replicas.backoff.reason.as_deref()
    }

    /// Whether this compute may take over without an order.
    pub fn may_succeed(&self, slot: Slot) -> bool {
        self.writer == Some(slot) || !self.replicas.added.contains(&slot)
    }

    /// Returns the time until the sleep, if nothing happens. `None` if the database never sleeps.
    pub fn sleeps_in(&self, situation: &Situation<'_>) -> Option<Duration> {
        self.idleness.remaining(situation)
    }

    /// Returns the compute to which clients can go, as of the last decision.
    pub fn ready_writer(&self) -> Option<Slot> {
        self.writer
            .filter(|_| self.is_awake && !self.is_restarting && self.writerless_since.is_none())
    }

    /// Returns a follower's replica to which clients can go, as of the last decision.
    pub fn ready_replica(&self, situation: &Situation<'_>) -> Option<Slot> {
        let mut computes = situation.computes.iter();
        let ready = computes.find(|(_, report)| report.phase == Phase::Replica && !report.is_draining);
        ready
            .map(|(slot, _)| *slot)
            .filter(|_| self.is_follower && self.is_awake && !self.is_restarting)
    }

    /// Whether the writer is missing for longer than a start or a takeover usually takes.
    pub fn is_writer_overdue(&self, now: Monotonic) -> bool {
        self.writerless_since
            .is_some_and(|since| since.until(now) >= TAKEOVER_TIMEOUT)
    }

    pub fn decide(&mut self, situation: &Situation<'_>) -> Vec<Command> {
        let is_promoted = self.is_follower && !situation.is_follower;
        if situation.computes.is_empty() {
            self.is_restarting = false;
            if self.is_falling_asleep || !self.is_awake || !situation.may_run {
                let placement = std::mem::take(&mut self.placement);
                *self = Planner {
                    placement,
                    ..Planner::new(false)
                };
            }
        }
        self.is_follower = situation.is_follower;
        if is_promoted {
            // The replica that the promotion has chosen gets its time to take over.
            (self.writerless_since, self.backoff) = (None, Backoff::default());
        }
        // A new primary may have jobs or subscriptions.
        let has_cause = is_promoted
            || situation.is_wanted
            || situation.policy.sleep_after_ms == 0
            || !situation.computes.is_empty();
        self.is_awake = situation.may_run && (self.is_awake || has_cause);
        let mut commands = self.remove_ended(situation);
        self.observe(situation);
        if !commands.is_empty() {
            return commands;
        }
        commands = match self.ready_writer() {
            Some(writer) => self.keep_running(situation, Some(writer)),
            None if self.is_awake && !self.is_restarting && self.is_follower => {
                self.keep_running(situation, None)
            }
            None if self.is_awake && !self.is_restarting => Vec::from_iter(self.start_writer(situation)),
            None => self.stop_all(situation),
        };
        let hung = self
            .seen
            .iter()
            .filter(|(_, seen)| self.is_hung(seen, situation.now));
        commands.extend(hung.map(|(slot, _)| Command::Kill(*slot)));
        commands
    }

    fn remove_ended(&mut self, situation: &Situation<'_>) -> Vec<Command> {
        let mut commands = Vec::new();
        for (slot, report) in situation
            .computes
            .iter()
            .filter(|(_, report)| report.phase == Phase::Ended)
        {
            let is_news = self.seen.get(slot).is_none_or(|seen| seen.phase != Phase::Ended);
            if let Some(reason) = report.problem.clone().filter(|_| is_news) {
                self.note_failure(situation.now, *slot, reason);
            }
            commands.push(Command::Remove(*slot));
        }
        commands
    }

    fn observe(&mut self, situation: &Situation<'_>) {
        let now = situation.now;
        self.idleness.observe(situation);
        if self.lease != situation.lease {
            (self.lease, self.lease_since) = (situation.lease, now);
        }
        self.seen.retain(|slot, _| situation.computes.contains_key(slot));
        for (slot, report) in situation.computes {
            let (phase, is_unreachable) = (report.phase, report.is_unreachable);
            let seen = self.seen.entry(*slot).or_insert(Seen {
                phase,
                is_unreachable,
                since: now,
                role: None,
            });
            if (seen.phase, seen.is_unreachable) != (phase, is_unreachable) {
                (seen.phase, seen.is_unreachable, seen.since) = (phase, is_unreachable, now);
            }
            if matches!(phase, Phase::Writer | Phase::Replica) {
                seen.role = Some(phase);
            }
        }
        // A former writer may not know of its successor yet.
        let writers = self
            .seen
            .iter()
            .filter(|(_, seen)| seen.phase == Phase::Writer && !self.is_follower);
        match writers.max_by_key(|(slot, seen)| (seen.since, self.lease == Lease::Own(**slot))) {
            Some((slot, seen)) => {
                (self.writer, self.writerless_since) = (Some(*slot), None);
                (self.is_falling_asleep, self.backoff.reason) = (false, None);
                if seen.since.until(now) >= STABLE_AFTER {
                    self.backoff = Backoff::default();
                }
            }
            None => {
                self.writerless_since.get_or_insert(now);
                self.writer = self.writer.filter(|slot| {
                    !self.is_follower
                        && self
                            .seen
                            .get(slot)
                            .is_some_and(|seen| seen.phase != Phase::Replica)
                });
            }
        }
    }

    /// Without a quorum a server waits on purpose, and another one could do no better.
    fn is_hung(&self, seen: &Seen, now: Monotonic) -> bool {
        let silence = seen.since.max(self.lease_since).until(now);
        match (seen.phase, self.lease) {
            (Phase::Starting, Lease::Free) if seen.role == Some(Phase::Writer) && !self.is_follower => {
                self.lease_since.until(now) >= FROZEN_TIMEOUT
            }
            // If a writer holds its lease and cannot be reached, the supervisor may be the one that is cut off.
            (_, lease) if seen.is_unreachable => {
                silence >= SILENCE_TIMEOUT && (lease == Lease::Free || self.writerless_since.is_none())
            }
            (Phase::Stopping, _) => seen.since.until(now) >= TRANSITION_TIMEOUT,
            (Phase::Starting, _) if seen.role.is_none() => seen.since.until(now) >= TRANSITION_TIMEOUT,
            (Phase::Starting, Lease::Free | Lease::Own(_) | Lease::Foreign)
            | (Phase::Writer, Lease::Free) => silence >= SILENCE_TIMEOUT,
            _ => false,
        }
    }

    fn keep_running(&mut self, situation: &Situation<'_>, writer: Option<Slot>) -> Vec<Command> {
        if self.sleeps_in(situation) == Some(Duration::ZERO) {
            self.is_falling_asleep = writer.is_none() || situation.computes.len() == 1;
            self.idleness.fall_asleep(situation, writer)
        } else {
            self.is_falling_asleep = false;
            self.replicas.decide(situation, writer, &self.placement)
        }
    }

    fn start_writer(&mut self, situation: &Situation<'_>) -> Option<Command> {
        let now = situation.now;
        let awaits_takeover =
            !self.is_writer_overdue(now) && situation.computes.keys().any(|slot| self.may_succeed(*slot));
        let is_taken = matches!(self.lease, Lease::Own(_) | Lease::Foreign);
        if self.writer.is_some()
            || is_taken
            || awaits_takeover
            || !self.backoff.is_over(now, situation.is_wanted)
        {
            return None;
        }
        let slot = self.placement.writer_slot(situation, self.backoff.failures);
        self.writer = Some(slot);
        Some(Command::Start(slot, StartAs::Writer))
    }

    /// The writer stops last, or else a replica would take over.
    fn stop_all(&self, situation: &Situation<'_>) -> Vec<Command> {
        let is_due = |slot: Slot| self.writer != Some(slot) || situation.computes.len() == 1;
        let due = situation
            .computes
            .iter()
            .filter(|(slot, report)| is_due(**slot) && report.phase != Phase::Stopping);
        due.map(|(slot, _)| Command::Order(*slot, Order::Stop)).collect()
    }
}
