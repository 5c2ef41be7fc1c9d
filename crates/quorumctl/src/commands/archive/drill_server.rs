//! The server of a drill, and the programs that run against it.

use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use operations::archive::journal::DrillNote;
use types::{PgMajor, VolumeId};

/// It only names the Unix socket, which is in a directory of its own.
const PORT: &str = "5432";
/// How often to check whether a program has ended.
const POLL: Duration = Duration::from_millis(20);
/// These override the settings of databases and roles that would keep pg_amcheck from installing its extension or finishing.
const SESSION_SETTINGS: [&str; 10] = [
    "default_transaction_read_only=off",
    r"default_transaction_isolation=read\ committed",
    "statement_timeout=0",
    "lock_timeout=0",
    "idle_session_timeout=0",
    "temp_file_limit=-1",
    "role=none",
    "session_preload_libraries=",
    "local_preload_libraries=",
    // Event triggers may forbid DDL.
    "session_replication_role=replica",
];
const SESSION_SETTINGS_SINCE_17: [&str; 2] = ["transaction_timeout=0", "event_triggers=off"];

pub struct Server {
    bindir: PathBuf,
    /// Only this account may enter it.
    directory: PathBuf,
}

/// A program that is killed when the drill is interrupted.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

impl Server {
    pub fn of(note: &DrillNote, volume: VolumeId) -> Server {
        Server {
            bindir: note.bindir.clone(),
            directory: note.scratch.join(format!("drill-{volume}")),
        }
    }

    pub fn pgdata(&self) -> PathBuf {
        self.directory.join("data")
    }

    pub fn create_directory(&self) -> Result<()> {
        DirBuilder::new()
            .mode(0o700)
            .create(&self.directory)
            .with_context(|| format!("could not create {}", self.directory.display()))
    }

    pub async fn start(&self, settings: &[String]) -> Result<()> {
        let mut file = File::options()
            .append(true)
            .open(self.pgdata().join("postgresql.conf"))?;
        // A socket's path has at most 107 bytes, so neither side uses that of the directory.
        writeln!(
            file,
            "pg_quorum.volume_settings = off\n{}\nlisten_addresses = ''\nport = {PORT}\nunix_socket_directories = '..'",
            settings.join("\n")
        )?;
        let started = self.pg_ctl(&["start", "--log=log", "--timeout=3600"]).await;
        started.with_context(|| fs::read_to_string(self.directory.join("log")).unwrap_or_default())
    }

    pub async fn check(&self, username: &str, major: PgMajor) -> Result<()> {
        let jobs = std::thread::available_parallelism().map_or(1, |cores| cores.get().min(8));
        let newer = SESSION_SETTINGS_SINCE_17.iter().filter(|_| major >= PgMajor::V17);
        let mut options: Vec<String> = SESSION_SETTINGS
            .iter()
            .chain(newer)
            .map(|setting| format!("-c {setting}"))
            .collect();
        options.extend(std::env::var("PGOPTIONS"));
        let mut command = Command::new(self.bindir.join("pg_amcheck"));
        command
            .args(["--all", "--install-missing", "--heapallindexed"])
            .args(["--jobs", &jobs.to_string(), "--username", username])
            .env("PGOPTIONS", options.join(" "));
        self.run(&mut command).await
    }

    /// Stops the server if it runs, and removes its directory if there is one.
    pub async fn remove(&self) -> Result<()> {
        if self.is_running() && self.pg_ctl(&["stop", "--mode=fast"]).await.is_err() && self.is_running() {
            self.pg_ctl(&["stop", "--mode=immediate"]).await?;
        }
        if self.directory.try_exists()? {
            fs::remove_dir_all(&self.directory)
                .with_context(|| format!("could not remove {}", self.directory.display()))?;
        }
        Ok(())
    }

    /// After a reboot, the process ID in the lock file may be that of another server.
    fn is_running(&self) -> bool {
        let lock = fs::read_to_string(self.pgdata().join("postmaster.pid")).unwrap_or_default();
        let cwd = lock
            .lines()
            .next()
            .and_then(|pid| fs::read_link(format!("/proc/{pid}/cwd")).ok());
        cwd.is_some() && cwd == self.pgdata().canonicalize().ok()
    }

    async fn pg_ctl(&self, arguments: &[&str]) -> Result<()> {
        self.run(
            Command::new(self.bindir.join("pg_ctl"))
                .args(arguments)
                .arg("--pgdata=data"),
        )
        .await
    }

    async fn run(&self, command: &mut Command) -> Result<()> {
        let (program, path) = (
            command.get_program().display().to_string(),
            self.directory.join("output"),
        );
        let output = File::create(&path)?;
        command
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        // The user's environment must not lead to another server.
        command
            .env("PGHOST", "/proc/self/cwd")
            .env("PGPORT", PORT)
            .env_remove("PGHOSTADDR")
            .env_remove("PGSERVICE");
        let mut running = Running(
            command
                .spawn()
                .with_context(|| format!("could not start {program}"))?,
        );
        while running.0.try_wait()?.is_none() {
            tokio::time::sleep(POLL).await;
        }
        ensure!(
            running.0.wait()?.success(),
            "{program} has failed:\n{}",
            String::from_utf8_lossy(&fs::read(path)?).trim()
        );
        Ok(())
    }
}
