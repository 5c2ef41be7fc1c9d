//! `quorumctl follower`: a volume in a second region. `--nodes` names the region whose volume the command is about.

mod create;
pub mod guards;
mod rejoin;
mod remove;
mod run;
mod set;
mod status;
mod switchover;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
use client::{ClientConfig, LocatedVolume, NodeWatch, VolumeList};
use operations::follower::label;
use types::SourceVolume;

pub use remove::leave_source;

use crate::invocation::Invocation;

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
    operations::follower::source_config(invocation.context(), source)
}

/// Returns how to reach a volume of these nodes.
fn own_config(invocation: &Invocation<'_>, located: &LocatedVolume) -> Result<ClientConfig> {
    let own = Invocation {
        volume: Some(located.volume),
        ..invocation.clone()
    };
    own.config()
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
