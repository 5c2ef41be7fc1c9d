//! Runs splits and moves, at most one for each volume, and keeps what users should know about them.
//!
//! A step sends its orders and the nodes' addresses to a running writer, and holds a sleeping volume itself,
//! without a lease. So no database wakes for a step, and no wake waits for one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::Problem;
use client::{SplitPlan, locate_volume, locate_with_spares, split_volume};
use operations::Context;
use operations::replace::replace;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use types::{ShareCount, VolumeId};

use super::Volumes;
use super::layout::is_splitting;
use super::runner::only_result;
use crate::decide::growth::Step;

/// How long to show a failure. A step that is still needed is repeated sooner.
const FAILURE_MEMORY: Duration = Duration::from_mins(70);

#[derive(Default)]
pub struct Steps(Mutex<State>);

#[derive(Default)]
struct State {
    running: BTreeMap<VolumeId, (Step, JoinHandle<()>)>,
    /// The steps that the planner has yet to learn of, and whether each has succeeded.
    ended: Vec<(VolumeId, Step, bool)>,
    failures: BTreeMap<VolumeId, Failure>,
    obstacles: BTreeMap<VolumeId, String>,
}

struct Failure {
    at: Instant,
    step: Step,
    text: String,
}

impl Steps {
    pub fn running(&self, volume: VolumeId) -> Option<Step> {
        self.0.lock().running.get(&volume).map(|(step, _)| step.clone())
    }

    pub fn all_running(&self) -> Vec<(VolumeId, Step)> {
        let state = self.0.lock();
        Vec::from_iter(
            state
                .running
                .iter()
                .map(|(volume, (step, _))| (*volume, step.clone())),
        )
    }

    /// Ends a step. The next holder of the volume continues a change that has begun.
    pub fn cancel(&self, volume: VolumeId) {
        if let Some((_, task)) = self.0.lock().running.remove(&volume) {
            task.abort();
        }
    }

    pub fn take_ended(&self) -> Vec<(VolumeId, Step, bool)> {
        std::mem::take(&mut self.0.lock().ended)
    }

    pub fn take_failure(&self, volume: VolumeId) -> Option<String> {
        self.0.lock().failures.remove(&volume).map(|failure| failure.text)
    }

    /// Forgets old failures, and those of steps that somebody else has finished.
    pub fn forget_failures(&self, is_done: impl Fn(VolumeId, &Step) -> bool) {
        let failures = &mut self.0.lock().failures;
        failures.retain(|volume, it| it.at.elapsed() < FAILURE_MEMORY && !is_done(*volume, &it.step));
    }

    /// Returns the planner's obstacle, or else the failure of the last step.
    pub fn obstacle(&self, volume: VolumeId) -> Option<String> {
        let state = self.0.lock();
        let failure = state.failures.get(&volume).map(|failure| &failure.text);
        state.obstacles.get(&volume).or(failure).cloned()
    }

    /// Replaces the planner's obstacles, and logs the new ones.
    pub fn set_obstacles(&self, obstacles: BTreeMap<VolumeId, String>) {
        let mut state = self.0.lock();
        for (volume, text) in &obstacles {
            if state.obstacles.get(volume) != Some(text) {
                tracing::warn!(%volume, "{text}");
            }
        }
        state.obstacles = obstacles;
    }

    fn end(&self, volume: VolumeId, outcome: Result<(), Problem>) {
        let mut state = self.0.lock();
        let is_own = |(_, task): &(Step, JoinHandle<()>)| task.id() == tokio::task::id();
        if !state.running.get(&volume).is_some_and(is_own) {
            return;
        }
        let (step, _) = state.running.remove(&volume).expect("it was just found");
        match &outcome {
            Ok(()) => tracing::info!(%volume, "{step} has ended"),
            Err(problem) => {
                let text = format!("{step} has failed: {problem}");
                tracing::warn!(%volume, "{text}");
                let (at, step) = (Instant::now(), step.clone());
                state.failures.insert(volume, Failure { at, step, text });
            }
        }
        state.ended.push((volume, step, outcome.is_ok()));
    }
}

impl Volumes {
    /// Starts a user's step, in place of the volume's running one.
    pub(super) fn start_step(&self, volume: VolumeId, step: Step) {
        let (volumes, own) = (self.clone(), step.clone());
        self.spawn_step(volume, step, true, async move {
            volumes.carry_out(volume, &own).await
        });
    }

    /// Starts the planner's step for a volume that has this many shares, unless a user's step has come first.
    pub(super) fn start_planned_step(&self, volume: VolumeId, present: ShareCount, step: Step) {
        let (volumes, mut own) = (self.clone(), step.clone());
        self.spawn_step(volume, step, false, async move {
            // A closed store does not report that it has yet to narrow, so its size may have misled the planner.
            let located = locate_volume(&volumes.config(Some(volume))?).await;
            let located = located.map_err(Problem::unavailable)?;
            if located.membership.share_count != present {
                return Ok(());
            }
            if is_splitting(&located) {
                own = Step::Split(present);
            }
            volumes.carry_out(volume, &own).await
        });
    }

    fn spawn_step(
        &self,
        volume: VolumeId,
        step: Step,
        replaces: bool,
        work: impl Future<Output = Result<(), Problem>> + Send + 'static,
    ) {
        let mut state = self.0.steps.0.lock();
        if !replaces && state.running.contains_key(&volume) {
            return;
        }
        tracing::info!(%volume, "{step}");
        let volumes = self.clone();
        let task = tokio::spawn(async move {
            let outcome = work.await;
            volumes.0.steps.end(volume, outcome);
        });
        state.failures.remove(&volume);
        if let Some((_, former)) = state.running.insert(volume, (step, task)) {
            former.abort();
        }
    }

    async fn carry_out(&self, volume: VolumeId, step: &Step) -> Result<(), Problem> {
        match step.clone() {
            // The question of the archive was settled when the user chose shares.
            Step::Split(count) => {
                let split = async move |context: Context<'_>| {
                    let config = context.config()?;
                    SplitPlan::of(&locate_with_spares(&config).await?, count)?;
                    Ok(split_volume(&config, count, &|text| context.progress(text)).await?)
                };
                self.operate(Some(volume), split).await.map(drop)
            }
            Step::Move { from, address, .. } => {
                let replace =
                    async move |context: Context<'_>| replace(context, &from.0, Some(&address)).await;
                only_result(self.operate(Some(volume), replace).await?).map(drop)
            }
        }
    }
}
