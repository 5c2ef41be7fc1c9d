//! `quorumctl volume clone`.

use std::path::PathBuf;

use anyhow::{Result, bail};
use archive::Timestamp;
use clap::Args;
use client::{CloneError, Cloned, NewClone};
use operations::{FailureKind, clone};
use serde_json::json;
use token::TokenFile;
use types::{Lsn, VolumeName};

use crate::invocation::Invocation;
use crate::output::{ALLOW_WORKERS, print_held_back, print_json, print_not_kept, print_text};

#[derive(Args, Debug)]
pub struct CloneFlags {
    /// A name for the clone, which --volume accepts in place of the UUID
    #[arg(long)]
    pub name: Option<VolumeName>,
    /// Leave out the WAL records that end after this position, such as 0/16B3748 [default: the end of the volume]
    #[arg(long, value_name = "LSN")]
    until: Option<Lsn>,
    /// Stop before the first transaction that ended after this time, such as '2026-03-01 14:30:00+01'
    #[arg(long, conflicts_with = "until")]
    time: Option<Timestamp>,
    /// Never archive the clone, so that it takes no space there and cannot be restored
    #[arg(long)]
    no_archive: bool,
    /// A token for a new volume, which becomes the clone [default: issue one, if the authority's token.key is beside the
    /// file of --token]
    #[arg(long, value_name = "FILE")]
    clone_token: Option<PathBuf>,
    /// The clone's UUID, on nodes without tokens [default: a random one]
    #[arg(long, value_name = "UUID", conflicts_with = "clone_token")]
    new_volume: Option<uuid::Uuid>,
}

pub async fn run(invocation: &Invocation<'_>, flags: &CloneFlags) -> Result<bool> {
    let request = clone::Request {
        name: flags.name.clone(),
        until: flags.until,
        time: flags.time,
        no_archive: flags.no_archive,
        clone_token: flags.clone_token.clone(),
        new_volume: flags.new_volume,
    };
    let error = match clone::run(invocation.context(), &request).await {
        Ok((new, cloned)) => return print(invocation, &new, &cloned).map(|()| true),
        Err(error) => error,
    };
    if FailureKind::of(&error) == FailureKind::NotKept {
        print_not_kept(invocation.json)?;
        if error.is::<CloneError>() {
            bail!(
                "{error}\nTo keep more from now on, start the nodes with a higher --backtrack-seconds. With an archive, `quorumctl volume restore` reaches further"
            );
        }
    }
    Err(error)
}

fn print(invocation: &Invocation<'_>, new: &NewClone, cloned: &Cloned) -> Result<()> {
    let missing: Vec<String> = cloned
        .missing
        .iter()
        .map(|member| member.node.to_string())
        .collect();
    let token = new.token.as_ref().map(TokenFile::path);
    if !missing.is_empty() {
        eprintln!(
            "quorumctl: the clone has no segment on {} yet; its server or `quorumctl heal` repairs that",
            missing.join(", ")
        );
    }
    if invocation.json {
        return print_json(&json!({
            "volume": new.volume,
            "name": new.name,
            "original": cloned.original,
            "lsn": cloned.lsn.0,
            "system_identifier": cloned.system_identifier,
            "token": token,
            "missing_nodes": missing,
        }));
    }
    if let Some(token) = token {
        eprintln!("the clone's token is {}", token.display());
    }
    print_held_back(ALLOW_WORKERS);
    print_text(&format!("{}\n", new.volume))
}
