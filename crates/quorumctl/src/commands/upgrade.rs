//! `quorumctl volume upgrade`: rehearses a major upgrade, stops the server, and performs the upgrade.

use std::io::{IsTerminal, stdin};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use client::{ClientConfig, running_writer};
use operations::volume_tokens;
use serde_json::json;
use token::TokenFile;
use types::{PgMajor, VolumeId, VolumeName};

use super::compute::{DirectoryFlags, inheritance, new_directory};
use super::follower::guards::{refuse_follower, warn_of_followers};
use crate::invocation::Invocation;
use crate::output::{ask, bytes, print_json, print_text};
use operations::upgrade::{Effort, Programs, Upgrade, keep_workers_held_back};

#[derive(Args, Debug)]
pub struct UpgradeFlags {
    /// The new major version: 16, 17 or 18
    #[arg(long, value_name = "VERSION")]
    to: PgMajor,
    #[command(flatten)]
    directory: DirectoryFlags,
    /// A name for the new volume, which --volume accepts in place of the UUID
    #[arg(long)]
    name: Option<VolumeName>,
    /// Only rehearse: report whether the upgrade works and how long it takes, and keep nothing
    #[arg(long, conflicts_with = "stop_command")]
    check: bool,
    /// A shell command that stops the volume's replicas and then its writer; it runs after the rehearsal
    #[arg(long, value_name = "COMMAND")]
    stop_command: Option<String>,
    /// Do not ask before running --stop-command
    #[arg(long)]
    yes: bool,
    /// The programs of the volume's version [default: /usr/lib/postgresql/VERSION/bin]
    #[arg(long, value_name = "DIR")]
    old_bindir: Option<PathBuf>,
    /// The programs of the new version [default: /usr/lib/postgresql/VERSION/bin]
    #[arg(long, value_name = "DIR")]
    new_bindir: Option<PathBuf>,
    /// The new location for tablespaces, with a subdirectory for each; it must be empty or not exist yet
    #[arg(long, value_name = "DIR")]
    tablespaces: Option<PathBuf>,
    /// Libraries other than pg_quorum that extensions need in shared_preload_libraries
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    preload: Vec<String>,
    /// A token for the new volume [default: issue one, if the authority's token.key is beside the file of --token]
    #[arg(long, value_name = "FILE")]
    new_token: Option<PathBuf>,
    /// A token for the temporary volume of the rehearsal [default: issue one in the same way]
    #[arg(long, value_name = "FILE")]
    rehearsal_token: Option<PathBuf>,
}

pub async fn run(invocation: &Invocation<'_>, flags: &UpgradeFlags) -> Result<bool> {
    // An archive knows a volume by its UUID, so the rehearsal must not use that of the new volume.
    let rehearsal = || {
        plan(
            invocation,
            flags,
            flags.rehearsal_token.as_deref(),
            "--rehearsal-token",
        )
    };
    if flags.check {
        let rehearsal = rehearsal().await?;
        let effort = rehearsal.rehearse().await?;
        return print(invocation, &rehearsal, flags, &effort).map(|()| true);
    }
    let config = invocation.config()?;
    refuse_follower(
        &config,
        "upgrade the primary, and create a follower of the new volume",
    )
    .await?;
    warn_of_followers(&config, "create a follower of the new volume").await;
    let real = plan(invocation, flags, flags.new_token.as_deref(), "--new-token").await?;
    let stop_command = stop_command(&real, flags).await?;
    if stop_command.is_some() {
        let rehearsal = rehearsal().await?;
        ensure!(
            rehearsal.directory.volume.volume != real.directory.volume.volume,
            "--new-token and --rehearsal-token must be for different volumes"
        );
        eprint!("{}", forecast(&rehearsal.rehearse().await?));
        ensure!(
            flags.yes || ask("Stop the server and upgrade now?")?,
            "nothing was stopped"
        );
    }
    let effort = real.perform(stop_command).await?;
    print(invocation, &real, flags, &effort).map(|()| true)
}

