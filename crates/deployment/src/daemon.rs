//! A background program with a pid file, a log and a port.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use crate::Account;
use crate::node::{spawn, tail};
use crate::process::{is_alive_as, kill, wait_until_gone, wait_until_reaped};

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a process to stop before killing it.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The place of a supervisor, a gateway or a relay, whether or not it runs.
#[derive(Clone, Debug)]
pub struct Daemon {
    pub program: &'static str,
    pub port: u16,
    /// Its data directory. The pid file and the log are beside it.
    pub data: PathBuf,
}

impl Daemon {
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn log(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    fn pid_file(&self) -> PathBuf {
        self.data.with_extension("pid")
    }

    /// Returns the process that the pid file names, if it is alive.
    pub fn running_pid(&self) -> Option<u32> {
        let pid = fs::read_to_string(self.pid_file()).ok()?.trim().parse().ok()?;
        is_alive_as(pid, self.program).then_some(pid)
    }

    /// Starts the command as it is, and waits for nothing.
    ///
    /// # Errors
    /// If the process does not start, or its files cannot be written.
    pub fn spawn(&self, command: &mut Command, account: &Account) -> Result<Child> {
        let child = spawn(command, &self.log(), account)?;
        fs::write(self.pid_file(), format!("{}\n", child.id())).context("write the pid file")?;
        Ok(child)
    }

    /// Starts the command with the address and the data directory, and waits until it listens.
    pub(crate) fn start(&self, command: &mut Command, account: &Account) -> Result<()> {
        let (program, address) = (self.program, self.address());
        // Another listener would be mistaken for this one.
        TcpListener::bind(&address).with_context(|| format!("{program} cannot listen on {address}"))?;
        command.args(["--listen", &address, "--data-dir"]).arg(&self.data);
        let mut child = self.spawn(command, account)?;
        let deadline = Instant::now() + START_TIMEOUT;
        while TcpStream::connect(&address).is_err() {
            if child.try_wait()?.is_some() || Instant::now() > deadline {
                self.stop(Signal::KILL);
                bail!(
                    "{program} did not start; its log ends with:\n{}",
                    tail(&self.log())
                );
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Sends the signal if the process runs, and waits until it has ended.
    pub fn stop(&self, signal: Signal) {
        if let Some(pid) = self.running_pid() {
            kill(pid, signal);
            if !wait_until_gone(pid, STOP_TIMEOUT) {
                kill(pid, Signal::KILL);
                wait_until_gone(pid, STOP_TIMEOUT);
            }
            wait_until_reaped(pid, Duration::ZERO);
        }
        let _ = fs::remove_file(self.pid_file());
    }
}
