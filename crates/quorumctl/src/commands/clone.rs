//! `quorumctl volume clone`.

pub(super) mod moment;

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use archive::Timestamp;
use clap::Args;
use client::{
    ClientConfig, CloneError, Cloned, NewClone, VolumeList, clone_volume, clone_volume_without_archive,
};
use quorum::fork::ForkError;
use serde_json::json;
use token::TokenFile;
use types::{Lsn, VolumeName};

use crate::invocation::Invocation;
use crate::output::{ALLOW_WORKERS, print_held_back, print_json, print_not_kept, print_text};
use crate::volume_tokens;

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
    let config = invocation.config()?;
    if let Some(name) = &flags.name {
        invocation.check_name_is_free(name, None).await?;
    }
    let (mut until, mut latest) = (flags.until, None);
    if let Some(time) = flags.time {
        eprintln!("the target is {time}");
        let positions = match moment::find(&config, time).await {
            Err(error) if error.is::<moment::LogGone>() => {
                return print_not_kept(invocation.json).and(Err(error));
            }
            positions => positions?,
        };
        (until, latest) = (Some(*positions.start()), Some(*positions.end()));
    }
    let chosen = invocation.new_volume(flags.new_volume).await?;
    let token = clone_token(&config, flags).await?;
    let new = NewClone {
        volume: token
            .as_ref()
            .map(TokenFile::volume)
            .transpose()?
            .unwrap_or(chosen),
        name: flags.name.clone(),
        until,
        token,
    };
    let error = match create(&config, flags, &new, latest).await {
        Ok(cloned) => return print(invocation, &new, &cloned).map(|()| true),
        Err(error) => error,
    };
    // Deleting the remains of an incomplete clone needs its token.
    if let (Some(issued), None) = (&new.token, &flags.clone_token)
        && !matches!(error, CloneError::Incomplete { .. })
    {
        drop(std::fs::remove_file(issued.path()));
    }
    if let CloneError::NoFork {
        reason: ForkError::TooOld { .. },
        ..
    } = error
    {
        print_not_kept(invocation.json)?;
        bail!(
            "{error}\nTo keep more from now on, start the nodes with a higher --backtrack-seconds. With an archive, `quorumctl volume restore` reaches further"
        );
    }
    Err(error.into())
}

/// Falls back to `latest` if the nodes no longer keep the requested position.
async fn create(
    config: &ClientConfig,
    flags: &CloneFlags,
    new: &NewClone,
    latest: Option<Lsn>,
) -> Result<Cloned, CloneError> {
    let attempt = async |new: &NewClone| match flags.no_archive {
        true => clone_volume_without_archive(config, new).await,
        false => clone_volume(config, new).await,
    };
    match attempt(new).await {
        Err(CloneError::NoFork {
            reason: ForkError::TooOld { oldest, .. },
            ..
        }) if Some(oldest) <= latest => {
            attempt(&NewClone {
                until: latest,
                ..new.clone()
            })
            .await
        }
        outcome => outcome,
    }
}

async fn clone_token(config: &ClientConfig, flags: &CloneFlags) -> Result<Option<TokenFile>> {
    let Some(path) = &flags.clone_token else {
        return config.transport.token.as_ref().map(volume_tokens::issue).transpose().context(
            "the clone needs a token of its own: create one with `quorumctl pki token --name NAME`, and pass it with --clone-token",
        );
    };
    let token = TokenFile::new(path.clone());
    let volume = token.volume()?;
    let mut config = config.clone();
    config.transport.token = Some(token.clone());
    if VolumeList::query(&config)
        .await?
        .0
        .iter()
        .any(|listed| listed.volume == volume)
    {
        bail!("--clone-token is for volume {volume}, which already exists");
    }
    Ok(Some(token))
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
