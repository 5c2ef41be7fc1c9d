//! `quorumctl volume rebuild`: six copies from the three that are left.

use std::io::{IsTerminal, stdin};

use anyhow::{Result, ensure};
use clap::Args;
use client::{LocatedVolume, RebuildPlan};
use operations::rebuild::{self, all_copies, silent_page_members};
use quorum::QuorumSet;
use serde_json::json;
use types::NodeName;

use crate::invocation::Invocation;
use crate::output::{ask, print_json, print_text};

#[derive(Args, Debug)]
pub struct RebuildFlags {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(invocation: &Invocation<'_>, flags: &RebuildFlags) -> Result<bool> {
    let rebuilt = rebuild::run(invocation.context(), |located, plan| {
        confirm(located, plan, flags)
    })
    .await?;
    report(invocation, &rebuilt).map(|()| true)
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
