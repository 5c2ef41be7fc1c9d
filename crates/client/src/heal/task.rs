//! The task that heals: it looks at the members, asks the planner, and does what the planner decides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorum::Monotonic;
use quorum::writer::heal::{
    Candidate, Cause, Condition, Decision, HolderDecision, Planner, Waiting, joint_membership,
};
use tokio::sync::{mpsc, watch};
use types::{Membership, NodeName, SegmentId, SegmentMember, Share, Way};

use super::nodes::{Nodes, rank_successors};
use super::{CopyProgress, HealingEvent, HealingProgress};
use crate::appender::Shared;
use crate::slots::spread_slots;
use crate::values::VolumeValues;
use crate::{Attachment, NodeReport};

/// How often to look at the members.
const INTERVAL: Duration = Duration::from_millis(250);
/// The same while all are healthy and no WAL is written.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long to pause after a step has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How often to look for former members whose nodes have come back.
const RETIRE_EVERY: Duration = Duration::from_mins(1);
/// How long to try to copy the replication slots before looking at the members again.
const SLOTS_PATIENCE: Duration = Duration::from_secs(10);
/// How often to repeat that there is a problem.
const WARN_EVERY: Duration = Duration::from_mins(10);
/// How long to avoid a node for each of its setbacks.
const SETBACK_PAUSE: Duration = Duration::from_secs(10);
/// How long a copy of pages may make no progress before that is a problem.
const COPY_PATIENCE: Duration = Duration::from_mins(3);

type BeforeChange = Box<dyn Fn(&Attachment) -> Result<(), String> + Send + Sync>;

pub(super) struct Task {
    pub(super) shared: Arc<Shared>,
    before_change: BeforeChange,
    events: mpsc::Sender<HealingEvent>,
    pub(super) nodes: Nodes,
    /// The addresses of the last order for a split.
    pub(super) split_addresses: BTreeSet<String>,
    /// For each node, how often in a row a new member there has not come to vote, and when that last happened.
    setbacks: BTreeMap<NodeName, (u32, Instant)>,
    /// The copies of pages, and when they last made progress.
    copies: (BTreeMap<SegmentId, CopyProgress>, Instant),
    /// The version of the membership under which former members were last retired, and when.
    retired: (u64, Instant),
    /// When a problem was last reported. `None` after a step has succeeded.
    warned_at: Option<Instant>,
}

impl Task {
    pub fn new(shared: Arc<Shared>, before_change: BeforeChange, events: mpsc::Sender<HealingEvent>) -> Task {
        Task {
            nodes: Nodes::new(shared.clone()),
            shared,
            before_change,
            events,
            split_addresses: BTreeSet::new(),
            setbacks: BTreeMap::new(),
            copies: (BTreeMap::new(), Instant::now()),
            retired: (0, Instant::now()),
            warned_at: None,
        }
    }

