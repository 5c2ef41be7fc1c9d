//! `quorumctl archive delete`.

use std::io::{IsTerminal, stdin};

use anyhow::{Context, Result, bail, ensure};
use archive::{ArchiveError, ListedArchive};
use clap::Args;
use client::{LocateError, locate_volume, probe};
use operations::archive::health::report;
use serde_json::json;

use super::Source;
use crate::invocation::Invocation;
use crate::output::{ask, bytes, print_json, print_text};

#[derive(Args, Debug)]
pub struct DeleteFlags {
    #[command(flatten)]
    pub source: Source,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Delete it even if the nodes do not confirm that the volume is gone
    #[arg(long)]
    force: bool,
}

pub async fn run(invocation: &Invocation<'_>, flags: &DeleteFlags) -> Result<bool> {
    let volume = invocation.volume.filter(|_| flags.source.is_named());
    let volume = volume.context(
        "name the archive to delete with --from and --volume; `quorumctl archive list` shows them",
    )?;
    let (archive, _) = flags.source.get().store(invocation.context()).await?;
    let listed = archive
        .describe(volume)
        .await?
        .ok_or(ArchiveError::NoVolume(volume))?;
    match is_in_use(invocation, &archive.url).await {
        Ok(true) => bail!("the nodes still archive volume {volume} here: delete the volume first"),
        Err(doubt) if !flags.force => {
            bail!("the archive may still be needed: {doubt:#}\nTo delete it anyway, add --force")
        }
        Ok(false) | Err(_) => {}
    }
    if !flags.yes {
        confirm(&listed)?;
    }
    archive
        .delete_volume(volume)
        .await
        .context("the archive may be partly deleted: repeat the command")?;
    let kept = archive.describe(volume).await?.map_or(0, |remains| remains.bytes);
    let deleted = listed.bytes.saturating_sub(kept);
    if invocation.json {
        print_json(&json!({ "volume": volume, "bytes": deleted, "kept_bytes": kept }))?;
    } else {
        print_text(&format!(
            "Deleted the archive of volume {volume} ({}).\n",
            bytes(deleted)
        ))?;
        if kept > 0 {
            print_text(&format!(
                "{} stay as long as the archives of its copies need them.\n",
                bytes(kept)
            ))?;
        }
    }
    Ok(true)
}

/// Fails unless the answer is certain. Another URL may lead to the same place.
async fn is_in_use(invocation: &Invocation<'_>, url: &str) -> Result<bool> {
    let config = invocation.config()?;
    if let Some(token) = &config.transport.token {
        ensure!(
            Some(token.volume()?) == config.volume,
            "the token is for another volume, so the nodes do not show this one"
        );
    }
    match locate_volume(&config).await {
        Ok(located) if report(&located).is_some_and(|report| report.url == url) => Ok(true),
        Ok(_) => bail!("the volume exists, though its nodes do not name this archive"),
        Err(LocateError::NoVolume | LocateError::OtherVolume { .. }) => {
            match probe(&config)
                .await?
                .iter()
                .find(|report| report.outcome.is_err())
            {
                Some(silent) => bail!("{} does not answer, and may have the volume", silent.address),
                None => Ok(false),
            }
        }
        Err(error) => Err(error.into()),
    }
}

fn confirm(listed: &ListedArchive) -> Result<()> {
    ensure!(
        stdin().is_terminal(),
        "deleting an archive cannot be undone; confirm it with --yes"
    );
    let last = listed.archived_at.map(|time| format!(", last written at {time}"));
    let question = format!(
        "Delete the archive of volume {} ({}{})? This cannot be undone.",
        listed.volume,
        bytes(listed.bytes),
        last.unwrap_or_default()
    );
    ensure!(ask(&question)?, "nothing was deleted");
    Ok(())
}
