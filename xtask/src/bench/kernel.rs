//! Statistics of the kernel and the file system about processes and directories.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use deployment::capture;

/// `USER_HZ`, the same on every x86-64 Linux.
pub const TICKS_PER_SECOND: f64 = 100.0;

/// Returns one of the kernel's numbers about a process: in bytes from `io`, in kB from `status`.
pub fn proc_number(pid: u32, file: &str, field: &str) -> Result<f64> {
    let path = format!("/proc/{pid}/{file}");
    let text = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok())
        .with_context(|| format!("{path} has no {field}"))
}

/// Returns the disk space that a directory's files take, in bytes.
pub fn bytes_below(directory: &Path) -> Result<f64> {
    first_number(
        Command::new("du")
            .args(["--summarize", "--block-size=1"])
            .arg(directory),
    )
}

/// Fails unless a file system has `gigabytes` GB free, since several copies of a log or a cluster are about to be
/// written.
pub fn require_free(directory: &Path, gigabytes: f64) -> Result<()> {
    let mut command = Command::new("df");
    command.args(["--output=avail", "--block-size=1"]).arg(directory);
    let text = capture(&mut command)?;
    let free: f64 = text
        .lines()
        .nth(1)
        .and_then(|line| line.trim().parse().ok())
        .with_context(|| format!("df printed {text:?}"))?;
    anyhow::ensure!(
        free / 1e9 >= gigabytes,
        "{} has {:.0} GB free, but this takes up to {gigabytes:.0} GB: choose another directory with --dir, or less data",
        directory.display(),
        free / 1e9
    );
    Ok(())
}

/// Runs a command and returns the number that its output begins with.
pub fn first_number(command: &mut Command) -> Result<f64> {
    let text = capture(command)?;
    text.split_whitespace()
        .next()
        .and_then(|number| number.parse().ok())
        .with_context(|| format!("{} printed {text:?}", command.get_program().display()))
}

/// The processor time that a process or a thread has used, by mode.
pub struct CpuSeconds {
    pub user: f64,
    pub kernel: f64,
}

impl CpuSeconds {
    pub fn of_process(pid: u32) -> Result<CpuSeconds> {
        CpuSeconds::read(&format!("/proc/{pid}/stat"))
    }

    pub fn of_thread(id: u32) -> Result<CpuSeconds> {
        CpuSeconds::read(&format!("/proc/{id}/task/{id}/stat"))
    }

    pub fn total(self) -> f64 {
        self.user + self.kernel
    }

    fn read(path: &str) -> Result<CpuSeconds> {
        let text = fs::read_to_string(path).with_context(|| format!("read {path}"))?;
        // After the name, which may contain anything, state is field 3, and utime and stime are fields 14 and 15 (proc(5)).
        let fields = text.rsplit(')').next().unwrap_or_default().split_whitespace();
        let ticks: Vec<f64> = fields.skip(11).take(2).flat_map(str::parse).collect();
        let [user, kernel] = ticks[..] else {
            anyhow::bail!("{path} has no processor times");
        };
        Ok(CpuSeconds {
            user: user / TICKS_PER_SECOND,
            kernel: kernel / TICKS_PER_SECOND,
        })
    }
}

/// The time of all processors since the machine's start, in ticks (the first line of `/proc/stat`, proc(5)).
pub struct ProcessorTicks {
    /// All time that was not stolen.
    pub available: f64,
    pub idle: f64,
    /// Further idle time, in which a thread waited for the disk.
    pub waiting_for_disk: f64,
    /// The time in which the hypervisor has run something else, although this machine had work.
    pub stolen: f64,
}

impl ProcessorTicks {
    pub fn now() -> Result<ProcessorTicks> {
        let text = fs::read_to_string("/proc/stat")?;
        let fields = text.split_whitespace().skip(1).take(8);
        let uses: Vec<f64> = fields.flat_map(str::parse).collect();
        let [_, _, _, idle, waiting_for_disk, _, _, stolen] = uses[..] else {
            anyhow::bail!("/proc/stat does not begin with eight numbers");
        };
        Ok(ProcessorTicks {
            available: uses.iter().sum::<f64>() - stolen,
            idle,
            waiting_for_disk,
            stolen,
        })
    }

    /// Returns the share of the time since `before` that was stolen.
    pub fn stolen_share_since(&self, before: &ProcessorTicks) -> f64 {
        let stolen = self.stolen - before.stolen;
        stolen / (stolen + self.available - before.available)
    }
}

/// Waits, for some seconds at most, until the processors are mostly idle, so that one run's background work does not slow the
/// next one.
pub fn wait_until_quiet() -> Result<()> {
    const LOOK: Duration = Duration::from_millis(150);
    const LOOKS: u32 = 40;
    const IDLE_SHARE: f64 = 0.75;
    for _ in 0..LOOKS {
        let before = ProcessorTicks::now()?;
        std::thread::sleep(LOOK);
        let after = ProcessorTicks::now()?;
        if after.idle - before.idle >= IDLE_SHARE * (after.available - before.available) {
            break;
        }
    }
    Ok(())
}