    pub async fn run(
        mut self,
        replace_after: watch::Receiver<Option<Duration>>,
        progress: watch::Sender<HealingProgress>,
    ) {
        let origin = Instant::now();
        let mut planner = Planner::default();
        let mut pause = INTERVAL;
        let mut vdl = self.shared.vdl();
        loop {
            tokio::time::sleep(pause).await;
            let (view, copies) = self.nodes.inspect().await;
            if copies.is_empty() || copies != self.copies.0 {
                self.copies = (copies.clone(), Instant::now());
            }
            let now = Monotonic(origin.elapsed());
            planner.replace_after = *replace_after.borrow();
            for (member, address) in std::mem::take(&mut *self.shared.orders.lock()) {
                planner.order(member, address, now);
            }
            let (count, addresses) = std::mem::take(&mut *self.shared.split_order.lock());
            if let Some(count) = count {
                planner.order_split(count, now);
            }
            if !addresses.is_empty() {
                self.split_addresses = addresses;
            }
            let decision = planner.decide(&view, now);
            let for_holders = planner.decide_for_holders(&view, now);
            self.permit_narrowing(&planner, &view);
            if !view.membership.is_joint() && decision != Decision::Wait(Waiting::Membership) {
                self.retire_former_members(view.membership.version).await;
            }
            let is_idle = std::mem::replace(&mut vdl, self.shared.vdl()) == vdl
                && decision == Decision::Healthy
                && for_holders == HolderDecision::Healthy;
            let mut outcome = self.carry_out(decision).await;
            // A voter that cannot be replaced does not hold the page members back.
            if self.shared.attachment().membership.version == view.membership.version {
                outcome = match (outcome, self.carry_out_for_holders(for_holders).await) {
                    (Err(problem), _) | (_, Err(problem)) => Err(problem),
                    (Ok(activity), Ok(other)) => Ok(if activity.is_empty() { other } else { activity }),
                };
            }
            pause = match outcome {
                Ok(_) if is_idle => IDLE_INTERVAL,
                Ok(_) => INTERVAL,
                Err(_) => RETRY_PAUSE,
            };
            self.warn(outcome.as_ref().err());
            progress.send_replace(HealingProgress {
                activity: outcome.unwrap_or_else(|problem| problem),
                copies,
                settled_version: self.retired.0,
            });
        }
    }

    /// Returns the activity, or the problem.
    async fn carry_out(&mut self, decision: Decision) -> Result<String, String> {
        match decision {
            Decision::Healthy => Ok(String::new()),
            Decision::Wait(waiting) => self.wait(waiting),
            Decision::Replace(due) => {
                let (replacements, step) = self.place_all(due).await?;
                self.propose(
                    joint_membership(&self.shared.attachment().membership, replacements),
                    &step,
                )
            }
            Decision::Finish(new) => {
                let joint = self.shared.attachment();
                let mut transport = self.shared.transport.clone();
                transport.timeouts.quorum = SLOTS_PATIENCE;
                let spread = spread_slots(&joint, &transport).await;
                spread.map_err(|error| {
                    format!("cannot copy the replication slots to the new members: {error}")
                })?;
                let spread = async { VolumeValues::connect(&joint, &transport)?.spread().await };
                spread
                    .await
                    .map_err(|error| format!("cannot copy the configuration to the new members: {error}"))?;
                self.setbacks
                    .retain(|node, _| new.members.iter().all(|member| member.node != *node));
                self.propose(new, "the replacement is complete")
            }
            Decision::Revert(old) => {
                self.note_setbacks(&old);
                self.propose(old, "the replacement is taken back")
            }
        }
    }

    pub(super) fn wait(&self, waiting: Waiting) -> Result<String, String> {
        match waiting {
            Waiting::Pages if self.copies.1.elapsed() > COPY_PATIENCE => Err(
                "a member does not get its pages; see quorumctl node status, and its node's log".to_owned(),
            ),
            Waiting::Upgrade | Waiting::Zones => Err(format!("{waiting}; see quorumctl node status")),
            _ => Ok(waiting.to_string()),
        }
    }

    /// Notes the nodes of new members that `next` leaves out before they have the log.
    pub(super) fn note_setbacks(&mut self, next: &Membership) {
        let view = self.shared.view();
        for member in view.membership.all_members() {
            if member.way == Way::Joins
                && next.member(member.segment).is_none()
                && view.members[&member.segment].condition != Condition::Voting
            {
                let before = self.setbacks.get(&member.node).map_or(0, |(count, _)| *count);
                self.setbacks
                    .insert(member.node.clone(), (before + 1, Instant::now()));
            }
        }
    }

