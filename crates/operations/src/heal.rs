//! Heals volumes that have no server.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::{
    ClientConfig, Copies, HealingEvent, Maintenance, NodeReport, SegmentStatus, is_complete_copy,
    locate_volume,
};
use futures::future::join_all;
use quorum::segment::SegmentState;
use serde::Serialize;
use tls::Tls;
use types::{Membership, SegmentId, VolumeId, Way};

use crate::Context;
use crate::survey::{Survey, View, memberships, missing_copies, needs_tokens};
use crate::text::bytes;

/// How often to check the progress.
pub(super) const POLL: Duration = Duration::from_millis(300);
/// How often to ask silent nodes again.
const SILENCE_POLL: Duration = Duration::from_secs(2);
/// How long a member may be unavailable once the operator's wait is over.
const LAST_WAIT: Duration = Duration::from_secs(5);
/// How long to continue without any progress.
const STALL: Duration = Duration::from_mins(10);

/// The result for one volume.
#[derive(Serialize, Debug)]
pub struct Outcome {
    pub volume: VolumeId,
    pub is_well: bool,
    pub result: String,
}

/// The results of an operation on all volumes.
#[derive(Default, Debug)]
pub struct Outcomes {
    pub each: Vec<Outcome>,
    /// Lines about the volumes that no token shows.
    pub skipped: Vec<String>,
}

impl Outcome {
    pub(crate) fn of(volume: VolumeId, result: Result<String>) -> Outcome {
        Outcome {
            volume,
            is_well: result.is_ok(),
            result: result.unwrap_or_else(|error| format!("{error:#}")),
        }
    }
}

/// Reports progress, and notices when there is none.
pub(super) struct Progress<'a> {
    context: Context<'a>,
    last: String,
    since: Instant,
}

impl Progress<'_> {
    pub fn new(context: Context<'_>) -> Progress<'_> {
        Progress {
            context,
            last: String::new(),
            since: Instant::now(),
        }
    }

    /// # Errors
    /// The text has been the same for too long.
    pub fn show(&mut self, text: String) -> Result<()> {
        if text != self.last {
            self.context.progress(&text);
            (self.last, self.since) = (text, Instant::now());
        } else if self.since.elapsed() > STALL {
            bail!("no progress for {} s: {text}", STALL.as_secs());
        }
        Ok(())
    }
}

/// Heals all volumes. `replace_after` is the wait for a node that is silent or takes no writes.
pub async fn run(context: Context<'_>, replace_after: Duration) -> Result<Outcomes> {
    let began = Instant::now();
    let mut outcomes: Vec<Outcome> = Vec::new();
    let mut has_waited = false;
    loop {
        let survey = Survey::query(context).await?;
        let mut open = find_volumes(&survey)?;
        open.retain(|volume, _| outcomes.iter().all(|outcome| outcome.volume != *volume));
        let mut is_waiting = false;
        for (volume, found) in open {
            let result = match found.changeable().await {
                _ if found.is_healthy() => Ok("healthy".to_owned()),
                Err(error) => Err(error.context(found.copies.to_string())),
                Ok(membership) => {
                    let is_waited_for = has_unavailable_member(membership, found.reports);
                    if is_waited_for && began.elapsed() < replace_after {
                        is_waiting = true;
                        continue;
                    }
                    heal(
                        context,
                        &found.config,
                        replace_after.max(LAST_WAIT),
                        is_waited_for,
                    )
                    .await
                }
            };
            outcomes.push(Outcome::of(volume, result));
        }
        if !is_waiting {
            return Ok(Outcomes {
                each: outcomes,
                skipped: survey.skipped(None),
            });
        }
        if !std::mem::replace(&mut has_waited, true) {
            context.progress(format!(
                "waiting up to {} s for unavailable nodes (--replace-after)",
                replace_after.as_secs()
            ));
        }
        tokio::time::sleep(SILENCE_POLL).await;
    }
}

/// Heals one volume. With `has_waited`, members that are unavailable from the beginning get only a short wait.
async fn heal(
    context: Context<'_>,
    config: &ClientConfig,
    replace_after: Duration,
    has_waited: bool,
) -> Result<String> {
    let Some(mut maintenance) = Maintenance::begin(config, Some(LAST_WAIT)).await? else {
        return leave_to(config, "its server").await;
    };
    let mut progress = Progress::new(context);
    let began = Instant::now();
    while !maintenance.is_over() {
        if !has_waited || began.elapsed() > 2 * LAST_WAIT {
            maintenance.healer.set_replace_after(Some(replace_after));
        }
        tokio::time::sleep(POLL).await;
        show_events(context, &mut maintenance)?;
        let state = maintenance.healer.progress();
        if state.activity.is_empty() {
            let located = locate_volume(config).await?;
            if !has_wide_store(&located.membership, &located.reports) {
                return Ok("healed".to_owned());
            }
            progress.show("waiting for members to give up the pages of other shares".to_owned())?;
            continue;
        }
        let copied = state.copies.values().map(|copy| copy.copied_bytes).sum();
        progress.show(format!("{}; {} copied", state.activity, bytes(copied)))?;
    }
    leave_to(config, "a server that has started").await
}

