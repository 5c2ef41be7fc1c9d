//! The killed processes of a server. Only the kernel's counter for the compute's cgroup tells a kill for memory from another one.

use std::fs;
use std::path::Path;

use api::{Event, EventKind};

use crate::messages::LACK_OF_MEMORY;

const MOUNT: &str = "/sys/fs/cgroup";
const MAX_UNREPORTED: usize = 20;

pub struct Crashes {
    memory_kills: u64,
    pub unreported: Vec<Event>,
    /// About the last crash.
    pub warning: Option<String>,
}

impl Crashes {
    pub fn new() -> Crashes {
        Crashes {
            memory_kills: count_memory_kills(),
            unreported: Vec::new(),
            warning: None,
        }
    }

    /// Adds the cause to the description of a process's end, if that is the kernel. Returns whether it is.
    pub fn explain(&mut self, end: &mut String) -> bool {
        let before = std::mem::replace(&mut self.memory_kills, count_memory_kills());
        let is_for_memory = self.memory_kills > before && end.replace(':', "").contains("signal 9");
        if is_for_memory {
            *end += &format!(", {LACK_OF_MEMORY}");
        }
        is_for_memory
    }

    /// Takes the postmaster's message about a child.
    pub fn note(&mut self, mut end: String) {
        let (kind, remedy) = match self.explain(&mut end) {
            true => (
                EventKind::OutOfMemory,
                "raise the maximum of --memory, or use less",
            ),
            false => (EventKind::Crash, "see the log"),
        };
        let now = jiff::Timestamp::now();
        let message = format!("{end}; all sessions have ended");
        self.warning = Some(format!("at {}, {message}: {remedy}", now.strftime("%F %T UTC")));
        self.unreported.truncate(MAX_UNREPORTED);
        self.unreported.push(Event {
            time_ms: now.as_millisecond().unsigned_abs(),
            kind,
            message,
        });
    }
}

/// Reads the nearest group that has the controller. In a container, that is the root of the mount.
fn count_memory_kills() -> u64 {
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let counts = memberships.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.events",
            "memory" => "memory.oom_control",
            _ => return None,
        };
        let read =
            |group: &Path| fs::read_to_string(Path::new(MOUNT).join(controllers).join(group).join(file)).ok();
        let text = Path::new(path).ancestors().find_map(read)?;
        text.lines()
            .find_map(|line| line.strip_prefix("oom_kill ")?.parse::<u64>().ok())
    });
    counts.sum()
}
