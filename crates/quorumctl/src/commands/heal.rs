//! `quorumctl heal`: heals volumes that have no server.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use client::{ClientConfig, HealingEvent, Maintenance, NodeReport, SegmentStatus, probe};
use quorum::segment::SegmentState;
use serde::Serialize;
use types::{Membership, SegmentId, VolumeId};

use crate::invocation::Invocation;
use crate::output::{bytes, print_json, print_text, table};

/// How often to check the progress.
pub(super) const POLL: Duration = Duration::from_millis(300);
/// How often to ask silent nodes again.
const SILENCE_POLL: Duration = Duration::from_secs(2);
/// How long a member may be unavailable once the operator's wait is over.
const LAST_WAIT: Duration = Duration::from_secs(5);
/// How long to continue without any progress.
const STALL: Duration = Duration::from_mins(10);

#[derive(Args, Debug)]
#[command(after_help = "Example:\n  quorumctl heal --replace-after 60\n\n\
                        Spare nodes must be in --nodes. The exit status is 1 if a volume could not be healed.")]
pub struct HealCommand {
    /// Wait this long for a node that is silent or takes no writes before replacing its segments
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    replace_after: u64,
}

/// The result for one volume.
#[derive(Serialize, Debug)]
pub(super) struct Outcome {
    volume: VolumeId,
    is_well: bool,
    result: String,
}

impl Outcome {
    pub fn of(volume: VolumeId, result: Result<String>) -> Outcome {
        Outcome {
            volume,
            is_well: result.is_ok(),
            result: result.unwrap_or_else(|error| format!("{error:#}")),
        }
    }

    /// Prints the outcomes, and returns whether all are good.
    pub fn print(invocation: &Invocation<'_>, outcomes: &[Outcome]) -> Result<bool> {
        if invocation.json {
            print_json(&outcomes)?;
        } else {
            let row = |outcome: &Outcome| vec![outcome.volume.to_string(), outcome.result.clone()];
            print_text(&table(
                &["VOLUME", "RESULT"],
                &Vec::from_iter(outcomes.iter().map(row)),
            ))?;
        }
        Ok(outcomes.iter().all(|outcome| outcome.is_well))
    }
}

/// Prints progress for people, and notices when there is none.
pub(super) struct Progress {
    last: String,
    since: Instant,
}

impl Progress {
    pub fn new() -> Progress {
        Progress {
            last: String::new(),
            since: Instant::now(),
        }
    }

    /// # Errors
    /// The text has been the same for too long.
    pub fn show(&mut self, text: String) -> Result<()> {
        if text != self.last {
            eprintln!("{text}");
            (self.last, self.since) = (text, Instant::now());
        } else if self.since.elapsed() > STALL {
            bail!("no progress for {} s: {text}", STALL.as_secs());
        }
        Ok(())
    }
}

pub async fn run(invocation: &Invocation<'_>, command: &HealCommand) -> Result<bool> {
    let replace_after = Duration::from_secs(command.replace_after);
    let began = Instant::now();
    let mut outcomes: Vec<Outcome> = Vec::new();
    let mut has_waited = false;
    loop {
        let mut open = find_volumes(invocation).await?;
        open.retain(|volume, _| outcomes.iter().all(|outcome| outcome.volume != *volume));
        let mut is_waiting = false;
        for (
            volume,
            FoundVolume {
                config,
                membership,
                reports,
            },
        ) in open
        {
            let is_waited_for = has_unavailable_member(&membership, &reports);
            if is_waited_for && began.elapsed() < replace_after {
                is_waiting = true;
                continue;
            }
            let result = if is_healthy(&membership, &reports) {
                Ok("healthy".to_owned())
            } else {
                heal(&config, replace_after.max(LAST_WAIT), is_waited_for).await
            };
            outcomes.push(Outcome::of(volume, result));
        }
        if !is_waiting {
            return Outcome::print(invocation, &outcomes);
        }
        if !std::mem::replace(&mut has_waited, true) {
            eprintln!(
                "waiting up to {} s for unavailable nodes (--replace-after)",
                command.replace_after
            );
        }
        tokio::time::sleep(SILENCE_POLL).await;
    }
}

/// Heals one volume. With `has_waited`, members that are unavailable from the beginning get only a short wait.
async fn heal(config: &ClientConfig, replace_after: Duration, has_waited: bool) -> Result<String> {
    let Some(mut maintenance) = Maintenance::begin(config, Some(LAST_WAIT)).await? else {
        return Ok("left to its server".to_owned());
    };
    let mut progress = Progress::new();
    let began = Instant::now();
    while !maintenance.is_over() {
        if !has_waited || began.elapsed() > 2 * LAST_WAIT {
            maintenance.healer.set_replace_after(Some(replace_after));
        }
        tokio::time::sleep(POLL).await;
        show_events(&mut maintenance)?;
        let state = maintenance.healer.progress();
        if state.activity.is_empty() {
            return Ok("healed".to_owned());
        }
        let copied = state.copies.values().map(|copy| copy.copied_bytes).sum();
        progress.show(format!("{}; {} copied", state.activity, bytes(copied)))?;
    }
    Ok("left to a server that has started".to_owned())
}

