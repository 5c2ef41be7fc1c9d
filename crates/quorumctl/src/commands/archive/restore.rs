//! `quorumctl volume restore`.

use std::path::PathBuf;

use anyhow::Result;
use archive::{Target, Timestamp};
use clap::Args;
use operations::FailureKind;
use operations::archive::restore::{Request, Restoring};
use types::{Lsn, ShareCount, VolumeName};

use super::Source;
use super::interrupt::interruptible;
use crate::invocation::Invocation;
use crate::output::{ALLOW_WORKERS, print_held_back, print_json, print_not_kept, print_text};

#[derive(Args, Debug)]
pub struct RestoreCommand {
    #[command(flatten)]
    pub flags: RestoreFlags,
    /// A name for the new volume, which --volume accepts in place of the UUID
    #[arg(long)]
    pub name: Option<VolumeName>,
    /// The new volume's UUID, on nodes without tokens [default: a random one]
    #[arg(long, value_name = "UUID", conflicts_with = "new_token")]
    new_volume: Option<uuid::Uuid>,
}

#[derive(Args, Debug)]
pub struct RestoreFlags {
    #[command(flatten)]
    pub source: Source,
    /// Stop before the first transaction that ended after this time, such as '2026-03-01 14:30:00+01' [default: restore
    /// everything]
    #[arg(long, conflicts_with = "lsn")]
    time: Option<Timestamp>,
    /// Leave out the WAL records that end after this position, such as 0/16B3748
    #[arg(long)]
    lsn: Option<Lsn>,
    /// A token for a new volume, which becomes the restored one [default: issue one, if the authority's token.key is
    /// beside the file of --token]
    #[arg(long, value_name = "FILE")]
    pub(super) new_token: Option<PathBuf>,
    /// Divide the pages into 1, 2, 4, 8 or 16 shares, with one copy of each in every zone [default: as many as the archive
    /// had at the target]
    #[arg(long, value_name = "N")]
    shares: Option<ShareCount>,
    /// Accept --shares on nodes that keep no archive, though three failed nodes can then lose a share
    #[arg(long, requires = "shares")]
    without_archive: bool,
}

impl RestoreFlags {
    pub fn request(&self) -> Request {
        let target = self.time.map(Target::Time).or(self.lsn.map(Target::Lsn));
        Request {
            target: target.unwrap_or(Target::End),
            new_token: self.new_token.clone(),
            shares: self.shares,
            without_archive: self.without_archive,
            is_temporary: false,
        }
    }
}

pub async fn run(invocation: &Invocation<'_>, command: &RestoreCommand) -> Result<bool> {
    let archive = command.flags.source.get().open(invocation.context()).await?;
    let restoring = Restoring {
        context: invocation.context(),
        request: &command.flags.request(),
        archive,
        name: command.name.clone(),
        new_volume: command.new_volume,
        drill: None,
        follows: None,
    };
    let journal = restoring.journal()?;
    let restored = match interruptible(restoring.run(&journal)).await {
        Ok(restored) => restored,
        Err(error) => {
            if FailureKind::of(&error) == FailureKind::NotKept {
                print_not_kept(invocation.json)?;
            }
            return Err(journal.with_next_steps(error));
        }
    };
    journal.remove()?;
    for node in &restored.missing_nodes {
        eprintln!(
            "quorumctl: the volume has no segment on {node} yet; its server or `quorumctl heal` repairs that"
        );
    }
    if invocation.json {
        return print_json(&restored).map(|()| true);
    }
    if let Some(token) = &restored.token {
        eprintln!("the volume's token is {}", token.display());
    }
    print_held_back(ALLOW_WORKERS);
    print_text(&format!("{}\n", restored.volume)).map(|()| true)
}
