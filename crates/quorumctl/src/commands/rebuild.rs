//! `quorumctl volume rebuild`: six copies from the three that are left.

use std::io::{IsTerminal, stdin};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::{
    ClientConfig, LocatedVolume, Maintenance, RebuildFailure, RebuildPlan, SegmentStatus, TakeError,
    locate_volume, observe_volume, order_replacement, rank_successors,
};
use quorum::QuorumSet;
use quorum::writer::heal::Cause;
use quorum::writer::rebuild::{RebuildError, rebuilder};
use serde_json::json;
use types::{NodeName, SegmentId, SegmentMember, Way};

use super::heal::{POLL, Progress, is_well, show_events};
use super::shares::is_changing;
use crate::invocation::Invocation;
use crate::output::{ask, bytes, print_json, print_text};

/// How many attempts to make, and how long to pause so that a concurrent rebuild can finish.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_secs(2);
/// How long a member may be unavailable during the copy before it is replaced.
const REPLACE_AFTER: Duration = Duration::from_mins(5);
const UNFINISHED: &str = "the rebuild is not complete; the same command continues it";

#[derive(Args, Debug)]
pub struct RebuildFlags {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(invocation: &Invocation<'_>, flags: &RebuildFlags) -> Result<bool> {
    let mut config = invocation.config()?;
    let located = locate_volume(&config).await?;
    config.volume = Some(located.volume);
    let lost = Vec::from_iter(silent_page_members(&located).map(|member| member.segment));
    match RebuildPlan::of(&located) {
        Err(RebuildFailure::Rule(RebuildError::NotNeeded)) if is_unfinished(&located) => {}
        plan => {
            let plan = plan?;
            confirm(&located, &plan, flags)?;
            restore_quorum(&config, &plan.survivors)
                .await
                .context(UNFINISHED)?;
        }
    }
    eprintln!("the volume has a write quorum, and a server can start; copying to the new members");
    report(invocation, &fill(&config, &lost).await.context(UNFINISHED)?)?;
    Ok(true)
}

/// Whether a tool has left the volume with members that have no pages yet.
fn is_unfinished(located: &LocatedVolume) -> bool {
    let statuses = || located.members().map(|(_, status)| status);
    let owner = statuses()
        .max_by_key(|status| status.promised)
        .and_then(|status| status.owner.as_ref());
    owner.is_some_and(|owner| owner.is_maintainer() || *owner == rebuilder())
        && (!statuses().all(is_well)
            || (located.membership.has_shares() && lacking(located).next().is_some()))
}

fn silent_page_members(located: &LocatedVolume) -> impl Iterator<Item = &SegmentMember> {
    let members = located.membership.page_members.iter();
    members.filter(|member| located.status(member.segment).is_none())
}

fn names<'a>(nodes: impl Iterator<Item = &'a NodeName>) -> String {
    Vec::from_iter(nodes.map(|node| node.0.as_str())).join(", ")
}

fn confirm(located: &LocatedVolume, plan: &RebuildPlan<'_>, flags: &RebuildFlags) -> Result<()> {
    let members = located.membership.members.iter();
    let lost = members.filter(|member| plan.survivors.iter().all(|kept| kept.segment != member.segment));
    eprintln!(
        "volume      {}\nsurvivors   {}\ngiven up    {}\nnew copies  {}\n\
         A writer that still runs loses the volume. Nobody may rebuild it from the members that are given up.",
        located.volume,
        names(plan.survivors.iter().map(|member| &member.node)),
        names(
            lost.chain(silent_page_members(located))
                .map(|member| &member.node)
        ),
        names(plan.targets.iter().map(|target| &target.node)),
    );
    if !flags.yes {
        ensure!(
            stdin().is_terminal(),
            "a rebuild cannot be undone; confirm it with --yes"
        );
        ensure!(
            ask("Rebuild the volume? This cannot be undone.")?,
            "nothing was changed"
        );
    }
    Ok(())
}

/// Plans each attempt anew, because nodes may have come back since the confirmation.
async fn restore_quorum(config: &ClientConfig, confirmed: &[SegmentMember]) -> Result<()> {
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
            ) if attempt < ATTEMPTS => eprintln!("trying again: {error}"),
            outcome => return Ok(outcome?),
        }
        tokio::time::sleep(PAUSE * attempt).await;
        attempt += 1;
    }
}

/// Waits until all members have log and pages. Heals the volume meanwhile, until a server or another tool takes it.
async fn fill(config: &ClientConfig, lost: &[SegmentId]) -> Result<LocatedVolume> {
    let mut progress = Progress::new();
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
            show_events(maintenance)?;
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

fn all_copies(located: &LocatedVolume) -> &'static str {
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

fn report(invocation: &Invocation<'_>, located: &LocatedVolume) -> Result<()> {
    let (volume, members) = (located.volume, &located.membership.members);
    for zone in QuorumSet::of(&located.membership).indispensable_zones(members.iter()) {
        eprintln!(
            "quorumctl: the loss of zone {zone} would stop commits; move a member with quorumctl node replace"
        );
    }
    let nodes = Vec::from_iter(
        located
            .membership
            .all_members()
            .map(|member| member.address.as_str()),
    );
    if invocation.json {
        return print_json(&json!({ "volume": volume, "nodes": nodes }));
    }
    print_text(&format!(
        "Volume {volume} has {} again. Put their nodes into pg_quorum.nodes of its servers: {}\n",
        all_copies(located),
        nodes.join(",")
    ))
}
