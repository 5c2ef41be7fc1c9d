//! The task that gives surveys to [`crate::decide::growth`], and starts its steps. It opens no segment until there is one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::CopyState;
use client::{LocatedVolume, NodeReport, rank_successors};
use quorum::Monotonic;
use quorum::writer::heal::Cause;
use types::{SegmentMember, ShareCount, VolumeId, Way};

use super::Volumes;
use super::layout::is_splitting;
use super::storage::state;
use super::survey::Survey;
use crate::decide::growth::{Condition, GrowthPlanner, Node, Step, Volume};
use crate::record::{Record, Stage};

/// How often to decide.
const INTERVAL: Duration = Duration::from_secs(2);
/// How old a survey may be. Those of healing usually suffice.
const MAX_SURVEY_AGE: Duration = Duration::from_secs(4);
const LOG_INTERVAL: Duration = Duration::from_mins(1);

impl Volumes {
    /// Moves the databases' segments off the nodes that are draining, one at a time. Runs forever.
    #[doc(hidden)]
    pub async fn keep_emptying(self) {
        let (mut last, mut logged) = (None, None);
        loop {
            tokio::time::sleep(INTERVAL).await;
            let (true, Ok(survey)) = (
                self.0.steps.all_running().is_empty(),
                self.survey(MAX_SURVEY_AGE).await,
            ) else {
                continue;
            };
            let statuses = survey.reports.iter().filter_map(NodeReport::status);
            let draining = Vec::from_iter(statuses.filter(|it| it.is_draining).map(|it| &it.node));
            let mut volumes =
                Vec::from_iter(self.cached().iter().filter_map(|record| volume(&survey, record)));
            // One that fails holds up no other.
            volumes.sort_by_key(|it| (Some(it.id) <= last, it.id));
            let leaving = volumes.iter().find_map(|it| {
                let old = it
                    .membership
                    .all_members()
                    .find(|member| draining.contains(&&member.node))?;
                (it.condition == Condition::Settled).then_some((it, old))
            });
            let Some((volume, old)) = leaving else { continue };
            last = Some(volume.id);
            let cause = Cause::Unavailable;
            if let Some(best) = rank_successors(&volume.membership, old, &cause, &survey.reports).first() {
                let step = Step::Move {
                    from: old.node.clone(),
                    to: best.node.clone(),
                    address: best.address.clone(),
                };
                self.start_planned_step(volume.id, volume.membership.share_count, step);
            } else if logged.is_none_or(|at: Instant| at.elapsed() >= LOG_INTERVAL) {
                logged = Some(Instant::now());
                tracing::warn!(volume = %volume.id, "cannot empty {}: {}", old.node, cause.lack_of_node(old));
            }
        }
    }

    /// Runs forever.
    pub async fn keep_growing(self) {
        let (origin, steps) = (Instant::now(), &self.0.steps);
        let mut planner = GrowthPlanner::new(self.0.options.growth);
        let mut aims = BTreeMap::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            // In this order, a step either counts as running, or has ended before the survey begins.
            let (running, ended) = (steps.all_running(), steps.take_ended());
            let now = Monotonic(origin.elapsed());
            for (volume, step, is_success) in &ended {
                planner.note_outcome(now, *volume, step, *is_success);
            }
            let max_age = if ended.is_empty() {
                MAX_SURVEY_AGE
            } else {
                Duration::ZERO
            };
            // The search for databases reports the same failure.
            let Ok(survey) = self.survey(max_age).await else {
                continue;
            };
            let records = self.cached();
            let volumes = Vec::from_iter(records.iter().filter_map(|record| volume(&survey, record)));
            let former = std::mem::replace(&mut aims, share_counts(&volumes));
            for (volume, step) in &running {
                let is_gone = |record: &Record| record.volume != *volume || record.stage == Stage::Deleting;
                // Somebody has given the split another aim by hand.
                let is_overruled = matches!(step, Step::Split(count)
                    if former.get(volume) == Some(count) && aims.get(volume).is_some_and(|aim| aim != count));
                if is_overruled || records.iter().all(is_gone) {
                    steps.cancel(*volume);
                }
            }
            steps.forget_failures(|id, step| volumes.iter().any(|it| it.id == id && is_done(it, step)));
            let nodes = Vec::from_iter(survey.reports.iter().filter_map(node));
            let decision = planner.decide(now, &nodes, &volumes, !running.is_empty());
            steps.set_obstacles(decision.obstacles);
            if let Some((volume, step)) = decision.start {
                self.start_planned_step(volume, aims[&volume], step);
            }
        }
    }
}

fn share_counts(volumes: &[Volume]) -> BTreeMap<VolumeId, ShareCount> {
    volumes
        .iter()
        .map(|it| (it.id, it.membership.share_count))
        .collect()
}

fn is_done(volume: &Volume, step: &Step) -> bool {
    volume.condition == Condition::Settled
        && match step {
            Step::Split(count) => volume.membership.share_count >= *count,
            Step::Move { from, .. } => volume.membership.all_members().all(|it| it.node != *from),
        }
}

fn node(report: &NodeReport) -> Option<Node> {
    let status = report.status()?;
    let counters = || status.segments.iter().map(|segment| segment.counters);
    Some(Node {
        name: status.node.clone(),
        az: status.az.clone(),
        address: report.address.clone(),
        free_bytes: status.free_bytes,
        room_bytes: status.room_bytes.filter(|_| !status.is_draining),
        max_segment_bytes: status.max_segment_bytes,
        segments: status.segments.len() as u64,
        page_bytes: counters().map(|it| it.page_store_bytes).sum(),
        log_bytes: counters().map(|it| it.log_bytes).sum(),
    })
}

fn volume(survey: &Survey, record: &Record) -> Option<Volume> {
    let located = survey.located.get(&record.volume)?;
    let sizes = located
        .holders()
        .map(|(_, it)| (it.segment, it.counters.page_store_bytes));
    // A follower's relay carries out splits and moves as a writer does. Without one, a step would take its epoch.
    let awaits_relay = located.membership.source().is_some() && !located.is_leased();
    (matches!(record.stage, Stage::Ready | Stage::Stopped) && !awaits_relay).then(|| Volume {
        id: record.volume,
        membership: located.membership.clone(),
        condition: condition(located),
        page_bytes: sizes.collect(),
        is_managed: record.policy.is_managed,
    })
}

fn condition(located: &LocatedVolume) -> Condition {
    let members = || located.membership.all_members();
    if is_splitting(located) {
        let is_lost = |member: &&SegmentMember| {
            let state = state(located, member);
            member.way == Way::Stays
                && matches!(
                    state,
                    CopyState::Unreachable | CopyState::Missing | CopyState::Damaged
                )
        };
        let lost = members().find(is_lost);
        return lost.map_or(Condition::Splitting, |it| {
            Condition::SplitWaitsFor(it.node.clone())
        });
    }
    // Under load, some member is behind at almost any time. That is when a volume grows.
    let is_well = |member: &SegmentMember| match state(located, member) {
        _ if member.way != Way::Stays => false,
        CopyState::Complete | CopyState::Closed => true,
        CopyState::Behind => located.is_leased(),
        CopyState::Healing | CopyState::Damaged | CopyState::Missing | CopyState::Unreachable => false,
    };
    if members().all(is_well) {
        Condition::Settled
    } else {
        Condition::Healing
    }
}
