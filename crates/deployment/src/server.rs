//! A PostgreSQL server: its data directory, how to start it, and the ways to stop it.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use crate::process::{
    descendants, is_alive, is_alive_as, kill, mapped_files, unused_system_v_segments, wait_until_gone,
    wait_until_reaped,
};
use crate::{Account, Binaries, Settings, capture};

/// How long `pg_ctl` waits for a server to start. The first import of a large cluster takes its time.
const START_TIMEOUT_SECONDS: u32 = 3600;
/// How long `pg_ctl` waits for a server to stop.
const STOP_TIMEOUT_SECONDS: u32 = 120;

/// A PGDATA directory and how to run a server in it.
#[derive(Clone, Debug)]
pub struct Server {
    pub pgdata: PathBuf,
    pub port: u16,
    pub log: PathBuf,
    pub binaries: Binaries,
    pub account: Account,
}

/// `pg_ctl stop`'s modes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShutdownMode {
    Smart,
    Fast,
    Immediate,
}

impl ShutdownMode {
    fn as_str(self) -> &'static str {
        match self {
            ShutdownMode::Smart => "smart",
            ShutdownMode::Fast => "fast",
            ShutdownMode::Immediate => "immediate",
        }
    }
}

/// The server did not start. Contains what it logged.
#[derive(Debug)]
pub struct StartFailed {
    pub said: String,
}

impl fmt::Display for StartFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the server did not start; it logged:\n{}", self.said)
    }
}

impl std::error::Error for StartFailed {}

impl Server {
    /// Creates a new cluster with superuser `postgres`, locale C.UTF-8 and no passwords.
    ///
    /// # Errors
    /// If `initdb` fails.
    pub fn initdb(&self, options: &[&str]) -> Result<()> {
        if let Some(parent) = self.pgdata.parent() {
            self.account.create_dir(parent)?;
        }
        let mut command = self.account.command(self.binaries.postgres("initdb"));
        command
            .args([
                "--username=postgres",
                "--auth=trust",
                "--locale=C.UTF-8",
                "--encoding=UTF8",
            ])
            .args(options)
            .arg("--pgdata")
            .arg(&self.pgdata);
        capture(&mut command)?;
        Ok(())
    }

