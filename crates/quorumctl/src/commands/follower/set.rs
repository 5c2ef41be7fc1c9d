//! `quorumctl follower set`: the bound on loss. It is saved on the source's nodes.

use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::{ClientConfig, LocatedVolume, locate_volume, set_loss_bound};
use input::Seconds;
use quorum::follow::{FollowerState, LossBound};
use serde::Serialize;
use serde_json::json;
use types::VolumeId;

use super::{label, own_config, source_config};
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};
use operations::follower::checks::check_support;

/// The longest bound to accept.
const MAX_LOSS: Duration = Duration::from_hours(24);

/// The value of `--max-loss`: a time, or none.
#[derive(Clone, Copy, Debug)]
struct MaxLoss(Option<Duration>);

impl FromStr for MaxLoss {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<MaxLoss, Self::Err> {
        match text.parse::<Seconds>() {
            Ok(time) if time.0 <= MAX_LOSS => Ok(MaxLoss(Some(time.0))),
            _ if text.trim().eq_ignore_ascii_case("off") => Ok(MaxLoss(None)),
            _ => Err("expected a time of at most 24h, such as 5s, or 0, or off"),
        }
    }
}

/// A bound in the output of `--json`.
#[derive(Serialize, Debug)]
pub struct BoundJson {
    follower: VolumeId,
    max_loss_seconds: f64,
}

impl From<LossBound> for BoundJson {
    fn from(bound: LossBound) -> BoundJson {
        BoundJson {
            follower: bound.follower,
            max_loss_seconds: bound.max_loss.as_secs_f64(),
        }
    }
}

#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  quorumctl --nodes WEST --volume shop follower set --max-loss 5s\n  \
                  quorumctl --nodes EAST --volume shop follower set --max-loss off\n\n\
                  The second form needs only the source's nodes."
)]
pub struct Set {
    /// Make the source's commits wait when this follower is further behind. With 0, each one waits for it
    #[arg(long, value_name = "DURATION|0|off")]
    max_loss: MaxLoss,
    /// Set the bound although the follower is not streaming, which may stop all commits
    #[arg(long)]
    force: bool,
}

pub async fn run(invocation: &Invocation<'_>, command: &Set) -> Result<bool> {
    let own = locate_volume(&invocation.config()?).await?;
    let bound = command.max_loss.0.map(|max_loss| LossBound {
        follower: own.volume,
        max_loss,
    });
    let (config, source) = match own.membership.source() {
        Some(source) => {
            let config = source_config(invocation, source)?;
            let source = locate_volume(&config).await.context("could not reach the source, which keeps the bound; with its nodes as --nodes, --max-loss off needs no link")?;
            check_source(&source, &own)?;
            if bound.is_some() {
                check_support(&source, &config).await?;
                check_relay(&source, &own, command.force)?;
            }
            (config, source)
        }
        None if bound.is_none() => (own_config(invocation, &own)?, own),
        None => bail!(
            "{} is a primary: to set a bound, give the nodes of its follower as --nodes",
            label(&own)
        ),
    };
    save(invocation, &config, &source, bound).await.map(|()| true)
}

async fn save(
    invocation: &Invocation<'_>,
    config: &ClientConfig,
    source: &LocatedVolume,
    bound: Option<LossBound>,
) -> Result<()> {
    set_loss_bound(config, bound)
        .await
        .context("could not save the bound")?;
    if invocation.json {
        return print_json(&json!({
            "source": source.volume,
            "bound": bound.map(BoundJson::from),
        }));
    }
    print_text(&format!("{}\n", describe(&label(source), bound)))
}

/// Returns a sentence about the bound of the primary `name`.
pub fn describe(name: &str, bound: Option<LossBound>) -> String {
    match bound {
        None => format!("Commits of {name} wait for no follower."),
        Some(LossBound {
            follower,
            max_loss: Duration::ZERO,
        }) => format!("Each commit of {name} waits for the follower {follower}."),
        Some(LossBound { follower, max_loss }) => {
            format!("Commits of {name} wait when the follower {follower} is {max_loss:?} behind.")
        }
    }
}

fn check_source(source: &LocatedVolume, follower: &LocatedVolume) -> Result<()> {
    if let Some(primary) = source.membership.source() {
        bail!(
            "the source is not the primary, but follows volume {}: only a primary can have a bound",
            primary.volume
        );
    }
    match source
        .loss_bound()
        .filter(|bound| bound.follower != follower.volume)
    {
        Some(other) => bail!(
            "the source's bound names the follower {}: lift it first, with the source's nodes as --nodes and --max-loss off",
            other.follower
        ),
        None => Ok(()),
    }
}

/// Checks that the follower's progress reaches the source's writer.
fn check_relay(source: &LocatedVolume, follower: &LocatedVolume, force: bool) -> Result<()> {
    let mut listings = source.followers().into_iter();
    let listing = listings.find(|listing| listing.report.volume == follower.volume);
    ensure!(
        listing
            .as_ref()
            .is_none_or(|listing| listing.may_write || !listing.is_current()),
        "the relay's token for the source does not allow writing, so its reports cannot release commits: give it a writer's token"
    );
    let state = listing.map_or("silent", |listing| listing.state_name());
    ensure!(
        force || state == FollowerState::Streaming.name(),
        "the follower is {state}, so commits would stop: see quorumctl follower status, or use --force"
    );
    Ok(())
}
