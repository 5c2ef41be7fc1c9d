//! `quorumctl heal`: heals volumes that have no server.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use input::Seconds;
use operations::heal::{self, Outcome, Outcomes};

use crate::invocation::Invocation;
use crate::output::{print_json, print_text, report_problems, table};

#[derive(Args, Debug)]
#[command(after_help = "Example:\n  quorumctl heal --replace-after 1min\n\n\
                        Spare nodes must be in --nodes. The exit status is 1 if a volume still lacks copies, or was skipped.")]
pub struct HealCommand {
    /// Wait this long for a node that is silent or takes no writes before replacing its segments
    #[arg(long, default_value = "10min", value_name = "SECONDS")]
    replace_after: Seconds,
}

pub async fn run(invocation: &Invocation<'_>, command: &HealCommand) -> Result<bool> {
    let replace_after = command.replace_after.0;
    if replace_after > Duration::from_hours(12) {
        eprintln!(
            "quorumctl: warning: --replace-after is {} hours; a bare number counts seconds",
            replace_after.as_secs() / 3600
        );
    }
    print(invocation, &heal::run(invocation.context(), replace_after).await?)
}

/// Prints the outcomes, and returns whether all are good.
pub(super) fn print(invocation: &Invocation<'_>, Outcomes { each, skipped }: &Outcomes) -> Result<bool> {
    if invocation.json {
        print_json(each)?;
    } else {
        let row = |outcome: &Outcome| vec![outcome.volume.to_string(), outcome.result.clone()];
        print_text(&table(
            &["VOLUME", "RESULT"],
            &Vec::from_iter(each.iter().map(row)),
        ))?;
    }
    Ok(report_problems(skipped) && each.iter().all(|outcome| outcome.is_well))
}
