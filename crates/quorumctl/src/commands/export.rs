//! `quorumctl volume export`: writes a volume as an ordinary cluster.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use client::observe_volume;
use operations::export::{ExportProgress, ExportRequest, Exported, IncompleteRelation, export_volume};
use serde::Serialize;
use types::Lsn;

use super::compute::{auth_method, owner};
use super::wal::restore_command;
use crate::invocation::Invocation;
use crate::output::{bytes, print_json, print_text};

/// How often to report progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub struct Export {
    /// The new directory, which must be empty or not exist yet
    #[arg(short = 'D', long = "pgdata", value_name = "DIR")]
    pgdata: PathBuf,
    /// Export the volume as of this LSN, which must be the end of a record that the nodes still keep [default: all
    /// that may have been acknowledged]
    #[arg(long)]
    lsn: Option<Lsn>,
    /// Create a standby for stock PostgreSQL, which has its own copy of the data, follows the volume, and accepts
    /// read-only queries
    #[arg(long)]
    standby: bool,
    /// A directory for tablespaces, with a subdirectory for each; it must be empty or not exist yet [default: inside
    /// the new directory, which is not possible for a standby]
    #[arg(long, value_name = "DIR")]
    tablespaces: Option<PathBuf>,
    /// Authentication method in pg_hba.conf, for both Unix sockets and TCP [default: peer for Unix sockets,
    /// scram-sha-256 for TCP from this machine]
    #[arg(long, value_name = "METHOD", value_parser = ["trust", "peer", "scram-sha-256", "md5", "reject"])]
    auth: Option<String>,
    /// Owner of the new directory, if root runs this command [default: the owner of the closest existing directory on
    /// its path]
    #[arg(long, value_name = "UID:GID")]
    owner: Option<String>,
}

#[derive(Serialize, Debug)]
struct ExportedRow {
    pgdata: PathBuf,
    volume: String,
    system_identifier: u64,
    lsn: u64,
    is_standby: bool,
    databases: usize,
    forks: usize,
    prepared_transactions: usize,
    bytes: u64,
    seconds: f64,
    incomplete: Vec<IncompleteRow>,
}

/// A relation with pages that no node can build.
#[derive(Serialize, Debug)]
struct IncompleteRow {
    /// `null` if the relation is shared by all databases, or if its database is not known.
    database: Option<String>,
    /// The name with its schema, or, if it is not known, the numbers of tablespace, database and file.
    relation: String,
    is_index: bool,
    blocks: Vec<u32>,
    reason: String,
}

pub async fn run(invocation: &Invocation<'_>, export: &Export) -> Result<bool> {
    let mut config = invocation.config()?;
    let pgdata = std::path::absolute(&export.pgdata).context("-D")?;
    let tablespaces = export.tablespaces.as_ref().map(std::path::absolute).transpose();
    let mut standby = None;
    if export.standby {
        let volume = observe_volume(&config).await?.volume;
        config.volume = Some(volume);
        standby = Some(restore_command(invocation, volume)?);
    }
    let request = ExportRequest {
        owner: owner(export.owner.as_deref(), &pgdata)?,
        pgdata,
        lsn: export.lsn,
        tablespaces: tablespaces.context("--tablespaces")?,
        auth: auth_method(export.auth.as_deref()),
        standby,
    };
    let started = Instant::now();
    let last_line = Cell::new(started);
    let progress = |progress: ExportProgress| {
        if last_line.get().elapsed() >= PROGRESS_INTERVAL {
            last_line.set(Instant::now());
            eprintln!("quorumctl: {}", progress_line(progress, started.elapsed()));
        }
    };
    let exported = export_volume(&config, &request, &progress).await?;
    match operations::settings::load(&config).await {
        Ok(Some(configuration)) => super::settings::add_to_export(&request.pgdata, &configuration)?,
        Ok(None) => {}
        Err(error) => eprintln!("quorumctl: the export lacks the volume's settings: {error:#}"),
    }
    let row = ExportedRow::new(&request, &exported, started.elapsed());
    if invocation.json {
        print_json(&row)?;
    } else {
        print_text(&row.text())?;
    }
    for relation in &row.incomplete {
        eprintln!("quorumctl: {}", relation.text());
    }
    Ok(row.incomplete.is_empty())
}

