//! `quorumctl wal`: the volume's log as WAL segment files.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use operations::wal_file::{fetch, remove_partial};
use types::VolumeId;

use super::archive::Source;
use crate::invocation::Invocation;

/// Above 125, as `RestoreArchivedFile` (15.20) requires, and not what a shell reports for a signal.
const ABORT_STATUS: u8 = 200;

#[derive(Subcommand, Debug)]
pub enum WalCommand {
    /// Copy a WAL segment file from the nodes, or from an archive with --from, as the restore_command of a stock PostgreSQL server
    #[command(
        after_help = "Example, in postgresql.conf:\n  restore_command = 'quorumctl --nodes 10.0.0.1:7101,10.0.0.2:7101 wal fetch %f \"%p\"'\n\nThe last segment is filled with zeros after the durable end of the log. The exit status is 1 if the volume does not\nhave the file, if the nodes no longer keep it, or if they do not answer."
    )]
    Fetch(Fetch),
}

#[derive(Args, Debug)]
pub struct Fetch {
    /// The name of the file, such as 000000010000000000000007
    name: String,
    /// The path to write it to
    path: PathBuf,
    #[command(flatten)]
    pub source: Source,
    /// Exit with 200 after a failure or at a gap in the archive, which aborts the server's recovery. It takes the status 1
    /// for the end of the log
    #[arg(long)]
    abort_on_error: bool,
}

impl WalCommand {
    /// Returns the exit status for an error.
    pub fn error_status(&self) -> ExitCode {
        let WalCommand::Fetch(fetch) = self;
        ExitCode::from(if fetch.abort_on_error { ABORT_STATUS } else { 1 })
    }
}

pub async fn run(invocation: &Invocation<'_>, command: &WalCommand) -> Result<bool> {
    match command {
        WalCommand::Fetch(wanted) if wanted.source.is_named() => fetch_archived(invocation, wanted).await,
        WalCommand::Fetch(wanted) => {
            let warn = |text: &str| eprintln!("quorumctl: {text}");
            fetch(invocation.config()?, &wanted.name, &wanted.path, &warn).await
        }
    }
}

async fn fetch_archived(invocation: &Invocation<'_>, wanted: &Fetch) -> Result<bool> {
    let archive = wanted.source.get().open(invocation.context()).await?;
    if wanted.abort_on_error {
        archive.check_wal_file(&wanted.name).await?;
    }
    let Some(wal) = archive.wal_file(&wanted.name).await? else {
        eprintln!("quorumctl: the archive does not have the file {}", wanted.name);
        return Ok(false);
    };
    fs::write(&wanted.path, wal)
        .inspect_err(|_| remove_partial(&wanted.path))
        .with_context(|| format!("could not write {}", wanted.path.display()))?;
    Ok(true)
}

/// Returns a `restore_command` that runs this program with the same connection to the nodes, for this volume.
///
/// # Errors
/// The path of this program is unknown, or the user's own file cannot be read.
pub fn restore_command(invocation: &Invocation<'_>, volume: VolumeId) -> Result<String> {
    let program = std::env::current_exe().context("find the path of quorumctl")?;
    let mut words = vec![program.display().to_string()];
    words.extend(invocation.connection_flags()?);
    words.extend(["--volume".to_owned(), volume.to_string()]);
    words.extend(["wal".to_owned(), "fetch".to_owned()]);
    let words: Vec<String> = words.iter().map(|word| shell_word(word)).collect();
    // The server replaces what follows a percent sign (`BuildRestoreCommand`, archive.c, 15.18).
    Ok(format!("{} %f \"%p\"", words.join(" ").replace('%', "%%")))
}

/// Quotes a word for a POSIX shell if it needs that.
fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/_.,:=@+-".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_need_it_are_quoted() {
        assert_eq!(
            shell_word("10.0.0.1:7101,[::1]:7101"),
            "'10.0.0.1:7101,[::1]:7101'"
        );
        assert_eq!(shell_word("/usr/bin/quorumctl"), "/usr/bin/quorumctl");
        assert_eq!(shell_word("/it's here"), r"'/it'\''s here'");
    }

    #[test]
    fn a_restore_command_connects_as_this_invocation_does() {
        let invocation = Invocation {
            nodes: Some("a:1,b:1".into()),
            volume: None,
            tls: Some(tls::TlsFiles {
                authority: "/100%/ca.pem".into(),
                certificate: "/pki/c.pem".into(),
                key: "/pki/c.key".into(),
            }),
            token: Some("/pki/c.token".into()),
            json: false,
        };
        let volume = VolumeId(uuid::Uuid::nil());
        let command = restore_command(&invocation, volume).unwrap();
        let expected = " --nodes a:1,b:1 --tls-ca '/100%%/ca.pem' --tls-cert /pki/c.pem --tls-key /pki/c.key \
                        --token /pki/c.token --volume 00000000-0000-0000-0000-000000000000 wal fetch %f \"%p\"";
        assert!(command.ends_with(expected), "{command}");
    }
}
