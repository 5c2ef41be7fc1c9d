//! Processes as `/proc` shows them.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// The unit of times in `/proc` (`USER_HZ`).
const TICK_MS: u64 = 10;
/// How long an immediate shutdown may take, which unlike SIGKILL releases the server's shared memory.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);
const KILL_TIMEOUT: Duration = Duration::from_secs(20);
const KILL_POLL: Duration = Duration::from_millis(10);

/// The fields of `/proc/PID/stat` for a process that has not ended.
#[derive(Debug, PartialEq, Eq)]
pub struct Process {
    pub name: String,
    pub parent: u32,
    pub is_frozen: bool,
    /// Includes the children that it has waited for.
    pub cpu_time: Duration,
    /// Since the boot. It distinguishes processes with the same ID.
    pub start_ticks: u64,
}

impl Process {
    pub fn read(pid: u32) -> Option<Process> {
        Process::parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    fn parse(stat: &str) -> Option<Process> {
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        let fields = Vec::from_iter(rest.split(' ').take(20));
        let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
        let process = Process {
            name: name.to_owned(),
            parent: number(1)?.try_into().ok()?,
            is_frozen: fields[0] == "T",
            cpu_time: Duration::from_millis((11..15).map(number).sum::<Option<u64>>()? * TICK_MS),
            start_ticks: number(19)?,
        };
        (!matches!(fields[0], "Z" | "X")).then_some(process)
    }
}

fn all() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

pub(crate) fn children(parent: u32) -> Vec<u32> {
    match fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")) {
        Ok(list) => list.split_whitespace().flat_map(str::parse).collect(),
        // Not every kernel has that file.
        Err(_) => all()
            .filter(|pid| Process::read(*pid).is_some_and(|process| process.parent == parent))
            .collect(),
    }
}

pub(crate) fn cpu_time(pids: &[u32]) -> Duration {
    pids.iter()
        .filter_map(|pid| Some(Process::read(*pid)?.cpu_time))
        .sum()
}

/// Estimates the memory of processes that map the same shared memory, without the kernel's page cache.
pub(crate) fn memory_bytes(pids: &[u32]) -> u64 {
    let (mut private_kb, mut shared_kb) = (0, 0);
    for status in pids
        .iter()
        .flat_map(|pid| fs::read_to_string(format!("/proc/{pid}/status")))
    {
        let field = |name| {
            status
                .split_once(name)?
                .1
                .split_whitespace()
                .next()?
                .parse::<u64>()
                .ok()
        };
        private_kb += field("RssAnon:").unwrap_or(0);
        shared_kb = field("RssShmem:").unwrap_or(0).max(shared_kb);
    }
    (private_kb + shared_kb) << 10
}

/// Returns the memory of this container as the kubelet counts it ("Node-pressure Eviction"): with the active page cache.
pub(crate) fn working_set_bytes() -> Option<u64> {
    let read = |name| fs::read_to_string(format!("/sys/fs/cgroup/memory.{name}")).ok();
    let (current, statistics) = (read("current")?.trim().parse::<u64>().ok()?, read("stat")?);
    let inactive = statistics
        .lines()
        .find_map(|line| line.strip_prefix("inactive_file "))?;
    Some(current.saturating_sub(inactive.parse().ok()?))
}

pub(crate) fn to_pid(pid: u32) -> Option<Pid> {
    Pid::from_raw(pid.try_into().ok()?)
}

/// Sends a signal, unless the process has ended.
pub fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = to_pid(pid) {
        let _ = kill_process(pid, signal);
    }
}

/// Ends the servers and the programs of jobs that work in this home. The ID in `postmaster.pid` is not used: it may have been reused, and
/// backends may outlive their postmaster.
///
/// # Errors
/// A process does not end.
pub async fn kill_server() -> Result<()> {
    let (home, began) = (std::env::current_dir()?, Instant::now());
    let job = home.join(crate::jobs::DIRECTORY);
    let places = [
        home.join(crate::directory::PGDATA),
        home.join(format!("{} (deleted)", crate::directory::PGDATA)),
        home,
    ];
    let is_server =
        |pid: u32| Process::read(pid).is_some_and(|process| ["postgres", "initdb"].contains(&&*process.name));
    let is_ours = |pid: &u32| {
        fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|directory| {
            directory.starts_with(&job) || (places.contains(&directory) && is_server(*pid))
        })
    };
    loop {
        let left = Vec::from_iter(all().filter(is_ours));
        if left.is_empty() {
            return Ok(());
        }
        ensure!(began.elapsed() < KILL_TIMEOUT, "processes {left:?} do not end");
        let fatal = if began.elapsed() < QUIT_TIMEOUT {
            Signal::QUIT
        } else {
            Signal::KILL
        };
        for pid in left.into_iter().filter_map(to_pid) {
            for signal in [fatal, Signal::CONT] {
                // A backend's group has the programs that it runs.
                let _ = kill_process_group(pid, signal).or_else(|_| kill_process(pid, signal));
            }
        }
        tokio::time::sleep(KILL_POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_parentheses_does_not_shift_the_fields() {
        let stat = "7 (a) Z (b) T 3 7 7 0 -1 0 0 0 0 0 1 2 3 4 20 0 1 0 555 0 0";
        let expected = Process {
            name: "a) Z (b".to_owned(),
            parent: 3,
            is_frozen: true,
            cpu_time: Duration::from_millis(100),
            start_ticks: 555,
        };
        assert_eq!(Process::parse(stat), Some(expected));
        assert_eq!(Process::parse(&stat.replace(" T ", " Z ")), None);
    }
}