/// Prints the steps of a maintenance.
///
/// # Errors
/// It has a problem.
pub(super) fn show_events(maintenance: &mut Maintenance) -> Result<()> {
    while let Some(event) = maintenance.healer.next_event() {
        match event {
            HealingEvent::Step(text) => eprintln!("{text}"),
            HealingEvent::Problem(text) => bail!(text),
        }
    }
    Ok(())
}

/// A volume with content.
pub(super) struct FoundVolume {
    /// Names the volume, and has its token.
    pub config: ClientConfig,
    pub membership: Membership,
    reports: Rc<[NodeReport]>,
}

/// Finds the volume of `--volume`, or else all that the user's tokens show.
///
/// # Errors
/// No node answers.
pub(super) async fn find_volumes(invocation: &Invocation<'_>) -> Result<BTreeMap<VolumeId, FoundVolume>> {
    let first = invocation.config()?;
    let mut surveys = vec![(probe_with_members(&first).await?, first)];
    if invocation.volume.is_none() {
        for config in invocation.further_configs()? {
            match probe_with_members(&config).await {
                Ok(reports) => surveys.push((reports, config)),
                Err(error) => eprintln!("quorumctl: skipping the volume of a further token: {error:#}"),
            }
        }
    }
    let mut found = BTreeMap::new();
    for (reports, mut config) in surveys {
        let reports: Rc<[NodeReport]> = reports.into();
        // A node's certificate shows all volumes with each token.
        let permitted = config
            .transport
            .token
            .as_ref()
            .and_then(|token| token.volume().ok());
        for (volume, membership) in memberships(&reports) {
            if permitted == Some(volume) || !found.contains_key(&volume) {
                config.volume = Some(volume);
                found.insert(
                    volume,
                    FoundVolume {
                        config: config.clone(),
                        membership,
                        reports: reports.clone(),
                    },
                );
            }
        }
    }
    Ok(found)
}

/// Asks the configured nodes, and the nodes of all members that they know of.
///
/// # Errors
/// No node answers.
pub(super) async fn probe_with_members(config: &ClientConfig) -> Result<Vec<NodeReport>> {
    let mut reports = probe(config).await?;
    if let Some(NodeReport {
        address,
        outcome: Err(error),
    }) = reports.iter().max_by_key(|report| report.outcome.is_ok())
    {
        bail!("no storage node answers: {address} {error}");
    }
    let mut more = memberships(&reports)
        .values()
        .fold(config.clone(), ClientConfig::with_members);
    more.nodes.drain(..config.nodes.len());
    reports.extend(probe(&more).await?);
    Ok(reports)
}

/// Returns the highest membership of each volume that has content.
fn memberships(reports: &[NodeReport]) -> BTreeMap<VolumeId, Membership> {
    let segments = reports
        .iter()
        .flat_map(NodeReport::segments)
        .filter(|status| status.base.is_some());
    let mut known =
        Vec::from_iter(segments.filter_map(|status| status.volume.zip(status.membership.clone())));
    known.sort_by_key(|(_, membership)| membership.rank());
    known.into_iter().collect()
}

pub(super) fn find(reports: &[NodeReport], segment: SegmentId) -> Option<&SegmentStatus> {
    reports.iter().find_map(|report| report.segment(segment))
}

/// Whether a segment votes and has pages.
pub(super) fn is_well(status: &SegmentStatus) -> bool {
    status.state == SegmentState::Active
        && !status.is_left_behind
        && (status.indexed_lsn.is_valid() || (status.is_closed && status.counters.page_store_bytes > 0))
}

/// Whether all members are well. A closed segment does not catch up by itself, so it must have the durable log.
fn is_healthy(membership: &Membership, reports: &[NodeReport]) -> bool {
    let statuses = membership
        .members
        .iter()
        .map(|member| find(reports, member.segment));
    let vdl = statuses
        .clone()
        .flatten()
        .map(|status| status.vdl)
        .max()
        .unwrap_or_default();
    let is_complete = |status: &SegmentStatus| is_well(status) && (!status.is_closed || status.scl >= vdl);
    !membership.is_joint() && statuses.into_iter().all(|status| status.is_some_and(is_complete))
}

fn has_unavailable_member(membership: &Membership, reports: &[NodeReport]) -> bool {
    membership
        .members
        .iter()
        .any(|member| match find(reports, member.segment) {
            Some(status) => status.state == SegmentState::ReadOnly,
            None => reports
                .iter()
                .filter_map(NodeReport::status)
                .all(|node| node.node != member.node),
        })
}
