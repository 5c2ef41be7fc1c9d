//! The server's main process.

use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::directory::{PGDATA, pgdata};
use crate::messages::StartAs;
use crate::process;
use crate::status::Status;

const LOCK_FILE: &str = "postmaster.pid";
/// The index of `LOCK_FILE_LINE_PM_STATUS` (pidfile.h, 15.20).
const STATUS_LINE: usize = 7;
/// How often to check a start. In between, the interval is a hundredth of the time that the start has taken.
const MIN_START_POLL: Duration = Duration::from_millis(2);
const MAX_START_POLL: Duration = Duration::from_millis(100);
/// How long to wait for the last lines of the log.
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a fast shutdown may take.
const STOP_TIMEOUT: Duration = Duration::from_mins(2);

pub struct Postmaster {
    pub pid: u32,
    child: Child,
    /// Closed when all output is in the log.
    output: oneshot::Sender<()>,
}

pub enum Startup {
    Ready,
    Ended(String),
    /// A writer is turning into a replica.
    LostVolume,
}

impl Postmaster {
    pub async fn spawn(status: &Status) -> Result<Postmaster> {
        if pgdata().join(LOCK_FILE).exists() {
            remove_lock_files().await?;
        }
        let (reader, writer) = std::io::pipe()?;
        let program = status.placement.bin_directory.join("postgres");
        let child = Command::new(&program)
            .arg("-D")
            .arg(std::path::absolute(PGDATA)?)
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .spawn()
            .with_context(|| format!("cannot run {}", program.display()))?;
        let (log, (output, copying)) = (status.log.clone(), oneshot::channel());
        std::thread::Builder::new().spawn(move || {
            log.copy(reader);
            drop(copying);
        })?;
        let pid = child.id().context("the server has no process ID")?;
        Ok(Postmaster { pid, child, output })
    }

    /// Waits as `pg_ctl` does. Attempts to connect would slow the start, and fill the log.
    pub async fn await_startup(&mut self, role: StartAs) -> Startup {
        let began = Instant::now();
        loop {
            let interval = (began.elapsed() / 100).clamp(MIN_START_POLL, MAX_START_POLL);
            if timeout(interval, self.child.wait()).await.is_ok() {
                return Startup::Ended(self.wait().await);
            }
            let lock = fs::read_to_string(pgdata().join(LOCK_FILE)).unwrap_or_default();
            if role == StartAs::Writer && pgdata::starts_as_replica(pgdata()) {
                return Startup::LostVolume;
            }
            if lock.lines().nth(STATUS_LINE).map(str::trim) == Some("ready") {
                return Startup::Ready;
            }
        }
    }

    /// Returns a description of the exit status.
    pub async fn wait(&mut self) -> String {
        let end = self.child.wait().await;
        // The backends of a killed postmaster may keep the pipe open.
        let _ = timeout(OUTPUT_TIMEOUT, self.output.closed()).await;
        end.map_or_else(|error| error.to_string(), |status| status.to_string())
    }

    pub async fn stop(&mut self) -> Result<()> {
        if let Some(pid) = self.child.id() {
            process::signal(pid, Signal::INT);
            process::signal(pid, Signal::CONT);
        }
        timeout(STOP_TIMEOUT, self.wait())
            .await
            .map(drop)
            .context("the server does not stop, so it is killed")
    }
}

/// PostgreSQL refuses to start if another process of this account has got the ID in a lock file.
async fn remove_lock_files() -> Result<()> {
    process::kill_server().await?;
    for entry in fs::read_dir(".")?.flatten() {
        if entry.file_name().to_string_lossy().starts_with(".s.PGSQL.") {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(pgdata::remove_tree(&pgdata().join(LOCK_FILE))?)
}
