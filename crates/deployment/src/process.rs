//! Functions for processes by their IDs: whether they are alive, what they have started, and how to end them.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

/// Returns a process's name, state letter and parent from `/proc/PID/stat`. `None` if there is no such process.
fn name_and_state(pid: u32) -> Option<(String, char, u32)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let open = stat.find('(')?;
    let close = stat.rfind(')')?;
    let mut fields = stat[close + 1..].split_whitespace();
    let state = fields.next()?.chars().next()?;
    let parent = fields.next()?.parse().ok()?;
    Some((stat[open + 1..close].to_owned(), state, parent))
}

/// Whether the process exists and has not ended. A zombie has ended.
pub fn is_alive(pid: u32) -> bool {
    name_and_state(pid).is_some_and(|(_, state, _)| state != 'Z' && state != 'X')
}

/// Whether the process is alive and its program has this name. A pid file may be older than the last reboot.
pub fn is_alive_as(pid: u32, name: &str) -> bool {
    // The kernel keeps 15 bytes of a name.
    let name = name.get(..15).unwrap_or(name);
    name_and_state(pid).is_some_and(|(found, state, _)| found == name && state != 'Z' && state != 'X')
}

/// Returns the IDs of the machine's processes.
pub fn all_processes() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns all descendants of the process, without the process itself. Each comes before its own children.
pub fn descendants(pid: u32) -> Vec<u32> {
    let parents: Vec<(u32, u32)> = all_processes()
        .filter_map(|found| Some((found, name_and_state(found)?.2)))
        .collect();
    let mut family = vec![pid];
    let mut next = 0;
    while next < family.len() {
        let parent = family[next];
        family.extend(
            parents
                .iter()
                .filter(|(_, of)| *of == parent)
                .map(|(found, _)| *found),
        );
        next += 1;
    }
    family.split_off(1)
}

/// Sends a signal. A process that no longer exists is not an error.
pub fn kill(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        // The only other errors are an invalid signal, which the type excludes, and another user's process, which the
        // wait that follows notices.
        let _ = kill_process(pid, signal);
    }
}

/// Returns the files that the process has mapped into its memory.
pub fn mapped_files(pid: u32) -> Vec<PathBuf> {
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
    let file = |line: &str| Some(PathBuf::from(&line[line.find('/')?..]));
    maps.lines().filter_map(file).collect()
}

/// Returns the IDs of the System V shared memory segments that the process has created, and that nobody has attached.
pub fn unused_system_v_segments(creator: u32) -> Vec<String> {
    let table = fs::read_to_string("/proc/sysvipc/shm").unwrap_or_default();
    let segment = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        [_key, id, _mode, _bytes, pid, _last_pid, "0", ..] if pid.parse() == Ok(creator) => {
            Some(id.to_owned())
        }
        _ => None,
    };
    table.lines().filter_map(segment).collect()
}

/// Waits until all threads of the process have ended, and so its files are closed. Returns whether that happened in time.
pub fn wait_until_gone(pid: u32, within: Duration) -> bool {
    let has_threads = || fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.count() > 1);
    wait_while(within, || is_alive(pid) || has_threads())
}

/// Waits until the process has ended and its parent has reaped it. Until then its process ID is in use, and PostgreSQL
/// treats any ID in use as a living postmaster. If this process is the parent, it does the reaping.
pub fn wait_until_reaped(pid: u32, within: Duration) -> bool {
    wait_while(within, || {
        if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
            let _not_a_child = waitpid(Some(pid), WaitOptions::NOHANG);
        }
        name_and_state(pid).is_some()
    })
}

fn wait_while(within: Duration, condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + within;
    while condition() {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    true
}
