//! `quorumctl follower switchover` and `promote`: make the follower the primary, and one of its replicas the writer.

use anyhow::Result;
use clap::Args;
use input::Seconds;
use operations::follower::switchover::{self, Outcome, Replica, describe_loss};
use operations::text::address;
use serde_json::json;

use super::set::{self, BoundJson};
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

#[derive(Args, Debug)]
struct Successor {
    /// The running replica that becomes the writer: its name, address or compute, as in `replica list` [default: the best one]
    #[arg(long, value_name = "NAME")]
    to: Option<String>,
    /// Wait this long for the replica to become the writer, such as 90s or 2m
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    timeout: Seconds,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  quorumctl --nodes WEST --volume shop follower switchover --to replica-1\n\n\
                        If it is interrupted, the database may have no writer until it is repeated."
)]
pub struct SwitchoverCommand {
    #[command(flatten)]
    successor: Successor,
    /// Switch over although no replica is running, such as for a database that sleeps
    #[arg(long, conflicts_with = "to")]
    without_replica: bool,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  quorumctl --nodes WEST --volume shop follower promote --to replica-1 --accept-loss\n\n\
                        If the source answers within five seconds, it is fenced, and nothing is lost. Otherwise the follower takes the rest of its archive, and the source may go on writing until a supervisor or a rejoin fences it."
)]
pub struct Promote {
    #[command(flatten)]
    successor: Successor,
    /// Confirm that the commits that have not reached the follower may be lost
    #[arg(long)]
    accept_loss: bool,
    /// Do not take further log from the source's archive, such as when its store hangs
    #[arg(long)]
    skip_archive: bool,
}

impl Successor {
    fn get(&self) -> switchover::Successor {
        switchover::Successor {
            to: self.to.clone(),
            timeout: self.timeout.0,
        }
    }
}

pub async fn switch_over(invocation: &Invocation<'_>, command: &SwitchoverCommand) -> Result<bool> {
    let wanted = command.successor.get();
    let replica = if command.without_replica {
        Replica::Ignored
    } else {
        Replica::Required
    };
    let outcome = switchover::switch_over(invocation.context(), &wanted, replica);
    print(invocation, outcome.await?)
}

pub async fn promote(invocation: &Invocation<'_>, command: &Promote) -> Result<bool> {
    let wanted = command.successor.get();
    let outcome = switchover::promote(
        invocation.context(),
        &wanted,
        command.accept_loss,
        command.skip_archive,
    );
    print(invocation, outcome.await?)
}

fn print(invocation: &Invocation<'_>, outcome: Outcome) -> Result<bool> {
    if invocation.json {
        let writer = outcome.writer.iter().flatten().next().map(|server| {
            json!({ "name": server.name, "host": server.host, "port": server.port, "epoch": server.epoch })
        });
        print_json(&json!({
            "volume": outcome.volume,
            "primary_since": outcome.primary_since.to_string(),
            "was_primary": outcome.was_primary,
            "loss": outcome.loss,
            "writer": writer,
            "bound": outcome.bound.map(BoundJson::from),
        }))?;
    } else {
        print_text(&describe(&outcome))?;
        if outcome.bound.is_some() {
            let sentence = set::describe(&outcome.name, outcome.bound);
            print_text(&format!(
                "{sentence} So quorumctl follower run must run in that region.\n"
            ))?;
        }
    }
    outcome.writer.map(|_| true)
}

fn describe(outcome: &Outcome) -> String {
    let (name, since) = (&outcome.name, outcome.primary_since);
    let mut lines = vec![match outcome.was_primary {
        true => format!("{name} has been a primary since {since}, so no role was changed."),
        false => format!("{name} is the primary, from {since} on."),
    }];
    match &outcome.loss {
        None if outcome.was_primary => lines.push(
            "If another region has been promoted since, there are two primaries: see quorumctl follower status there, and rejoin one of them.".to_owned(),
        ),
        None => lines.push("Nothing was lost, and the former primary follows it.".to_owned()),
        Some(loss) => lines.extend(describe_loss(loss, "quorumctl follower rejoin --source NODES")),
    }
    match &outcome.writer {
        Ok(Some(server)) => lines.push(format!(
            "{} ({}) is the writer, under epoch {}.",
            server.name,
            address(server),
            server.epoch
        )),
        Ok(None) => lines.push(
            "No server was ordered to write. Start one; quorumctl compute create -D DIR makes its directory."
                .to_owned(),
        ),
        Err(_) => {}
    }
    lines.join("\n") + "\n"
}
