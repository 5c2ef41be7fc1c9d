//! `quorumctl archive drill`: a restore that is tried out and removed.

use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::delete_volume;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::compare::compare;
use super::restore::{RestoreFlags, Restored, Restoring};
use crate::commands::compute::{DirectoryFlags, new_directory};
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

/// It only names the Unix socket, which is in a directory of its own.
const PORT: &str = "5432";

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

/// The server of a drill. It is stopped and its directory is removed when it is dropped.
struct Server {
    bindir: PathBuf,
    /// Only this account may enter it.
    directory: PathBuf,
}

pub async fn run(invocation: &Invocation<'_>, drill: &Drill) -> Result<bool> {
    ensure!(
        !rustix::process::geteuid().is_root(),
        "PostgreSQL does not run as root: run the drill as another account, such as postgres"
    );
    let archive = drill.flags.source.open(invocation).await?;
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
    let restored = Restoring {
        invocation,
        flags: &drill.flags,
        archive,
        name: None,
        is_drill: true,
    }
    .run()
    .await?;
    // From here on, Ctrl-C ends only the program that is running, and the volume is still removed.
    let _interrupt = signal(SignalKind::interrupt())?;
    let tls = invocation.tls_files(&invocation.addresses()?)?;
    let of_restored = Invocation {
        volume: Some(restored.volume),
        token: restored.token.clone(),
        tls,
        ..invocation.clone()
    };
    let checked = check(&of_restored, drill, &bindir, &restored).await;
    let is_deleted = delete_volume(&of_restored.config()?, restored.volume)
        .await
        .is_ok_and(|deleted| deleted.remaining.is_empty());
    if is_deleted {
        drill.flags.remove_issued(restored.token.as_ref());
    } else {
        eprintln!(
            "quorumctl: some nodes may still keep volume {}: delete it",
            restored.volume
        );
    }
    print(invocation, &restored, checked.context("the drill has failed")?)?;
    Ok(is_deleted)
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
    bindir: &Path,
    restored: &Restored,
) -> Result<[f64; 2]> {
    let began = Instant::now();
    let (bindir, directory) = (
        std::path::absolute(bindir)?,
        std::path::absolute(&drill.scratch)?.join(format!("drill-{}", restored.volume)),
    );
    DirBuilder::new()
        .mode(0o700)
        .create(&directory)
        .with_context(|| format!("could not create {}", directory.display()))?;
    let server = Server { bindir, directory };
    eprintln!("starting a server on volume {}", restored.volume);
    pgdata::create_directory(
        &new_directory(
            invocation,
            &DirectoryFlags::private(server.directory.join("data")),
        )
        .await?,
    )?;
    server.start(&drill.setting)?;
    let (start, began) = (began.elapsed(), Instant::now());
    eprintln!("running pg_amcheck");
    let jobs = std::thread::available_parallelism()
        .map_or(1, |cores| cores.get().min(8))
        .to_string();
    server.run(
        "pg_amcheck",
        &[
            "--all",
            "--install-missing",
            "--heapallindexed",
            "--jobs",
            &jobs,
            "--username",
            &drill.username,
        ],
    )?;
    Ok([start.as_secs_f64(), began.elapsed().as_secs_f64()])
}

impl Server {
    fn start(&self, settings: &[String]) -> Result<()> {
        let mut file = File::options()
            .append(true)
            .open(self.directory.join("data/postgresql.conf"))?;
        let sockets = self.directory.display().to_string().replace('\'', "''");
        writeln!(
            file,
            "{}\nlisten_addresses = ''\nport = {PORT}\nunix_socket_directories = '{sockets}'",
            settings.join("\n")
        )?;
        let started = self.run(
            "pg_ctl",
            &["start", "--pgdata=data", "--log=log", "--timeout=3600"],
        );
        started.with_context(|| fs::read_to_string(self.directory.join("log")).unwrap_or_default())
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Result<()> {
        let mut command = Command::new(self.bindir.join(program));
        command
            .args(arguments)
            .current_dir(&self.directory)
            .stdin(Stdio::null());
        // The user's environment must not lead to another server.
        command
            .env("PGHOST", &self.directory)
            .env("PGPORT", PORT)
            .env_remove("PGHOSTADDR")
            .env_remove("PGSERVICE");
        let output = command
            .output()
            .with_context(|| format!("could not start {program}"))?;
        ensure!(
            output.status.success(),
            "{program} has failed:\n{}",
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim()
        );
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The second attempt also fails if the server has not started.
        let stop = |mode| self.run("pg_ctl", &["stop", "--pgdata=data", mode]);
        drop(stop("--mode=fast").or_else(|_| stop("--mode=immediate")));
        if let Err(error) = fs::remove_dir_all(&self.directory) {
            eprintln!(
                "quorumctl: could not remove {}: {error}",
                self.directory.display()
            );
        }
    }
}
