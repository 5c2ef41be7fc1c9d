//! Timing of a server's start: the time until a query is answered, and the attach time in the server's log.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use deployment::{Server, capture};
use rustix::process::{getpid, set_child_subreaper};

use super::psql::psql;

/// How long to wait for an answer: longer than stock PostgreSQL takes for the redo of what the benchmarks write.
const PATIENCE: Duration = Duration::from_secs(1800);
const POLL: Duration = Duration::from_millis(5);
/// How long to wait for a server's pid file before the server counts as not running.
const PID_FILE_PATIENCE: Duration = Duration::from_secs(10);

/// Makes this process the parent of the servers that it starts, like a service manager. Process 1 may take seconds to reap a killed
/// server. No new one can start meanwhile, but the nodes catch up.
pub struct Reaper(());

impl Reaper {
    pub fn begin() -> Result<Reaper> {
        set_child_subreaper(Some(getpid())).context("become a subreaper")?;
        Ok(Reaper(()))
    }

    /// Kills all processes of a server that was started since [`Reaper::begin`]. Returns the seconds until they are gone.
    pub fn kill(self, server: &Server) -> Result<f64> {
        let began = Instant::now();
        server.kill_everything()?;
        drop(self);
        Ok(began.elapsed().as_secs_f64())
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        let _ = set_child_subreaper(None);
    }
}

/// Starts a server. Returns the seconds until it has answered `query`, including the connection.
pub fn seconds_to_answer(server: &Server, query: &str) -> Result<f64> {
    let mut command = server.account.command(server.binaries.postgres("pg_ctl"));
    command
        .args(["start", "--silent", "--no-wait", "--pgdata"])
        .arg(&server.pgdata)
        .arg("--log")
        .arg(&server.log);
    let started = Instant::now();
    capture(&mut command)?;
    loop {
        match psql(server, query) {
            Ok(_) => return Ok(started.elapsed().as_secs_f64()),
            Err(error)
                if started.elapsed() > PATIENCE
                    || started.elapsed() > PID_FILE_PATIENCE && server.postmaster().is_none() =>
            {
                let log = fs::read_to_string(&server.log).unwrap_or_default();
                let tail: Vec<&str> = log.lines().rev().take(20).collect();
                bail!(
                    "{error:#}; the last lines of the server's log, newest first:\n{}",
                    tail.join("\n")
                );
            }
            Err(_) => std::thread::sleep(POLL),
        }
    }
}

/// Returns the last line of the server's log that contains `words`.
pub fn last_line(server: &Server, words: &str) -> Result<String> {
    let log = fs::read_to_string(&server.log).with_context(|| format!("read {}", server.log.display()))?;
    let line = log.lines().rev().find(|line| line.contains(words));
    line.map(str::to_owned)
        .with_context(|| format!("{} has no line with {words:?}", server.log.display()))
}

/// Returns the number of seconds that follows `label` in a line.
pub fn seconds_behind(line: &str, label: &str) -> Result<f64> {
    let rest = line.split(label).nth(1);
    rest.and_then(|rest| rest.split_whitespace().next()?.trim_end_matches(',').parse().ok())
        .with_context(|| format!("no seconds after {label:?} in {line:?}"))
}
