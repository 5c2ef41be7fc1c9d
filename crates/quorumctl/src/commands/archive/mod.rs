//! `quorumctl archive`, and `quorumctl volume restore`.

mod compare;
mod delete;
mod drill;
mod drill_cleanup;
mod drill_server;
mod init;
pub mod interrupt;
mod list;
pub mod restore;
mod source;
mod status;

use anyhow::Result;
use clap::Subcommand;

pub use source::Source;

use crate::invocation::Invocation;

#[derive(Subcommand, Debug)]
pub enum ArchiveCommand {
    /// Show how far the archive reaches, how old and how large it is, and its gaps
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES archive status\n  quorumctl archive status --from s3://backups/pg --volume shop\n\nThe exit status is 1 if the archive has a gap, if its end cannot be restored, if a share's snapshot is missing or overdue, or if the nodes report a problem."
    )]
    Status(status::StatusFlags),
    /// Read and check everything that a restore could need
    #[command(
        after_help = "Example:\n  quorumctl archive verify --from s3://backups/pg --volume shop\n\nThe exit status is 1 if anything is missing or damaged, or if the archive lags behind its volume."
    )]
    Verify(Source),
    /// Restore the volume, start a server on it, run pg_amcheck, and remove both again
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES archive drill --from s3://backups/pg --volume shop\n\nRun it as an account other than root, on a machine with PostgreSQL and the extension."
    )]
    Drill(drill::Drill),
    /// Let the nodes begin a volume's archive again, after it was lost
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES --volume shop archive init\n\nA volume's first archive needs no such command."
    )]
    Init(Source),
    /// List the volumes in an archive, including deleted ones, with names, dates and sizes
    #[command(after_help = "Example:\n  quorumctl archive list --from s3://backups/pg")]
    List(Source),
    /// Delete the archive of a deleted volume
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES archive delete --from s3://backups/pg --volume staging"
    )]
    Delete(delete::DeleteFlags),
}

impl ArchiveCommand {
    pub fn source(&self) -> &Source {
        match self {
            ArchiveCommand::Status(flags) => &flags.source,
            ArchiveCommand::Verify(source) | ArchiveCommand::Init(source) | ArchiveCommand::List(source) => {
                source
            }
            ArchiveCommand::Delete(flags) => &flags.source,
            ArchiveCommand::Drill(drill) => &drill.flags.source,
        }
    }
}

pub async fn run(invocation: &Invocation<'_>, command: &ArchiveCommand) -> Result<bool> {
    match command {
        ArchiveCommand::Status(flags) => status::status(invocation, flags).await,
        ArchiveCommand::Verify(source) => status::verify(invocation, source).await,
        ArchiveCommand::List(source) => list::run(invocation, source).await,
        ArchiveCommand::Delete(flags) => delete::run(invocation, flags).await,
        ArchiveCommand::Init(source) => init::run(invocation, source).await,
        ArchiveCommand::Drill(drill) => drill::run(invocation, drill).await,
    }
}
