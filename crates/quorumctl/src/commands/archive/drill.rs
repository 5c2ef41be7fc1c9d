//! `quorumctl archive drill`: a restore that is tried out and removed.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use operations::archive::journal::{DrillNote, Journal};
use operations::archive::restore::{Restored, Restoring};
use serde_json::json;
use types::PgMajor;

use super::compare::compare;
use super::drill_cleanup::{clean_up, clean_up_ended_drills};
use super::drill_server::Server;
use super::interrupt::interruptible;
use super::restore::RestoreFlags;
use crate::commands::compute::{DirectoryFlags, new_directory};
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

#[derive(Args, Debug)]
pub struct Drill {
    #[command(flatten)]
    pub flags: RestoreFlags,
    /// The directory of pg_ctl and pg_amcheck [default: /usr/lib/postgresql/VERSION/bin]
    #[arg(long, value_name = "DIR")]
    bindir: Option<PathBuf>,
    /// Create the server's data directory below this one
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    scratch: PathBuf,
    /// A superuser of the cluster
    #[arg(long, value_name = "ROLE", default_value = "postgres")]
    username: String,
    /// A line for the server's postgresql.conf; may be given several times
    #[arg(long, value_name = "NAME=VALUE")]
    setting: Vec<String>,
}

pub async fn run(invocation: &Invocation<'_>, drill: &Drill) -> Result<bool> {
    ensure!(
        !rustix::process::geteuid().is_root(),
        "PostgreSQL does not run as root: run the drill as another account, such as postgres"
    );
    clean_up_ended_drills(invocation).await?;
    let archive = drill.flags.source.get().open(invocation.context()).await?;
    let major = archive.identity.facts.pg_major;
    let bindir = drill
        .bindir
        .clone()
        .unwrap_or_else(|| format!("/usr/lib/postgresql/{major}/bin").into());
    for program in ["pg_ctl", "pg_amcheck"] {
        ensure!(
            bindir.join(program).exists(),
            "{} has no {program}: name the programs of PostgreSQL {major} with --bindir",
            bindir.display()
        );
    }
    if let Some(problem) = compare(invocation, &archive).await?.problem {
        bail!("{problem}");
    }
    let note = DrillNote {
        original: archive.identity.volume,
        addresses: invocation.addresses()?,
        bindir: std::path::absolute(bindir)?,
        scratch: std::path::absolute(&drill.scratch)?,
        is_token_issued: drill.flags.new_token.is_none(),
    };
    let restoring = Restoring {
        context: invocation.context(),
        request: &drill.flags.request(),
        archive,
        name: None,
        new_volume: None,
        drill: Some(note.clone()),
        follows: None,
    };
    let journal = Journal::for_drill(invocation.context())?;
    let outcome = interruptible(async {
        let restored = restoring.run(&journal).await?;
        let seconds = check(
            invocation,
            drill,
            &Server::of(&note, restored.volume),
            &restored,
            major,
        )
        .await;
        Ok((seconds.context("the drill has failed")?, restored))
    })
    .await;
    let is_clean = clean_up(invocation, &journal).await;
    let (seconds, restored) = outcome?;
    print(invocation, &restored, seconds)?;
    Ok(is_clean)
}

fn print(invocation: &Invocation<'_>, restored: &Restored, [start, check]: [f64; 2]) -> Result<()> {
    let Restored {
        original,
        lsn,
        time,
        seconds,
        ..
    } = restored;
    if invocation.json {
        return print_json(&json!({
            "volume": original,
            "lsn": lsn,
            "time": time,
            "shares": restored.shares,
            "restore_seconds": seconds,
            "start_seconds": start,
            "check_seconds": check,
        }));
    }
    print_text(&format!(
        "Restored up to {time} in {seconds:.1} s. The server started in {start:.1} s, and pg_amcheck found nothing in {check:.1} s.\n"
    ))
}

/// Returns the seconds that the start and the check have taken.
async fn check(
    invocation: &Invocation<'_>,
    drill: &Drill,
    server: &Server,
    restored: &Restored,
    major: PgMajor,
) -> Result<[f64; 2]> {
    let began = Instant::now();
    let invocation = &Invocation {
        volume: Some(restored.volume),
        token: restored.token.clone(),
        tls: invocation.tls_files(&invocation.addresses()?)?,
        ..invocation.clone()
    };
    server.create_directory()?;
    eprintln!("starting a server on volume {}", restored.volume);
    pgdata::create_directory(&new_directory(invocation, &DirectoryFlags::private(server.pgdata())).await?)?;
    server.start(&drill.setting).await?;
    let (start, began) = (began.elapsed(), Instant::now());
    eprintln!("running pg_amcheck");
    server.check(&drill.username, major).await?;
    Ok([start.as_secs_f64(), began.elapsed().as_secs_f64()])
}
