//! Ends a test that hangs, and records what its servers and nodes were doing. The other tests still run.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use deployment::{Signal, all_processes, is_alive_as, kill};

const USUAL_LIMIT: Duration = Duration::from_mins(15);
const FULL_LIMIT: Duration = Duration::from_hours(3);
/// The report's name in the test's directory.
const REPORT: &str = "processes.txt";

/// Watches the processes of one directory. Panics on drop if it had to kill them, unless the test has failed by itself.
pub struct Watchdog {
    /// The thread ends when the sender is dropped, and returns whether the time was over before.
    running: Option<(Sender<()>, JoinHandle<bool>)>,
}

impl Watchdog {
    pub fn start(directory: &Path, limit: Option<Duration>) -> Watchdog {
        let limit = limit.unwrap_or(if crate::is_full() { FULL_LIMIT } else { USUAL_LIMIT });
        let directory = directory.canonicalize().expect("the test's directory");
        let (sender, ended) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let is_over = ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout);
            if is_over {
                eprintln!("the test has not ended within {limit:?}");
                report_and_kill(&directory);
            }
            is_over
        });
        Watchdog {
            running: Some((sender, thread)),
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.running.take() {
            drop(sender);
            let was_over = thread.join().unwrap_or(true);
            assert!(
                !was_over || std::thread::panicking(),
                "the test hung: see {REPORT}"
            );
        }
    }
}

fn report_and_kill(directory: &Path) {
    let find = || all_processes().filter(|pid| belongs_to(*pid, directory));
    let processes: Vec<u32> = find().collect();
    // A debugger wakes the threads that it looks at, so the kernel's view comes first.
    let states: String = processes.iter().map(|pid| state(*pid)).collect();
    eprint!("{states}");
    let backtraces: String = processes.iter().filter_map(|pid| backtraces(*pid)).collect();
    if let Err(error) = fs::write(directory.join(REPORT), states + &backtraces) {
        eprintln!("cannot write {REPORT}: {error}");
    }
    // A postmaster that is not stopped would start new processes.
    find().for_each(|pid| kill(pid, Signal::STOP));
    find().for_each(|pid| kill(pid, Signal::KILL));
}

/// Servers work in their data directories, and nodes run a copy of their program. A person's shell may be there, too.
fn belongs_to(pid: u32, directory: &Path) -> bool {
    let is_inside =
        |link: &str| fs::read_link(proc(pid).join(link)).is_ok_and(|to| to.starts_with(directory));
    is_inside("exe") || is_inside("cwd") && is_alive_as(pid, "postgres")
}

fn proc(pid: u32) -> PathBuf {
    Path::new("/proc").join(pid.to_string())
}

/// Returns the process's title, and for each thread its name, its state, and where in the kernel it waits.
fn state(pid: u32) -> String {
    let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
    let title = read(proc(pid).join("cmdline")).replace('\0', " ");
    let mut text = format!("{pid} {}\n", title.trim());
    for thread in fs::read_dir(proc(pid).join("task"))
        .into_iter()
        .flatten()
        .flatten()
    {
        let [name, status, place] = ["comm", "status", "wchan"].map(|file| read(thread.path().join(file)));
        let state = status.lines().find_map(|line| line.strip_prefix("State:"));
        let _ = writeln!(text, "  {}: {} {place}", name.trim(), state.unwrap_or("").trim());
    }
    text
}

/// Returns `None` without `gdb`, which the tests do not install.
fn backtraces(pid: u32) -> Option<String> {
    let output = Command::new("timeout")
        .args(["--signal=KILL", "30", "gdb", "--batch", "--nx"])
        .args([
            "--eval-command=thread apply all backtrace",
            &format!("--pid={pid}"),
        ])
        .output()
        .ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    (!text.is_empty()).then(|| format!("\n{pid}\n{text}"))
}
