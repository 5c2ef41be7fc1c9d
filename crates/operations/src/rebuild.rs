//! Rebuilds six copies from the three that are left.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::{
    ClientConfig, LocatedVolume, Maintenance, RebuildFailure, RebuildPlan, SegmentStatus, TakeError,
    locate_volume, observe_volume, order_replacement, rank_successors,
};
use quorum::writer::heal::Cause;
use quorum::writer::rebuild::{RebuildError, rebuilder};
use types::{NodeName, SegmentId, SegmentMember, Way};

use super::heal::{POLL, Progress, is_changing, is_well, show_events};
use crate::Context;
use crate::text::bytes;

/// How many attempts to make, and how long to pause so that a concurrent rebuild can finish.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_secs(2);
/// How long a member may be unavailable during the copy before it is replaced.
const REPLACE_AFTER: Duration = Duration::from_mins(5);
const UNFINISHED: &str = "the rebuild is not complete; the same command continues it";

/// Rebuilds the volume if `confirm` accepts the plan, or continues a rebuild. Returns the volume with all its copies.
pub async fn run(
    context: Context<'_>,
    confirm: impl FnOnce(&LocatedVolume, &RebuildPlan<'_>) -> Result<()>,
) -> Result<LocatedVolume> {
    let mut config = context.config()?;
    let located = locate_volume(&config).await?;
    config.volume = Some(located.volume);
    let lost = Vec::from_iter(silent_page_members(&located).map(|member| member.segment));
    match RebuildPlan::of(&located) {
        Err(RebuildFailure::Rule(RebuildError::NotNeeded)) if is_unfinished(&located) => {}
        plan => {
            let plan = plan?;
            confirm(&located, &plan)?;
            restore_quorum(context, &config, &plan.survivors)
                .await
                .context(UNFINISHED)?;
        }
    }
    context.progress("the volume has a write quorum, and a server can start; copying to the new members");
    fill(context, &config, &lost).await.context(UNFINISHED)
}

/// Whether a tool has left the volume with members that have no pages yet.
pub fn is_unfinished(located: &LocatedVolume) -> bool {
    let statuses = || located.members().map(|(_, status)| status);
    let owner = statuses()
        .max_by_key(|status| status.promised)
        .and_then(|status| status.owner.as_ref());
    owner.is_some_and(|owner| owner.is_maintainer() || *owner == rebuilder())
        && (!statuses().all(is_well)
            || (located.membership.has_shares() && lacking(located).next().is_some()))
}

pub fn silent_page_members(located: &LocatedVolume) -> impl Iterator<Item = &SegmentMember> {
    let members = located.membership.page_members.iter();
    members.filter(|member| located.status(member.segment).is_none())
}

/// Plans each attempt anew, because nodes may have come back since the confirmation.
async fn restore_quorum(
    context: Context<'_>,
    config: &ClientConfig,
    confirmed: &[SegmentMember],
) -> Result<()> {
    let mut attempt = 1;
    loop {
        let located = locate_volume(config).await?;
        let plan = match RebuildPlan::of(&located) {
            Err(RebuildFailure::Rule(RebuildError::NotNeeded)) => return Ok(()),
            plan => plan?,
        };
        ensure!(
            plan.survivors == confirmed,
            "the survivors are no longer those that were confirmed"
        );
        match plan.carry_out(&config.transport).await {
            Err(
                error @ (RebuildFailure::Node { .. } | RebuildFailure::Rule(RebuildError::NewerMembership)),
            ) if attempt < ATTEMPTS => context.progress(format!("trying again: {error}")),
            outcome => return Ok(outcome?),
        }
        tokio::time::sleep(PAUSE * attempt).await;
        attempt += 1;
    }
}

/// Waits until all members have log and pages. Heals the volume meanwhile, until a server or another tool takes it.
async fn fill(context: Context<'_>, config: &ClientConfig, lost: &[SegmentId]) -> Result<LocatedVolume> {
    let mut progress = Progress::new(context);
    let mut maintenance = loop {
        match Maintenance::begin(config, Some(REPLACE_AFTER)).await {
            // The log that replication slots need may take longer to copy than a takeover waits.
            Err(TakeError::NoQuorum { .. }) => progress.show(describe(&locate_volume(config).await?))?,
            begun => break begun?,
        }
    };
    loop {
        tokio::time::sleep(POLL).await;
        maintenance.take_if(|maintenance| maintenance.is_over());
        if let Some(maintenance) = &mut maintenance {
            show_events(context, maintenance)?;
        }
        let located = locate_volume(config).await?;
        if !is_changing(&located.membership) && lacking(&located).next().is_none() {
            return Ok(located);
        }
        replace_page_members(config, &located, lost).await?;
        progress.show(describe(&located))?;
    }
}

/// Orders the replacement of the lost page members, so that the volume's holder does not wait for them.
///
/// # Errors
/// One has no successor, and there is nothing else to wait for.
async fn replace_page_members(
    config: &ClientConfig,
    located: &LocatedVolume,
    lost: &[SegmentId],
) -> Result<()> {
    let due = silent_page_members(located).filter(|old| old.way == Way::Stays && lost.contains(&old.segment));
    let (mut taken, mut stranded) = (Vec::new(), Vec::new());
    for old in due {
        let successors = rank_successors(&located.membership, old, &Cause::Gone, &located.reports);
        let Some(target) = successors
            .into_iter()
            .find(|target| !taken.contains(&target.node))
        else {
            stranded.push(old);
            continue;
        };
        let volume = observe_volume(config).await?;
        order_replacement(&volume, old.segment, &target.address, &config.transport)
            .await
            .context("a storage node")?;
        taken.push(target.node);
    }
    match stranded.first() {
        Some(old) if stranded.len() == lacking(located).count() => bail!(
            "no spare node can take share {} from node {}; start one, and add it to the list of nodes",
            old.share,
            old.node
        ),
        _ => Ok(()),
    }
}

/// Returns the members that are not complete copies.
fn lacking(located: &LocatedVolume) -> impl Iterator<Item = (&NodeName, Option<&SegmentStatus>)> {
    let members = located.membership.all_members();
    members
        .map(|member| (&member.node, located.status(member.segment)))
        .filter(|(_, status)| !status.is_some_and(is_well))
}

pub fn all_copies(located: &LocatedVolume) -> &'static str {
    match located.membership.has_shares() {
        true => "all copies of its log and its shares",
        false => "six copies",
    }
}

fn describe(located: &LocatedVolume) -> String {
    let parts = lacking(located).map(|(node, status)| match status {
        Some(status) => format!(
            "; {node} has log up to {} and {} of pages",
            status.scl,
            bytes(status.copied_bytes)
        ),
        None => format!("; {node} does not answer"),
    });
    format!("waiting for {}{}", all_copies(located), String::from_iter(parts))
}
