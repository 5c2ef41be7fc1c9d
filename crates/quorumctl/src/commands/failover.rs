//! `quorumctl failover`: makes another server the volume's writer.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use clap::{ArgGroup, Args};
use client::ServerList;
use input::Seconds;
use pgdata::{ComputeIdentity, DirectoryContents, request_force};
use quorum::succession::{Readiness, ServerReport};
use serde::Serialize;

use super::replica::{address, describe, follower_readiness, follower_reason, server_list};
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

/// How often to check whether the replica has become the writer.
const POLL: Duration = Duration::from_millis(50);
/// How long a server that has just started may take to be listed, and a writer that has just died may stay listed.
const LISTING_PATIENCE: Duration = Duration::from_secs(2);
/// How long a replica may run without a claim before its order counts as not carried out.
const CLAIM_PATIENCE: Duration = Duration::from_secs(5);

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
    let (list, source) = server_list(invocation).await?;
    let began = Instant::now();
    let readiness = loop {
        if let Some(source) = source {
            break follower_readiness(source);
        }
        let servers = list.servers().await?;
        let readiness = match name.map(|name| find(&servers, name)) {
            None => Ok(Readiness::of(&servers)),
            Some(Ok(server)) if !server.is_replica() => Err(anyhow!("{} is already the writer", server.name)),
            Some(found) => found.map(Readiness::of_order),
        };
        match readiness {
            Ok(readiness) if readiness.fit == Some(true) => break readiness,
            _ if began.elapsed() < LISTING_PATIENCE => tokio::time::sleep(POLL).await,
            last => break last?,
        }
    };
    match invocation.json {
        true => print_json(&readiness)?,
        false => print_text(&describe(&readiness))?,
    }
    Ok(readiness.fit == Some(true))
}

async fn hand_over(invocation: &Invocation<'_>, name: &str, command: &FailoverCommand) -> Result<()> {
    let (list, source) = server_list(invocation).await?;
    if let Some(source) = source {
        bail!(follower_reason(source));
    }
    let began = Instant::now();
    let mut server = loop {
        match find(&list.servers().await?, name) {
            // A replica that has just started, or been corrected, has yet to check itself.
            Ok(server) if server.is_fit() == Some(true) => break server.clone(),
            _ if began.elapsed() < LISTING_PATIENCE => tokio::time::sleep(POLL).await,
            found => break found?.clone(),
        }
    };
    if server.is_replica() {
        if server.is_fit() == Some(false) && !command.allow_unfit {
            bail!(
                "{name} is not fit to become the writer:\n  {}\nNothing was changed. To order the failover anyway, add --allow-unfit",
                server.obstacles().join("\n  ")
            );
        }
        for warning in server.warnings() {
            eprintln!("quorumctl: warning: {warning}");
        }
        let timeout = command.timeout.0;
        list.order_handover(server.compute).await?;
        let Ok(outcome) = tokio::time::timeout(timeout, wait_until_writer(&list, &server)).await else {
            bail!(
                "{name} has not become the writer within {} s, but may still do so: see its log",
                timeout.as_secs_f64()
            );
        };
        server = outcome?;
    }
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

pub(super) fn find<'a>(servers: &'a [ServerReport], name: &str) -> Result<&'a ServerReport> {
    let is_meant = |server: &&ServerReport| {
        server.name == name || address(server) == name || server.compute.to_string() == name
    };
    let meant: Vec<&ServerReport> = servers.iter().filter(is_meant).collect();
    let describe = |server: &ServerReport| format!("{} ({})", server.name, address(server));
    let all = servers.iter().map(describe).collect::<Vec<_>>().join(", ");
    match meant[..] {
        [server] => Ok(server),
        [] if servers.is_empty() => bail!("no server of the volume is running"),
        [] => bail!("no running server is named \"{name}\": expected one of {all}"),
        _ => bail!("several servers are named \"{name}\": give the address of one of {all}"),
    }
}

async fn wait_until_writer(list: &ServerList, replica: &ServerReport) -> Result<ServerReport> {
    let mut last_progress = Instant::now();
    loop {
        tokio::time::sleep(POLL).await;
        // The order is on its way, so a lack of nodes only means that there is no news.
        let mut servers = list.servers().await.unwrap_or_default().into_iter();
        match servers.find(|server| server.compute == replica.compute) {
            Some(server) if !server.is_replica() => return Ok(server),
            Some(server) if server.claim.is_none() => {}
            // It has claimed the volume, or is silent while it restarts.
            _ => last_progress = Instant::now(),
        }
        if last_progress.elapsed() >= CLAIM_PATIENCE {
            bail!(
                "{} is still a replica: see its log. It needs four storage nodes, and a token that allows writing",
                replica.name
            );
        }
    }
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

#[cfg(test)]
mod tests {
    use quorum::succession::ServerState;
    use types::ComputeId;

    use super::*;

    /// Debian names every cluster `15/main`.
    #[test]
    fn servers_of_the_same_name_are_told_apart_by_address_or_compute() {
        let servers = ["db1", "db2"].map(|host| ServerReport {
            name: "15/main".to_owned(),
            host: Some(host.to_owned()),
            port: 5432,
            ..ServerReport::new(ComputeId::random(), ServerState::Streaming)
        });
        let said = find(&servers, "15/main").unwrap_err().to_string();
        assert!(said.contains("several") && said.contains("db2:5432"), "{said}");
        assert_eq!(find(&servers, "db2:5432").unwrap(), &servers[1]);
        assert_eq!(
            find(&servers, &servers[0].compute.to_string()).unwrap(),
            &servers[0]
        );
    }
}
