//! `quorumctl archive init`: the order to begin again after an archive was lost.

use anyhow::{Result, bail, ensure};
use archive::ArchiveError;
use operations::archive::source::ask_nodes;
use serde_json::json;

use super::Source;
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

pub async fn run(invocation: &Invocation<'_>, source: &Source) -> Result<bool> {
    let (located, report) = ask_nodes(invocation.context()).await?;
    let ((archive, _), volume) = (source.get().store(invocation.context()).await?, located.volume);
    match archive.open(volume).await {
        Err(ArchiveError::NoVolume(_)) => {}
        Err(error @ (ArchiveError::Missing(_) | ArchiveError::Damaged { .. })) => {
            bail!("{error}: move the folder {volume} away first")
        }
        found => ensure!(
            !found?.may_be(&report.summary),
            "{} has the volume's archive: nothing needs to be begun",
            archive.url
        ),
    }
    archive.order_init(volume).await?;
    if invocation.json {
        print_json(&json!({ "volume": volume, "url": archive.url }))?;
    } else {
        print_text(&format!(
            "The nodes archive volume {volume} in {} from its next commit on.\n",
            archive.url
        ))?;
    }
    Ok(true)
}
