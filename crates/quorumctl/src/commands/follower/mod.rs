//! `quorumctl follower`: a volume in a second region. `--nodes` names the region whose volume the command is about.

mod checks;
mod create;
pub mod guards;
mod rejoin;
mod remove;
mod run;
mod seed;
mod set;
mod status;
mod switchover;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Subcommand;
use client::{
    ClientConfig, DeleteError, Deleted, HeldVolume, LocatedVolume, NodeWatch, VolumeList, delete_volume,
    locate_volume,
};
use quorum::follow::Taker;
use types::{Owner, SourceVolume, VolumeId};

pub use remove::leave_source;

use crate::invocation::Invocation;

/// How long a deletion tries to take a follower from its relay.
const TAKE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Subcommand, Debug)]
pub enum FollowerCommand {
    /// Create a volume on these nodes that follows one in another region
    Create(create::Create),
    /// Append the log of their sources to the followers on these nodes, until stopped
    Run(run::Run),
    /// Show each volume's role, and how far followers are behind
    #[command(after_help = "The exit status is 1 if a follower is not streaming.")]
    Status,
    /// Make this follower the primary without loss. Its source then follows it
    Switchover(switchover::SwitchoverCommand),
    /// Make this follower the primary although its source may be lost
    Promote(switchover::Promote),
    /// Make this volume follow a new primary, and keep what that one lacks in a clone
    Rejoin(rejoin::Rejoin),
    /// Bound what the promotion of this follower can lose, or lift that bound
    Set(set::Set),
    /// Make this volume forget a follower or a former primary that is gone for good
    Remove(remove::Remove),
}

/// `volume` is the text of `--volume`, which a rejoin resolves by itself.
pub async fn run(
    invocation: &Invocation<'_>,
    command: &FollowerCommand,
    volume: Option<&str>,
) -> Result<bool> {
    match command {
        FollowerCommand::Create(command) => create::run(invocation, command).await,
        FollowerCommand::Rejoin(command) => rejoin::run(invocation, command, volume).await,
        FollowerCommand::Remove(command) => remove::run(invocation, command).await,
        FollowerCommand::Run(command) => run::run(invocation, command).await,
        FollowerCommand::Set(command) => set::run(invocation, command).await,
        FollowerCommand::Status => status::run(invocation).await,
        FollowerCommand::Switchover(command) => switchover::switch_over(invocation, command).await,
        FollowerCommand::Promote(command) => switchover::promote(invocation, command).await,
    }
}

/// Returns how to reach a source. Its credentials are found as if its nodes and UUID had been given on the command line.
fn source_config(invocation: &Invocation<'_>, source: &SourceVolume) -> Result<ClientConfig> {
    let nodes = source.nodes.join(",");
    let there = Invocation {
        nodes: Some(&nodes),
        volume: Some(source.volume),
        ..invocation.clone()
    };
    there
        .config()
        .with_context(|| format!("the source {}", source.volume))
}

/// Returns how to reach a volume of these nodes.
fn own_config(invocation: &Invocation<'_>, located: &LocatedVolume) -> Result<ClientConfig> {
    let own = Invocation {
        volume: Some(located.volume),
        ..invocation.clone()
    };
    own.config()
}

/// Returns the owner of this process's epochs.
fn owner(command: &str) -> Owner {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let (host, process) = (host.trim(), std::process::id());
    HeldVolume::owner(format!(
        "quorumctl follower {command} on {host}, process {process}"
    ))
}

/// Deletes a volume. A follower is taken first, or its relay would replace the segments that go first.
pub async fn delete_unhealed(config: &ClientConfig, volume: VolumeId) -> Result<Deleted, DeleteError> {
    let located = locate_volume(config).await;
    let is_relayed = located.is_ok_and(|it| it.membership.source().is_some() && it.has_write_quorum());
    if !is_relayed {
        return delete_volume(config, volume).await;
    }
    let owner = owner("delete");
    let taking = HeldVolume::take(config, &owner, Taker::Tool, true);
    let held = tokio::time::timeout(TAKE_TIMEOUT, taking).await;
    let mut deleted = delete_volume(config, volume).await?;
    // Without its members the relay heals no further, so a second pass finds all that it has made.
    if !matches!(held, Ok(Ok(_)))
        && let Ok(again) = delete_volume(config, volume).await
    {
        deleted.segments += again.segments;
        deleted.remaining.extend(again.remaining);
        deleted.remaining.sort();
        deleted.remaining.dedup();
    }
    Ok(deleted)
}

/// Lists the volumes of `--volume`, or of all the user's tokens, without opening any.
#[derive(Default)]
struct Volumes(BTreeMap<Option<PathBuf>, NodeWatch>);

impl Volumes {
    async fn list(&mut self, invocation: &Invocation<'_>) -> Result<Vec<LocatedVolume>> {
        let mut configs = vec![invocation.config()?];
        if invocation.volume.is_none() {
            configs.extend(invocation.context().further_configs()?);
        }
        // A connection keeps the token with which it was made.
        let token = |config: &ClientConfig| {
            config
                .transport
                .token
                .as_ref()
                .map(|token| token.path().to_owned())
        };
        self.0
            .retain(|known, _| configs.iter().any(|config| token(config) == *known));
        let (mut volumes, mut problem) = (Vec::new(), None);
        for config in &configs {
            let reports = self.0.entry(token(config)).or_default().query(config).await?;
            if reports.iter().all(|report| report.outcome.is_err()) {
                problem = reports.first().and_then(|report| {
                    Some(format!("{} {}", report.address, report.outcome.as_ref().err()?))
                });
            }
            let listed = VolumeList::of(&reports).0.into_iter().map(|listed| listed.volume);
            let wanted = listed.filter(|volume| invocation.volume.is_none_or(|own| own == *volume));
            volumes.extend(wanted.filter_map(|volume| LocatedVolume::among(&reports, volume)));
        }
        if let Some(problem) = problem.filter(|_| volumes.is_empty()) {
            anyhow::bail!("no storage node answers: {problem}");
        }
        volumes.sort_by_key(|located| located.volume);
        volumes.dedup_by_key(|located| located.volume);
        Ok(volumes)
    }
}

/// Returns a volume's name, or else its UUID.
fn label(located: &LocatedVolume) -> String {
    located
        .name()
        .map_or_else(|| located.volume.to_string(), ToString::to_string)
}
