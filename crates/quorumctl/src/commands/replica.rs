//! `quorumctl replica`: read replicas.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use client::observe_volume;
use operations::failover::{follower_readiness, server_list};
use operations::text::address;
use pgdata::ReplicaSettings;
use quorum::succession::{MAX_NAME_BYTES, Readiness, ServerReport};
use serde::Serialize;

use super::compute::{DirectoryFlags, inheritance, new_directory};
use super::wal::restore_command;
use crate::invocation::Invocation;
use crate::output::{bytes, print_json, print_text, table};

#[derive(Subcommand, Debug)]
pub enum ReplicaCommand {
    /// Create a data directory for a read replica, in seconds regardless of the volume's size
    #[command(
        after_help = "Example:\n  quorumctl --nodes 10.0.0.1:7101,10.0.0.2:7101 replica create -D /var/lib/postgresql/15/replica --port 5433 --primary 'host=10.0.1.1 user=replicator'\n  pg_ctl -D /var/lib/postgresql/15/replica start\n\nThe replica reads the same volume as its writer, so no data is copied. The writer must allow replication connections\nfrom it in pg_hba.conf."
    )]
    Create(Create),
    /// Show the running replicas: state, read point, lag, holds, priority, and fitness to become the writer
    List,
}

#[derive(Args, Debug)]
pub struct Create {
    #[command(flatten)]
    directory: DirectoryFlags,
    /// How the replica connects to the volume's writer, as for primary_conninfo. The replica replaces host and port
    /// with those of the current writer. On a follower it is optional, and used only after a switchover
    #[arg(long, value_name = "CONNINFO")]
    primary: Option<String>,
    /// The replica's name, as the setting cluster_name [default: the name of its directory]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// The replica with the highest priority succeeds a writer that is lost; with 0, this one never does so by itself
    #[arg(long, default_value_t = 1)]
    priority: u16,
}

/// Accepts the names that PostgreSQL leaves as they are (`check_cluster_name`, guc.c 15.18).
fn parse_name(name: &str) -> Result<String, String> {
    let is_printable = name.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    match is_printable && (1..=MAX_NAME_BYTES).contains(&name.len()) {
        true => Ok(name.to_owned()),
        false => Err(format!(
            "expected 1 to {MAX_NAME_BYTES} printable ASCII characters"
        )),
    }
}

/// A row of `replica list`, with the columns of the view `quorum.replicas`.
#[derive(Serialize, Debug)]
struct ReplicaRow<'a> {
    name: &'a str,
    state: &'static str,
    read_point: u64,
    lag_bytes: u64,
    lag_ms: f64,
    holds: u32,
    priority: u32,
    host: Option<&'a str>,
    port: u16,
    compute: String,
    reason: Option<&'a str>,
    fit: Option<bool>,
    obstacles: &'a [String],
    warnings: &'a [String],
    version: Option<&'a str>,
}

#[derive(Serialize, Debug)]
struct Created {
    pgdata: PathBuf,
    volume: String,
    compute: String,
}

pub async fn run(invocation: &Invocation<'_>, command: &ReplicaCommand) -> Result<bool> {
    match command {
        ReplicaCommand::Create(create) => make(invocation, create).await,
        ReplicaCommand::List => list(invocation).await,
    }
}

