//! `quorumctl follower remove`, and the same for a follower that has been deleted.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use client::{forget_follower, locate_volume};
use serde_json::json;
use types::{SourceVolume, VolumeId};

use super::{label, own_config, source_config};
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

/// How long a deletion waits for the source.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  quorumctl --nodes EAST --volume shop follower remove UUID\n\n\
                        It deletes no data. A former primary that returns afterwards is not fenced."
)]
pub struct Remove {
    /// The follower's UUID, as in `follower status`
    #[arg(value_name = "UUID")]
    follower: uuid::Uuid,
}

pub async fn run(invocation: &Invocation<'_>, command: &Remove) -> Result<bool> {
    let (own, follower) = (
        locate_volume(&invocation.config()?).await?,
        VolumeId(command.follower),
    );
    ensure!(
        !own.followers()
            .iter()
            .any(|listing| listing.report.volume == follower && listing.is_current()),
        "the relay of {follower} is running: delete that follower in its own region"
    );
    ensure!(
        own.loss_bound().is_none_or(|bound| bound.follower != follower),
        "commits wait for {follower}: lift the bound first, with quorumctl --volume {} follower set --max-loss off",
        label(&own)
    );
    let was_known = forget_follower(&own_config(invocation, &own)?, follower).await?;
    match (invocation.json, was_known) {
        (true, _) => {
            print_json(&json!({ "source": own.volume, "follower": follower, "was_known": was_known }))?
        }
        (false, true) => print_text(&format!("{} has forgotten {follower}.\n", label(&own)))?,
        (false, false) => print_text(&format!(
            "{} knows no follower {follower}, so nothing was changed. Check --volume, and the UUID in quorumctl follower status.\n",
            label(&own)
        ))?,
    }
    Ok(true)
}

/// Makes a source forget its deleted follower, or else says how to do that later.
pub async fn leave_source(invocation: &Invocation<'_>, source: &SourceVolume, follower: VolumeId) {
    let leaving = async {
        let config = source_config(invocation, source)?;
        let forgotten = tokio::time::timeout(SOURCE_TIMEOUT, forget_follower(&config, follower)).await;
        anyhow::Ok(forgotten.context("it does not answer")??)
    };
    if let Err(error) = leaving.await {
        eprintln!(
            "quorumctl: the source {0} may still miss this follower ({error:#}); run there: quorumctl --volume {0} follower remove {follower}",
            source.volume
        );
    }
}