fn progress_line(progress: ExportProgress, elapsed: Duration) -> String {
    let ExportProgress {
        bytes: done,
        total_bytes,
    } = progress;
    let rate = done as f64 / elapsed.as_secs_f64().max(0.001);
    let rest = (total_bytes - done) as f64 / rate.max(1.0);
    format!(
        "{} of {} at {:.0} MB/s, {rest:.0} s to go",
        bytes(done),
        bytes(total_bytes),
        rate / 1e6
    )
}

impl ExportedRow {
    fn new(request: &ExportRequest, exported: &Exported, elapsed: Duration) -> ExportedRow {
        ExportedRow {
            pgdata: request.pgdata.clone(),
            volume: exported.volume.to_string(),
            system_identifier: exported.system_identifier,
            lsn: exported.lsn.0,
            is_standby: request.standby.is_some(),
            databases: exported.databases,
            forks: exported.forks,
            prepared_transactions: exported.prepared_transactions,
            bytes: exported.bytes,
            seconds: elapsed.as_secs_f64(),
            incomplete: exported.incomplete.iter().map(IncompleteRow::new).collect(),
        }
    }

    fn text(&self) -> String {
        let dir = self.pgdata.display();
        let role = if self.is_standby {
            "It is a standby: it follows the volume until it is promoted.".to_owned()
        } else {
            format!(
                "It is a fork: it has the system identifier of the volume ({}), but its changes never reach the volume.",
                self.system_identifier
            )
        };
        format!(
            "{dir} is an ordinary cluster with the content of volume {} as of {}: {} databases, {} in {:.1} s.\n\
             {role}\n\
             Review postgresql.conf, then start the server: pg_ctl -D {dir} start\n",
            self.volume,
            Lsn(self.lsn),
            self.databases,
            bytes(self.bytes),
            self.seconds,
        )
    }
}

impl IncompleteRow {
    fn new(relation: &IncompleteRelation) -> IncompleteRow {
        let name = relation.name.as_ref();
        IncompleteRow {
            database: name.and_then(|name| name.database.clone()),
            relation: name.map_or_else(|| relation.fork.to_string(), |name| name.relation.clone()),
            is_index: name.is_some_and(|name| name.is_index),
            blocks: relation.blocks.clone(),
            reason: relation.reason.clone(),
        }
    }

    fn text(&self) -> String {
        let database = self.database.as_ref();
        let database = database.map_or_else(String::new, |name| format!(" in database {name}"));
        let (kind, advice) = match self.is_index {
            true => ("index", "REINDEX it before use"),
            false => ("relation", "their content is not in the copy"),
        };
        format!(
            "{kind} {}{database} has {} empty pages, because no storage node can build them; {advice}: {}",
            self.relation,
            self.blocks.len(),
            self.reason
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relation_that_is_not_whole_is_named() {
        let row = IncompleteRow {
            database: Some("shop".to_owned()),
            relation: "public.orders_pkey".to_owned(),
            is_index: true,
            blocks: vec![3, 4],
            reason: "block 3: checksum".to_owned(),
        };
        assert_eq!(
            row.text(),
            "index public.orders_pkey in database shop has 2 empty pages, because no storage node can build them; \
             REINDEX it before use: block 3: checksum"
        );
    }

    #[test]
    fn progress_has_rate_and_what_is_left() {
        let progress = ExportProgress {
            bytes: 100 << 20,
            total_bytes: 300 << 20,
        };
        let line = progress_line(progress, Duration::from_secs(2));
        assert_eq!(
            line,
            format!(
                "{} of {} at 52 MB/s, 4 s to go",
                bytes(100 << 20),
                bytes(300 << 20)
            )
        );
    }
}