    /// Makes a successor for as many of these members as possible. Returns the pairs, and a line for people.
    pub(super) async fn place_all(
        &self,
        due: Vec<(SegmentId, Cause)>,
    ) -> Result<(Vec<(SegmentId, SegmentMember)>, String), String> {
        let ordered = due.iter().filter_map(|(_, cause)| match cause {
            Cause::Ordered(address) => Some(address.clone()),
            Cause::Gone | Cause::Unavailable => None,
        });
        let addresses = ordered.chain(self.split_addresses.iter().cloned());
        let reports = self.nodes.survey(addresses.collect()).await;
        let current = self.shared.attachment().membership;
        // The new members only occupy their nodes in it.
        let mut placed = current.clone();
        let (mut replacements, mut steps, mut problems) = (Vec::new(), Vec::new(), Vec::new());
        for (segment, cause) in due {
            let old = current
                .member(segment)
                .expect("only this task changes the members");
            let ranked = rank_successors(&placed, old, &cause, &reports);
            let new = match ranked.is_empty() {
                true => Err(cause.lack_of_node(old)),
                false => self.place(ranked, old.share, &reports).await,
            };
            match new {
                Ok(new) => {
                    steps.push(format!(
                        "replacing the segment of node {} with a new one on node {}",
                        old.node, new.node
                    ));
                    placed.page_members.push(new.clone());
                    replacements.push((segment, new));
                }
                Err(problem) => problems.push(format!(
                    "cannot replace the segment of node {}: {problem}",
                    old.node
                )),
            }
        }
        if replacements.is_empty() {
            return Err(problems.join("; "));
        }
        Ok((replacements, steps.join("; ")))
    }

    /// Makes a segment for `share` on the best of these nodes that takes it.
    pub(super) async fn place(
        &self,
        mut ranked: Vec<Candidate>,
        share: Share,
        reports: &[NodeReport],
    ) -> Result<SegmentMember, String> {
        ranked.sort_by_key(|candidate| self.setbacks.get(&candidate.node));
        let mut problems = Vec::new();
        for candidate in ranked {
            if self
                .setbacks
                .get(&candidate.node)
                .is_some_and(|(count, at)| at.elapsed() < SETBACK_PAUSE * *count)
            {
                problems.push(format!(
                    "the last new segment on {} did not come to vote; see that node's log",
                    candidate.node
                ));
                continue;
            }
            match self.nodes.new_member(&candidate, share, reports).await {
                Ok(member) => return Ok(member),
                Err(error) => problems.push(format!("{} {error}", candidate.node)),
            }
        }
        Err(problems.join("; "))
    }

    pub(super) fn propose(&mut self, membership: Membership, step: &str) -> Result<String, String> {
        let mut attachment = self.shared.attachment();
        self.nodes.remember(&attachment.membership);
        attachment.membership = membership;
        (self.before_change)(&attachment)
            .map_err(|error| format!("cannot change the membership: {error}"))?;
        let version = attachment.membership.version;
        self.shared
            .count_under(attachment.membership)
            .expect("new members have answered at their addresses");
        self.emit(HealingEvent::Step(format!("{step} (membership {version})")));
        Ok(step.to_owned())
    }

    /// The membership must have one set and be persisted. No later one can then name a segment that it does not name.
    async fn retire_former_members(&mut self, version: u64) {
        if self.retired.0 == version && self.retired.1.elapsed() < RETIRE_EVERY {
            return;
        }
        for node in self.nodes.retire_others().await {
            self.emit(HealingEvent::Step(format!(
                "node {node} has retired a segment that is not a member"
            )));
        }
        self.retired = (version, Instant::now());
    }

    fn warn(&mut self, problem: Option<&String>) {
        match problem {
            None => self.warned_at = None,
            Some(_) if self.warned_at.is_some_and(|at| at.elapsed() < WARN_EVERY) => {}
            Some(problem) => {
                self.warned_at = Some(Instant::now());
                self.emit(HealingEvent::Problem(problem.clone()));
            }
        }
    }

    fn emit(&self, event: HealingEvent) {
        // Healing does not wait for its log.
        let _ = self.events.try_send(event);
    }
}
