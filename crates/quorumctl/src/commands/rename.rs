//! `quorumctl volume rename`.

use anyhow::Result;
use clap::Args;
use client::{NodeReport, last_renaming, locate_volume, rename_volume};
use serde_json::json;
use types::{VolumeId, VolumeName};

use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

#[derive(Args, Debug)]
pub struct Rename {
    /// The new name
    pub name: VolumeName,
}

impl Rename {
    /// Resolves `--volume`, which is the volume's former name if the command is repeated.
    pub async fn resolve_volume(&self, invocation: &Invocation<'_>, text: &str) -> Result<VolumeId> {
        match invocation.context().resolve_volume(text).await {
            Err(error) => self.renamed_from(invocation, text).await.ok_or(error),
            found => found,
        }
    }

    async fn renamed_from(&self, invocation: &Invocation<'_>, former_name: &str) -> Option<VolumeId> {
        let volume = invocation
            .context()
            .resolve_volume(&self.name.to_string())
            .await
            .ok()?;
        let chosen = Invocation {
            volume: Some(volume),
            ..invocation.clone()
        };
        let located = locate_volume(&chosen.config().ok()?).await.ok()?;
        let last = last_renaming(located.reports.iter().flat_map(NodeReport::segments))?;
        (last.former_name.as_ref()?.to_string() == former_name).then_some(volume)
    }
}

pub async fn run(invocation: &Invocation<'_>, Rename { name }: &Rename) -> Result<bool> {
    let config = invocation.config()?;
    let located = locate_volume(&config).await?;
    invocation
        .context()
        .check_name_is_free(name, Some(located.volume))
        .await?;
    let renamed = rename_volume(&located, name, &config.transport).await?;
    for node in &renamed.remaining {
        eprintln!(
            "quorumctl: {node} does not have the name yet; the volume's writer passes it on, as does repeating the command"
        );
    }
    if invocation.json {
        print_json(&json!({
            "volume": located.volume,
            "name": name,
            "former_name": renamed.former_name,
            "remaining": renamed.remaining,
        }))?;
    } else {
        print_text(&format!("Volume {} is named {name}.\n", located.volume))?;
    }
    Ok(true)
}
