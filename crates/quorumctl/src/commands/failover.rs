//! `quorumctl failover`: makes another server the volume's writer.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::{ArgGroup, Args};
use input::Seconds;
use operations::failover;
use operations::text::address;
use pgdata::{ComputeIdentity, DirectoryContents, request_force};
use serde::Serialize;

use super::replica::describe;
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

#[derive(Args, Debug)]
#[command(
    group(ArgGroup::new("server").required(true).multiple(true).args(["to", "pgdata", "check"])),
    after_help = "Examples:\n  quorumctl --nodes 10.0.0.1:7101,… failover --check\n  quorumctl --nodes 10.0.0.1:7101,… failover --to replica-1\n  quorumctl failover -D /var/lib/postgresql/15/main --force\n\nWith --to, the writer ends its sessions and hands the volume over to a running replica. With -D and --force, the next\nstart of that directory takes the volume from any owner, even if the directory was fenced."
)]
pub struct FailoverCommand {
    /// The running replica that becomes the writer: its name, address or compute, as in `replica list`
    #[arg(long, value_name = "NAME", conflicts_with_all = ["force", "pgdata"])]
    to: Option<String>,
    /// Change nothing, and report whether the volume has a fit successor, or whether the replica of --to is one. Exits with 1 if not
    #[arg(long, conflicts_with_all = ["force", "pgdata"])]
    check: bool,
    /// Order the failover even if the replica is not fit to become the writer
    #[arg(long, conflicts_with_all = ["check", "pgdata"])]
    allow_unfit: bool,
    /// Wait this long for the replica to become the writer, such as 90s or 2m
    #[arg(
        long,
        visible_alias = "wait",
        value_name = "DURATION",
        default_value = "60s",
        conflicts_with = "pgdata"
    )]
    timeout: Seconds,
    /// The data directory whose next start takes the volume; requires --force
    #[arg(short = 'D', long = "pgdata", value_name = "DIR")]
    pgdata: Option<PathBuf>,
    /// Confirm that the volume may be taken even from a live server, which is then fenced
    #[arg(long)]
    force: bool,
}

#[derive(Serialize, Debug)]
struct Writer {
    name: String,
    compute: String,
    host: Option<String>,
    port: u16,
    epoch: u64,
}

#[derive(Serialize, Debug)]
struct Ordered {
    pgdata: PathBuf,
    compute: String,
    volume: Option<String>,
}

pub async fn run(invocation: &Invocation<'_>, command: &FailoverCommand) -> Result<bool> {
    match (&command.to, &command.pgdata) {
        (name, _) if command.check => return check(invocation, name.as_deref()).await,
        (Some(name), _) => hand_over(invocation, name, command).await?,
        (None, Some(pgdata)) if command.force => force_next_start(invocation, pgdata)?,
        (None, _) => bail!(
            "a failover with -D takes the volume from its owner, even from a live server. If you want this, add --force. To make a running replica the writer, use --to NAME. Any other compute takes the volume at its start, once the owner's lease has expired"
        ),
    }
    Ok(true)
}

async fn check(invocation: &Invocation<'_>, name: Option<&str>) -> Result<bool> {
    let readiness = failover::check(invocation.context(), name).await?;
    match invocation.json {
        true => print_json(&readiness)?,
        false => print_text(&describe(&readiness))?,
    }
    Ok(readiness.fit == Some(true))
}

async fn hand_over(invocation: &Invocation<'_>, name: &str, command: &FailoverCommand) -> Result<()> {
    let server =
        failover::hand_over(invocation.context(), name, command.allow_unfit, command.timeout.0).await?;
    if !invocation.json {
        let (address, epoch) = (address(&server), server.epoch);
        return print_text(&format!(
            "{} ({address}) is the writer, under epoch {epoch}.\n",
            server.name
        ));
    }
    print_json(&Writer {
        name: server.name,
        compute: server.compute.to_string(),
        host: server.host,
        port: server.port,
        epoch: server.epoch,
    })
}

fn force_next_start(invocation: &Invocation<'_>, pgdata: &Path) -> Result<()> {
    let pgdata = std::path::absolute(pgdata)?;
    // A cluster whose import has not finished also has an identity.
    let is_compute = DirectoryContents::of(&pgdata)? == DirectoryContents::Cache;
    let identity = ComputeIdentity::load(&pgdata)?;
    let Some(identity) = identity.filter(|_| is_compute) else {
        bail!(
            "{} is not a compute of a volume. Make one with: quorumctl compute create -D DIR --force",
            pgdata.display()
        );
    };
    request_force(&pgdata)?;
    if invocation.json {
        return print_json(&Ordered {
            compute: identity.compute.to_string(),
            volume: identity.volume.map(|volume| volume.to_string()),
            pgdata,
        });
    }
    let dir = pgdata.display();
    print_text(&format!(
        "The next start of {dir} takes the volume: pg_ctl -D {dir} start (or restart, if it is running)\n"
    ))
}