async fn make(invocation: &Invocation<'_>, create: &Create) -> Result<bool> {
    let mut new = new_directory(invocation, &create.directory).await?;
    if create.primary.is_none() {
        let volume = observe_volume(&invocation.config()?).await?;
        ensure!(
            volume.membership.source().is_some(),
            "the volume is not a follower, so its replicas get the log from the writer: add --primary CONNINFO"
        );
        eprintln!(
            "quorumctl: warning: without --primary, the replica cannot connect to a writer after a switchover. It then keeps getting \
             the log from the storage nodes, later and without hot_standby_feedback. To change that, set primary_conninfo"
        );
    }
    new.replica = Some(ReplicaSettings {
        name: create.name.clone(),
        priority: create.priority,
        conninfo: create.primary.clone().unwrap_or_default(),
        restore_command: restore_command(invocation, new.volume.volume)?,
    });
    let identity = new.create(inheritance(invocation, &create.directory).await?.as_ref())?;
    let created = Created {
        volume: new.volume.volume.to_string(),
        compute: identity.compute.to_string(),
        pgdata: new.pgdata,
    };
    if invocation.json {
        print_json(&created)?;
        return Ok(true);
    }
    let dir = created.pgdata.display();
    let next = match create.primary {
        Some(_) => {
            "For failovers, set listen_addresses there, and primary_conninfo on the writer. Then run: quorumctl failover --check"
        }
        None => "For a switchover, set listen_addresses there.",
    };
    print_text(&format!(
        "{dir} is a read replica of volume {}.\nReview postgresql.conf, then start the server: pg_ctl -D {dir} start\n{next}\n",
        created.volume
    ))?;
    Ok(true)
}

async fn list(invocation: &Invocation<'_>) -> Result<bool> {
    let (list, source) = server_list(invocation.context()).await?;
    let servers = list.servers().await?;
    let replicas = servers.iter().filter(|server| server.is_replica());
    if invocation.json {
        print_json(&replicas.map(json_row).collect::<Vec<_>>())?;
        return Ok(true);
    }
    let header = [
        "NAME",
        "STATE",
        "READ POINT",
        "LAG",
        "LAG MS",
        "HOLDS",
        "PRIORITY",
        "ADDRESS",
        "COMPUTE",
        "FIT",
        "VERSION",
    ];
    let rows: Vec<Vec<String>> = replicas.map(text_row).collect();
    let writer = match servers.iter().find(|server| !server.is_replica()) {
        _ if source.is_some() => "The writer is in another region.".to_owned(),
        Some(writer) => format!("The writer is {} ({}).", writer.name, address(writer)),
        None => "No writer is running.".to_owned(),
    };
    let waiting = servers.iter().filter_map(|server| {
        Some(format!(
            "{} is waiting: {}\n",
            server.name,
            server.waiting_reason()?
        ))
    });
    let readiness = source.map_or_else(|| Readiness::of(&servers), follower_readiness);
    let notes: String = waiting.chain([describe(&readiness)]).collect();
    print_text(&format!("{}\n{writer}\n{notes}", table(&header, &rows)))?;
    Ok(true)
}

/// Returns the verdict and its reasons as lines.
pub fn describe(readiness: &Readiness) -> String {
    let mut lines = vec![match readiness.fit {
        Some(true) => format!("Fit to take over: {}.", readiness.successors.join(", ")),
        Some(false) => "There is no fit successor.".to_owned(),
        None => "It is unknown whether there is a fit successor.".to_owned(),
    }];
    lines.extend(readiness.reasons.iter().cloned());
    lines.extend(readiness.warnings.iter().map(|text| format!("warning: {text}")));
    lines.join("\n  ") + "\n"
}

fn json_row(replica: &ServerReport) -> ReplicaRow<'_> {
    ReplicaRow {
        name: &replica.name,
        state: replica.state_name(),
        read_point: replica.read_point.0,
        lag_bytes: replica.lag_bytes,
        lag_ms: replica.lag_ms(),
        holds: replica.holds,
        priority: replica.priority,
        host: replica.host.as_deref(),
        port: replica.port,
        compute: replica.compute.to_string(),
        reason: replica.waiting_reason(),
        fit: replica.is_fit(),
        obstacles: replica.obstacles(),
        warnings: replica.warnings(),
        version: replica.release(),
    }
}

fn text_row(replica: &ServerReport) -> Vec<String> {
    vec![
        replica.name.clone(),
        replica.state_name().to_owned(),
        replica.read_point.to_string(),
        bytes(replica.lag_bytes),
        format!("{:.1}", replica.lag_ms()),
        replica.holds.to_string(),
        replica.priority.to_string(),
        address(replica),
        replica.compute.to_string(),
        match replica.is_fit() {
            Some(true) => "yes",
            Some(false) => "no",
            None => "unknown",
        }
        .to_owned(),
        replica.release().unwrap_or("unknown").to_owned(),
    ]
}
