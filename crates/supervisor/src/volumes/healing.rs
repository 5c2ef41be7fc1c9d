//! Heals the databases that have no writer to do it, and finishes deletions.
//!
//! Each attempt opens the volume and may take an epoch, so one is made only if the survey shows that it can help. It holds no
//! lease: a compute that wakes takes the volume from it without a wait, and continues the replacement.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::{CopyState, Problem};
use client::{LocatedVolume, rank_successors};
use operations::Context;
use quorum::segment::SegmentState;
use quorum::writer::heal::Cause;
use tokio::task::JoinHandle;
use types::{SegmentId, SegmentMember, VolumeId, Way};

use super::Volumes;
use super::runner::only_result;
use super::storage::state;
use super::survey::Survey;
use crate::record::Stage;

/// How often to check the volumes.
const INTERVAL: Duration = Duration::from_secs(2);
/// How old a survey may be. Those of the search for databases usually suffice.
const MAX_SURVEY_AGE: Duration = Duration::from_secs(4);
/// How long to wait before the first attempt, in which a failover or a member's own catching up ends. It doubles with each attempt.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_hours(1);
/// How many volumes to work on at a time.
const MAX_RUNNING: usize = 4;

#[derive(Clone, Copy)]
enum Work {
    Heal { replace_after: Duration },
    Delete,
}

/// The attempts for one volume, since it has needed work.
struct Attempts {
    pause: Duration,
    since: Instant,
    running: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Schedule {
    unavailable_since: BTreeMap<SegmentId, Instant>,
    attempts: BTreeMap<VolumeId, Attempts>,
}

impl Volumes {
    /// Runs forever.
    pub async fn keep_healing(self) {
        let mut schedule = Schedule::default();
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.0.server_lists.expire();
            // The search for databases reports the same failure.
            if let Ok(survey) = self.survey(MAX_SURVEY_AGE).await {
                schedule.note_unavailable(&survey);
                let needed = schedule.needed_work(&self, &survey);
                schedule.start_due(&self, &needed);
            }
        }
    }

    async fn attempt(self, volume: VolumeId, work: Work) {
        let outcome = match work {
            Work::Heal { replace_after } => self.heal(volume, replace_after).await,
            Work::Delete => self.finish_deletion(volume).await,
        };
        if let Err(problem) = outcome {
            tracing::warn!(%volume, "maintenance has failed, and will be repeated: {problem}");
        }
    }

    async fn heal(&self, volume: VolumeId, replace_after: Duration) -> Result<(), Problem> {
        // Two maintainers would take the volume from each other.
        self.0.steps.cancel(volume);
        let heal = async move |context: Context<'_>| operations::heal::run(context, replace_after).await;
        let result = only_result(self.operate(Some(volume), heal).await?)?;
        tracing::info!(%volume, "healing has ended: {result}");
        Ok(())
    }
}

impl Schedule {
    fn note_unavailable(&mut self, survey: &Survey) {
        let before = std::mem::take(&mut self.unavailable_since);
        // Without a quorum, the fault may be in this machine's network.
        for located in survey
            .located
            .values()
            .filter(|located| located.has_write_quorum())
        {
            for member in located.membership.all_members() {
                if is_unavailable(located, member) {
                    let since = before.get(&member.segment).copied().unwrap_or(survey.began);
                    self.unavailable_since.insert(member.segment, since);
                }
            }
        }
    }

    fn needed_work(&self, volumes: &Volumes, survey: &Survey) -> BTreeMap<VolumeId, Work> {
        let catalog = volumes.catalog();
        let databases = catalog.records().filter(|record| record.stage != Stage::Deleting);
        let healing = databases.filter_map(|record| {
            let work = self.healing(
                survey.located.get(&record.volume)?,
                volumes.0.options.replace_after,
                volumes.0.steps.running(record.volume).is_some(),
            )?;
            Some((record.volume, work))
        });
        let remains = catalog.deleted.iter().filter(|volume| survey.lists(**volume));
        healing
            .chain(remains.map(|volume| (*volume, Work::Delete)))
            .collect()
    }

    /// A split or a move that `is_running` heals as well, but replaces no silent member.
    fn healing(
        &self,
        located: &LocatedVolume,
        mut replace_after: Duration,
        is_running: bool,
    ) -> Option<Work> {
        // A follower is healed by its relay.
        if located.is_leased()
            || located.membership.source().is_some()
            || !located.has_write_quorum()
            || located.members().all(|(_, status)| status.base.is_none())
        {
            return None;
        }
        let (membership, wait) = (&located.membership, replace_after);
        let is_changing = membership.all_members().any(|member| member.way != Way::Stays);
        let mut can_help = is_changing && !is_running;
        for member in membership.all_members() {
            can_help |= match self.unavailable_since.get(&member.segment) {
                Some(since) if since.elapsed() < wait => return None,
                Some(_) => {
                    replace_after = Duration::ZERO;
                    !rank_successors(membership, member, &Cause::Unavailable, &located.reports).is_empty()
                }
                None => !is_running && is_incomplete(located, member),
            };
        }
        can_help.then_some(Work::Heal { replace_after })
    }

    fn start_due(&mut self, volumes: &Volumes, needed: &BTreeMap<VolumeId, Work>) {
        for attempts in self.attempts.values_mut() {
            if attempts.running.take_if(|task| task.is_finished()).is_some() {
                (attempts.pause, attempts.since) = (MAX_PAUSE.min(attempts.pause * 2), Instant::now());
            }
        }
        self.attempts
            .retain(|volume, attempts| attempts.running.is_some() || needed.contains_key(volume));
        let mut running = self
            .attempts
            .values()
            .filter(|attempts| attempts.running.is_some())
            .count();
        for (&volume, &work) in needed {
            let attempts = self.attempts.entry(volume).or_insert_with(|| Attempts {
                pause: FIRST_PAUSE,
                since: Instant::now(),
                running: None,
            });
            if running < MAX_RUNNING
                && attempts.running.is_none()
                && attempts.since.elapsed() >= attempts.pause
            {
                attempts.running = Some(tokio::spawn(volumes.clone().attempt(volume, work)));
                running += 1;
            }
        }
    }
}

/// Whether a member is silent or takes no writes, which may pass.
fn is_unavailable(located: &LocatedVolume, member: &SegmentMember) -> bool {
    match located.status(member.segment) {
        Some(status) => status.state == SegmentState::ReadOnly,
        None => state(located, member) == CopyState::Unreachable,
    }
}

/// Whether a member lacks pages or log, or a voter the newest record.
fn is_incomplete(located: &LocatedVolume, member: &SegmentMember) -> bool {
    !matches!(state(located, member), CopyState::Complete | CopyState::Closed)
        || located
            .status(member.segment)
            .filter(|_| located.membership.is_voter(member.segment))
            .is_some_and(|status| status.record.as_ref() != located.record())
}
