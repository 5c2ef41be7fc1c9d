//! `quorumctl archive init`: the order to begin again after an archive was lost.

use anyhow::{Result, ensure};
use serde_json::json;

use super::source::{Source, ask_nodes};
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

pub async fn run(invocation: &Invocation<'_>, source: &Source) -> Result<bool> {
    let (located, report) = ask_nodes(invocation).await?;
    let ((archive, _), volume) = (source.store(invocation).await?, located.volume);
    ensure!(
        !archive
            .open(volume)
            .await
            .is_ok_and(|found| found.may_be(&report.summary)),
        "{} has the volume's archive: nothing needs to be begun",
        archive.url
    );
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