    /// Adds settings at the end of `postgresql.conf`, where they override earlier ones.
    ///
    /// # Errors
    /// If the file cannot be read or written.
    pub fn configure(&self, settings: &Settings) -> Result<()> {
        let path = self.pgdata.join("postgresql.conf");
        let mut text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        text.push('\n');
        text.push_str(&settings.to_conf());
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))
    }

    /// Lets every user of this machine connect without a password.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn trust_loopback(&self) -> Result<()> {
        let path = self.pgdata.join("pg_hba.conf");
        let text = "local all all trust\n\
                    host all all 127.0.0.1/32 trust\n\
                    local replication all trust\n\
                    host replication all 127.0.0.1/32 trust\n";
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
        self.account.own(&path)
    }

    /// Returns the name under which the server announces itself, unless its `cluster_name` is set.
    pub fn name(&self) -> String {
        self.pgdata
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    }

    /// Whether the directory is a replica's. A failover changes this.
    pub fn is_replica(&self) -> bool {
        self.pgdata.join("standby.signal").exists()
    }

    pub fn exists(&self) -> bool {
        self.pgdata.join("PG_VERSION").exists()
    }

    /// Returns the postmaster's process ID, if it is alive.
    pub fn postmaster(&self) -> Option<u32> {
        postmaster_pid(&self.pgdata).filter(|pid| is_alive_as(*pid, "postgres"))
    }

    pub fn uri(&self) -> String {
        self.database_uri("postgres")
    }

    pub fn database_uri(&self, database: &str) -> String {
        format!("postgresql://postgres@127.0.0.1:{}/{database}", self.port)
    }

    /// Starts the server and waits until it accepts connections. `progress` receives each line that the server logs in
    /// the meantime.
    ///
    /// # Errors
    /// [`StartFailed`] with what the server logged during this start.
    pub fn start_with(&self, progress: &mut dyn FnMut(&str)) -> Result<()> {
        self.wait_for_former_postmaster();
        let mut log = LogReader::at_end(&self.log);
        let mut command = self.account.command(self.binaries.postgres("pg_ctl"));
        command
            .args([
                "start",
                "--silent",
                "--wait",
                "--timeout",
                &START_TIMEOUT_SECONDS.to_string(),
                "--pgdata",
            ])
            .arg(&self.pgdata)
            .arg("--log")
            .arg(&self.log)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let mut pg_ctl = command.spawn().context("start pg_ctl")?;
        let mut said = String::new();
        let status = loop {
            let ended = pg_ctl.try_wait()?;
            for line in log.new_lines() {
                progress(&line);
                said.push_str(&line);
                said.push('\n');
            }
            if let Some(status) = ended {
                break status;
            }
            std::thread::sleep(Duration::from_millis(20));
        };
        // The pg_ctl of 18 reports success for any postmaster that exits while the control file says "shut down in
        // recovery" (`wait_for_postmaster_start` in `pg_ctl.c`).
        if status.success() && (said.contains("is ready to accept") || self.postmaster().is_some()) {
            Ok(())
        } else {
            Err(StartFailed { said }.into())
        }
    }

    /// Waits until a postmaster that has ended is gone. A process exists until its parent has collected its exit code,
    /// and PostgreSQL considers the postmaster named in `postmaster.pid` alive as long as it exists (`CreateLockFile`
    /// in `miscinit.c`).
    pub fn wait_for_former_postmaster(&self) {
        if let Some(pid) = postmaster_pid(&self.pgdata).filter(|pid| !is_alive(*pid)) {
            wait_until_reaped(pid, Duration::from_secs(10));
        }
    }

    /// Like [`Server::start_with`], but without reporting progress.
    ///
    /// # Errors
    /// [`StartFailed`].
    pub fn start(&self) -> Result<()> {
        self.start_with(&mut |_| {})
    }

    /// Runs `pg_ctl stop`.
    ///
    /// # Errors
    /// If the server does not stop in time, or is not running.
    pub fn stop(&self, mode: ShutdownMode) -> Result<()> {
        let mut command = self.account.command(self.binaries.postgres("pg_ctl"));
        command
            .args([
                "stop",
                "--wait",
                "--timeout",
                &STOP_TIMEOUT_SECONDS.to_string(),
                "--mode",
                mode.as_str(),
            ])
            .arg("--pgdata")
            .arg(&self.pgdata);
        capture(&mut command).map(drop)
    }

    /// Sends a signal to the server and all its processes, such as SIGSTOP. Does nothing if the server does not run.
    pub fn signal_everything(&self, signal: Signal) {
        if let Some(postmaster) = self.postmaster() {
            kill(postmaster, signal);
            descendants(postmaster)
                .into_iter()
                .for_each(|process| kill(process, signal));
        }
    }

    /// Kills the postmaster and all its descendants with `kill -9`, the postmaster first so that it repairs nothing.
    ///
    /// # Errors
    /// If a process survives.
    pub fn kill_everything(&self) -> Result<()> {
        self.kill_and_wait(wait_until_reaped)
    }

    /// Like [`Server::kill_everything`], for a data directory that will not be started again. It removes the shared
    /// memory that the next start would have removed, and does not wait for process 1, which may take seconds to reap. Of a server
    /// that was killed earlier, it finds only the System V segment.
    ///
    /// # Errors
    /// If a process survives, or the segment cannot be removed.
    pub fn discard(&self) -> Result<()> {
        let family = self
            .postmaster()
            .into_iter()
            .flat_map(|postmaster| descendants(postmaster).into_iter().chain([postmaster]));
        let files: BTreeSet<PathBuf> = family.flat_map(mapped_files).collect();
        self.kill_and_wait(wait_until_gone)?;
        for file in files
            .iter()
            .filter(|file| file.parent() == Some(Path::new("/dev/shm")))
        {
            // A process may have removed it just before its end.
            let _ = fs::remove_file(file);
        }
        // A machine has room for 4,096 segments, and no server starts when they are used up.
        for segment in postmaster_pid(&self.pgdata)
            .into_iter()
            .flat_map(unused_system_v_segments)
        {
            capture(Command::new("ipcrm").args(["--shmem-id", &segment]))?;
        }
        Ok(())
    }

    fn kill_and_wait(&self, wait: fn(u32, Duration) -> bool) -> Result<()> {
        let Some(postmaster) = self.postmaster() else {
            return Ok(());
        };
        kill(postmaster, Signal::STOP);
        let children = descendants(postmaster);
        kill(postmaster, Signal::KILL);
        for child in &children {
            kill(*child, Signal::KILL);
        }
        for pid in children.into_iter().chain([postmaster]) {
            if !wait(pid, Duration::from_secs(30)) {
                bail!("process {pid} survives SIGKILL");
            }
        }
        Ok(())
    }
}

/// Returns a URI with which clients find the right one of several servers. `session` is a value of `target_session_attrs`.
pub fn uri_of_all<'a>(servers: impl IntoIterator<Item = &'a Server>, session: &str) -> String {
    let hosts: Vec<String> = servers
        .into_iter()
        .map(|server| format!("127.0.0.1:{}", server.port))
        .collect();
    format!(
        "postgresql://postgres@{}/postgres?target_session_attrs={session}&connect_timeout=2",
        hosts.join(",")
    )
}

fn postmaster_pid(pgdata: &Path) -> Option<u32> {
    let text = fs::read_to_string(pgdata.join("postmaster.pid")).ok()?;
    text.lines().next()?.trim().parse().ok()
}

/// Reads what is appended to a log file.
struct LogReader {
    path: PathBuf,
    position: u64,
    partial: String,
}

impl LogReader {
    fn at_end(path: &Path) -> LogReader {
        LogReader {
            path: path.to_owned(),
            position: fs::metadata(path).map_or(0, |metadata| metadata.len()),
            partial: String::new(),
        }
    }

    fn new_lines(&mut self) -> Vec<String> {
        let mut bytes = Vec::new();
        if let Ok(mut file) = fs::File::open(&self.path)
            && file.seek(SeekFrom::Start(self.position)).is_ok()
            && file.read_to_end(&mut bytes).is_ok()
        {
            self.position += bytes.len() as u64;
        }
        self.partial.push_str(&String::from_utf8_lossy(&bytes));
        let mut lines = Vec::new();
        while let Some(end) = self.partial.find('\n') {
            lines.push(self.partial[..end].to_owned());
            self.partial.drain(..=end);
        }
        lines
    }
}