/// # Errors
/// The volume lacks copies, so its server has yet to heal it, or cannot.
async fn leave_to(config: &ClientConfig, server: &str) -> Result<String> {
    let view = View::query(config.clone()).await?;
    view.check_answered()?;
    match missing_copies(&view.reports).first() {
        Some(lack) => bail!("left to {server}, but {lack}; see quorum.healing there"),
        None => Ok(format!("left to {server}")),
    }
}

/// Reports the steps of a maintenance.
///
/// # Errors
/// It has a problem.
pub(super) fn show_events(context: Context<'_>, maintenance: &mut Maintenance) -> Result<()> {
    while let Some(event) = maintenance.healer.next_event() {
        match event {
            HealingEvent::Step(text) => context.progress(text),
            HealingEvent::Problem(text) => bail!(text),
        }
    }
    Ok(())
}

/// A volume of a survey.
pub(super) struct FoundVolume<'a> {
    /// Names the volume, and has its token.
    pub config: ClientConfig,
    /// `None` if no segment can report it.
    pub membership: Option<&'a Membership>,
    copies: Copies,
    pub reports: &'a [NodeReport],
}

impl FoundVolume<'_> {
    /// Returns the membership, or the reason why its members cannot be replaced.
    pub async fn changeable(&self) -> Result<&Membership> {
        let membership = self.membership.context("none of its segments can be opened")?;
        ensure!(
            self.has_content(),
            "no segment that answers has content, so its members cannot be replaced"
        );
        let transport = &self.config.transport;
        if transport.tls.as_ref().is_some_and(Tls::is_of_a_node) {
            let answers = join_all(self.reports.iter().map(|report| needs_tokens(report, transport))).await;
            ensure!(
                !answers.contains(&Some(true)),
                "a storage node's certificate cannot change a volume: repeat the command with your own certificate and tokens"
            );
        }
        Ok(membership)
    }

    fn has_content(&self) -> bool {
        let mut segments = self.reports.iter().flat_map(NodeReport::segments);
        segments.any(|status| status.volume == self.config.volume && status.base.is_some())
    }

    fn is_healthy(&self) -> bool {
        let is_settled = |membership: &Membership| {
            let members = membership.all_members();
            let mut statuses = members.map(|member| find(self.reports, member.segment));
            // A member that has missed an epoch catches up only after the next one has started.
            let epoch = statuses.clone().flatten().map(|status| status.started).max();
            !is_changing(membership)
                && !membership.is_splitting()
                && !has_wide_store(membership, self.reports)
                && statuses.all(|status| status.is_some_and(|it| is_well(it) && Some(it.started) == epoch))
        };
        self.copies.are_complete() && (!self.has_content() || self.membership.is_some_and(is_settled))
    }
}

/// Returns each volume with the token for it.
///
/// # Errors
/// No node answers, or none has the volume of `--volume`.
pub(super) fn find_volumes(survey: &Survey) -> Result<BTreeMap<VolumeId, FoundVolume<'_>>> {
    survey.own().check_answered()?;
    let mut found = BTreeMap::new();
    for View { config, reports } in &survey.views {
        // A node's certificate shows all volumes with each token.
        let permitted = config
            .transport
            .token
            .as_ref()
            .and_then(|token| token.volume().ok());
        let memberships = memberships(reports);
        for copies in Copies::of(reports) {
            let volume = copies.volume;
            if permitted == Some(volume) || !found.contains_key(&volume) {
                let config = ClientConfig {
                    volume: Some(volume),
                    ..config.clone()
                };
                let membership = memberships.get(&volume).copied();
                found.insert(
                    volume,
                    FoundVolume {
                        config,
                        membership,
                        copies,
                        reports,
                    },
                );
            }
        }
    }
    if let Some(volume) = survey.own().config.volume {
        ensure!(
            found.contains_key(&volume),
            "no node that answers has volume {volume}"
        );
    }
    Ok(found)
}

pub(super) fn find(reports: &[NodeReport], segment: SegmentId) -> Option<&SegmentStatus> {
    reports.iter().find_map(|report| report.segment(segment))
}

/// Whether a segment votes and has pages.
pub(super) fn is_well(status: &SegmentStatus) -> bool {
    status.state == SegmentState::Active && is_complete_copy(status)
}

/// Whether a member keeps pages that a split has taken from it. Only the volume's holder permits their deletion.
fn has_wide_store(membership: &Membership, reports: &[NodeReport]) -> bool {
    membership.all_members().any(|member| {
        let store = find(reports, member.segment).and_then(|status| status.share);
        store.is_some_and(|store| store != member.share && store.covers(member.share))
    })
}

fn has_unavailable_member(membership: &Membership, reports: &[NodeReport]) -> bool {
    membership
        .all_members()
        .any(|member| match find(reports, member.segment) {
            Some(status) => status.state == SegmentState::ReadOnly,
            None => reports
                .iter()
                .filter(|report| report.address == member.address)
                .filter_map(NodeReport::status)
                .all(|node| node.node != member.node),
        })
}

/// Whether a member joins or leaves, be it a voter or a page member.
pub(crate) fn is_changing(membership: &Membership) -> bool {
    let mut members = membership.all_members();
    members.any(|member| member.way != Way::Stays)
}
