//! `quorumctl follower rejoin`: makes a volume follow the primary of another region.

mod choose;

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use operations::follower::rejoin::{self, Rejoined, Request};
use types::{VolumeId, VolumeName};

use crate::commands::archive::Source;
use crate::commands::archive::interrupt::interruptible;
use crate::invocation::Invocation;
use crate::output::{bytes, print_json, print_text};

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  quorumctl --nodes EAST --volume shop follower rejoin --source WEST\n\n\
                        The volume's writer is fenced. Commits that the source lacks are kept in a clone, and a new volume takes the name."
)]
pub struct Rejoin {
    /// The addresses of the primary's storage nodes
    #[arg(long, value_name = "NODES")]
    source: String,
    /// The primary's name or UUID [default: the volume there that has the same origin]
    #[arg(long, value_name = "VOLUME")]
    of: Option<String>,
    /// Confirm that a volume is to follow one that was the primary before it
    #[arg(long)]
    undo_promotion: bool,
    #[command(flatten)]
    archive: Source,
    /// A token for a new volume, which becomes the follower if the log has diverged [default: issue one, if the authority's
    /// token.key is beside the file of --token]
    #[arg(long, value_name = "FILE")]
    new_token: Option<PathBuf>,
    /// A token for a new volume, which becomes the clone with the lost commits [default: issue one in the same way]
    #[arg(long, value_name = "FILE")]
    clone_token: Option<PathBuf>,
}

/// `volume` is the text of `--volume`, which names two volumes while one replaces the other.
pub async fn run(invocation: &Invocation<'_>, command: &Rejoin, volume: Option<&str>) -> Result<bool> {
    let request = Request {
        undo_promotion: command.undo_promotion,
        archive: command.archive.get(),
        new_token: command.new_token.clone(),
        clone_token: command.clone_token.clone(),
    };
    let (old, source) = choose::volumes(invocation, command, &request, volume).await?;
    let context = invocation.context().with_volume(old.volume);
    let rejoined = interruptible(rejoin::run(context, &request, &source)).await?;
    if let Some(replaced) = rejoined.replaced {
        super::leave_source(invocation, &source.source(), replaced).await;
    }
    match invocation.json {
        true => print_json(&rejoined)?,
        false => print_text(&describe(&rejoined))?,
    }
    Ok(rejoined.remaining.is_empty())
}

fn describe(rejoined: &Rejoined) -> String {
    let name = |name: &Option<VolumeName>, volume: VolumeId| match name {
        Some(name) => format!("{name} ({volume})"),
        None => volume.to_string(),
    };
    let mut lines = vec![format!(
        "{} follows volume {}.",
        name(&rejoined.name, rejoined.volume),
        rejoined.source
    )];
    if let Some(lost) = &rejoined.lost {
        let commits = lost.commits.as_ref().map(|commits| format!(", with {commits}"));
        lines.push(format!(
            "The source lacks {} of log after {}{}.",
            bytes(lost.bytes),
            lost.fork_lsn,
            commits.unwrap_or_default()
        ));
        lines.push(format!(
            "The clone {} has all of it. Delete that when you have what you need.",
            name(&lost.name, lost.volume)
        ));
    }
    lines.push(match rejoined.replaced {
        Some(old) => format!("It replaces volume {old}. For a managed database, run quorumctl database adopt again.\nOtherwise stop that volume's servers, and create them again with quorumctl replica create."),
        None => "The source has all of its log, so its servers go on as replicas.".to_owned(),
    });
    if !rejoined.remaining.is_empty() {
        lines.push(format!(
            "These nodes may still keep the old volume; repeat the command when they are back:\n  {}",
            rejoined.remaining.join("\n  ")
        ));
    }
    lines.join("\n") + "\n"
}
