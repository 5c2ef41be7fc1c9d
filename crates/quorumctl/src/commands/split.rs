//! `quorumctl volume split`: divides the pages of a volume among more nodes.

use anyhow::Result;
use clap::Args;
use client::{LocatedVolume, SplitPlan, locate_volume, locate_with_spares, split_volume};
use serde_json::{Value, json};
use types::ShareCount;

use super::shares::{ArchiveFlag, CONSEQUENCES, ShareRow};
use crate::invocation::Invocation;
use crate::output::{bytes, print_json, print_text, table};

#[derive(Args, Debug)]
pub struct SplitFlags {
    /// The new number of shares: 2, 4, 8 or 16. Each zone needs as many nodes
    #[arg(long, value_name = "N", required_unless_present = "cancel")]
    shares: Option<ShareCount>,
    /// Check the split, and print its nodes and bytes, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Take back the unfinished part of a split. Shares that are already split stay so
    #[arg(long, conflicts_with_all = ["shares", "dry_run", "without_archive"])]
    cancel: bool,
    #[command(flatten)]
    archive: ArchiveFlag,
}

pub async fn run(invocation: &Invocation<'_>, flags: &SplitFlags) -> Result<bool> {
    let mut config = invocation.config()?;
    let before = locate_with_spares(&config).await?;
    config.volume = Some(before.volume);
    let count = flags.shares.unwrap_or(before.membership.widest_share().count());
    if flags.cancel && !before.membership.is_splitting() {
        eprintln!("no split is in progress");
        return report(invocation, &before, &[]);
    }
    let plan = SplitPlan::of(&before, count)?;
    if count > ShareCount::ONE && !before.membership.has_shares() {
        flags.archive.check_volume(&before)?;
        eprintln!("{CONSEQUENCES}");
    }
    let steps = Vec::from_iter(plan.steps.iter().map(|step| {
        json!({ "share": step.share, "az": step.az, "node": step.node, "address": step.address, "bytes": step.bytes })
    }));
    match (flags.dry_run, invocation.json) {
        (true, true) => report(invocation, &before, &steps),
        (true, false) => print_text(&forecast(&before, count, &plan)).map(|()| true),
        (false, _) => {
            split_volume(&config, count, &|text| eprintln!("{text}")).await?;
            report(invocation, &locate_volume(&config).await?, &steps)
        }
    }
}

fn forecast(located: &LocatedVolume, count: ShareCount, plan: &SplitPlan) -> String {
    let shares = ShareRow::all_of(located);
    let total: u64 = located.shares().iter().map(|share| share.bytes).sum();
    let mut text = format!(
        "Volume {} has {} of pages:\n\n{}\nWith --shares {count}, each holder keeps about {}.\n",
        located.volume,
        bytes(total),
        ShareRow::table(&shares),
        bytes(total / u64::from(count.get())),
    );
    let rows = Vec::from_iter(plan.steps.iter().map(|step| {
        vec![
            step.share.to_string(),
            step.az.to_string(),
            step.node.to_string(),
            step.address.clone(),
            bytes(step.bytes),
        ]
    }));
    if rows.is_empty() {
        text.push_str("No further node is needed.\n");
    } else {
        let nodes = table(&["SHARE", "AZ", "NODE", "ADDRESS", "COPIES"], &rows);
        text.push_str(&format!(
            "These nodes become holders. Each copies twice its share, and then deletes the other half:\n\n{nodes}\n"
        ));
    }
    text + "Nothing was changed.\n"
}

fn report(invocation: &Invocation<'_>, located: &LocatedVolume, steps: &[Value]) -> Result<bool> {
    let shares = ShareRow::all_of(located);
    if invocation.json {
        print_json(&json!({
            "volume": located.volume,
            "share_count": located.membership.share_count,
            "shares": shares,
            "steps": steps,
        }))?;
    } else {
        print_text(&ShareRow::table(&shares))?;
    }
    Ok(true)
}