/// Plans an upgrade into a new volume. `given_token` is the value of `token_flag`.
async fn plan(
    invocation: &Invocation<'_>,
    flags: &UpgradeFlags,
    given_token: Option<&Path>,
    token_flag: &str,
) -> Result<Upgrade> {
    ensure!(
        !rustix::process::geteuid().is_root(),
        "pg_upgrade does not run as root: run this command as the server's account"
    );
    let mut directory = new_directory(invocation, &flags.directory).await?;
    let (old_volume, from) = (directory.volume.volume, directory.volume.facts.pg_major);
    ensure!(
        from < flags.to,
        "volume {old_volume} is of PostgreSQL {from}: --to must name a later version"
    );
    let old_programs = Programs::find(from, flags.old_bindir.as_deref()).context("--old-bindir")?;
    let new_programs = Programs::find(flags.to, flags.new_bindir.as_deref()).context("--new-bindir")?;
    new_programs.check_extension()?;
    let old = ClientConfig {
        volume: Some(old_volume),
        ..invocation.config()?
    };
    let token = match given_token {
        Some(path) => Some(TokenFile::new(std::path::absolute(path)?)),
        None => old.transport.token.as_ref().map(volume_tokens::issue).transpose().with_context(|| format!(
            "a new volume needs a token of its own: create one with `quorumctl pki token --name NAME`, and pass it with {token_flag}"
        ))?,
    };
    directory.volume.volume = token
        .as_ref()
        .map(TokenFile::volume)
        .transpose()?
        .unwrap_or_else(VolumeId::random);
    directory.token = token.map(|token| token.path().to_owned());
    let mut inheritance = inheritance(invocation, &flags.directory).await?;
    if let Some(inheritance) = &mut inheritance {
        keep_workers_held_back(
            &mut inheritance.configuration,
            directory.volume.facts.system_identifier,
        );
    }
    Ok(Upgrade {
        progress: Box::new(|text| eprintln!("quorumctl: {text}")),
        old,
        old_programs,
        new_programs,
        directory,
        inheritance,
        name: flags.name.clone(),
        tablespaces: flags.tablespaces.as_ref().map(std::path::absolute).transpose()?,
        preload: flags.preload.clone(),
        is_token_issued: given_token.is_none(),
        has_new_volume: false.into(),
    })
}

/// Returns the command that stops the volume's servers, or `None` if the writer is stopped already.
async fn stop_command<'a>(upgrade: &Upgrade, flags: &'a UpgradeFlags) -> Result<Option<&'a str>> {
    let Some(writer) = running_writer(&upgrade.old).await? else {
        return Ok(None);
    };
    let stop_command = flags.stop_command.as_deref().with_context(|| {
        format!("the volume is in use by {writer}: stop its servers, or name a --stop-command. To learn how long the upgrade takes, use --check")
    })?;
    ensure!(
        flags.yes || stdin().is_terminal(),
        "the upgrade stops the server; confirm that with --yes"
    );
    Ok(Some(stop_command))
}

fn forecast(effort: &Effort) -> String {
    format!(
        "The rehearsal succeeded. The database will be unavailable for about {:.0} s: {:.0} s to export {}, {:.0} s for \
         pg_upgrade, {:.0} s to import.\n\
         Unlogged tables will be empty, and replication slots will be missing.\n",
        effort.total().as_secs_f64(),
        effort.export.as_secs_f64(),
        bytes(effort.bytes),
        effort.pg_upgrade.as_secs_f64(),
        effort.import.as_secs_f64(),
    )
}

fn print(
    invocation: &Invocation<'_>,
    upgrade: &Upgrade,
    flags: &UpgradeFlags,
    effort: &Effort,
) -> Result<()> {
    let (new, seconds) = (&upgrade.directory, effort.total().as_secs_f64());
    match (flags.check, invocation.json) {
        (true, true) => print_json(&json!({ "bytes": effort.bytes, "seconds": seconds })),
        (true, false) => print_text(&forecast(effort)),
        (false, true) => print_json(&json!({
            "volume": new.volume.volume,
            "name": upgrade.name,
            "original": upgrade.old.volume,
            "pg_major": flags.to,
            "pgdata": new.pgdata,
            "token": new.token,
            "bytes": effort.bytes,
            "seconds": seconds,
        })),
        (false, false) => print_text(&format!(
            "Upgraded to PostgreSQL {} in {seconds:.0} s. The new volume is {}.\n\
             The old volume is unchanged. Keep its servers stopped, and delete it when you no longer need a way back.\n\
             Review postgresql.conf and pg_hba.conf, then start the server: {} -D {} start\n",
            flags.to,
            new.volume.volume,
            upgrade.new_programs.directory.join("pg_ctl").display(),
            new.pgdata.display(),
        )),
    }
}
