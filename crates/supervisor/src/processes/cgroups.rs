//! Limits for CPU, memory and processes, in version 2 of cgroups, or in the hierarchies `cpu`, `memory` and `pids` of version 1.
//!
//! ```text
//! PARENT/quorum-UUID/          the CPU weight, both bounds of memory, and the number of processes
//! PARENT/quorum-UUID/limited   the CPU quota. The agent moves the server here
//! PARENT/quorum-UUID/exempt    the agent, its session, and the link worker
//! ```

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use agent::protocol::CpuGroups;
use anyhow::{Context, Result, ensure};
use api::Policy;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::account::Account;

const MOUNT: &str = "/sys/fs/cgroup";
const PROCS: &str = "cgroup.procs";
const LIMITED: &str = "limited";
const EXEMPT: &str = "exempt";
const PERIOD_US: f64 = 100_000.0;
/// The minimum that gets the kernel's default weight, which other services have, too.
const CORES_OF_DEFAULT_WEIGHT: f64 = 0.25;
/// A compute may have a process or thread for each megabyte of its memory, and at least this many.
const MIN_TASKS: u64 = 1024;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Group {
    path: PathBuf,
    is_v2: bool,
}

impl Group {
    fn write(&self, file: impl AsRef<Path>, value: impl ToString) -> Result<()> {
        let path = self.path.join(file);
        File::options()
            .write(true)
            .open(&path)
            .and_then(|mut file| file.write_all(value.to_string().as_bytes()))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path.join(file)).unwrap_or_default()
    }

    fn child(&self, name: &str) -> Group {
        Group {
            path: self.path.join(name),
            is_v2: self.is_v2,
        }
    }

    fn create(&self) -> Result<()> {
        use std::os::unix::fs::PermissionsExt;
        fs::create_dir_all(&self.path)
            .and_then(|()| fs::set_permissions(&self.path, fs::Permissions::from_mode(0o755)))
            .with_context(|| format!("cannot create {}", self.path.display()))
    }

    /// Prepares a group to have children with this controller. Version 2 allows that only in a group without processes.
    fn delegate(path: PathBuf, controller: &str, is_own: bool) -> Result<Group> {
        let group = Group {
            is_v2: path.join("cgroup.controllers").exists(),
            path,
        };
        let has_controller = match group.is_v2 {
            true => group
                .read("cgroup.controllers")
                .split_whitespace()
                .any(|name| name == controller),
            // The root of `pids` has no files of its own.
            false if controller == "pids" => group.path.starts_with(Path::new(MOUNT).join(controller)),
            false => group.path.join(format!("{controller}.stat")).exists(),
        };
        ensure!(
            has_controller,
            "{} is not a cgroup with the controller {controller}",
            group.path.display()
        );
        rustix::fs::access(&group.path, rustix::fs::Access::WRITE_OK)
            .with_context(|| format!("cannot write {}", group.path.display()))?;
        if group.is_v2 {
            if is_own && group.read(PROCS).trim() == std::process::id().to_string() {
                let leaf = group.child("supervisor");
                leaf.create()?;
                leaf.write(PROCS, std::process::id())?;
            }
            group.write("cgroup.subtree_control", format!("+{controller}"))?;
        }
        Ok(group)
    }
}

/// Finds a controller's group in the text of `/proc/self/cgroup`.
fn own_group(memberships: &str, controller: &str) -> Option<PathBuf> {
    let find = |wanted: &str| {
        memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers
                .split(',')
                .any(|name| name == wanted)
                .then(|| Path::new(MOUNT).join(wanted).join(path))
        })
    };
    find(controller).or_else(|| find(""))
}

/// The groups of one compute, or their parents. In version 2, both are the same.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Groups {
    cpu: Option<Group>,
    memory: Option<Group>,
    #[serde(default)]
    pids: Option<Group>,
}

impl Groups {
    /// Returns the parents, and adds a warning for each controller that cannot be used.
    pub fn parents(given: Option<&Path>, warnings: &mut Vec<String>) -> Groups {
        let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let prepare = |controller| match given {
            Some(path) => Group::delegate(std::path::absolute(path)?, controller, false),
            None => Group::delegate(
                own_group(&memberships, controller).context("there are no cgroups")?,
                controller,
                true,
            ),
        };
        let [cpu, memory, pids] = [("cpu", "CPU"), ("memory", "memory"), ("pids", "process")].map(
            |(controller, name)| match prepare(controller) {
                Ok(group) => Some(group),
                Err(error) => {
                    warnings.push(format!("{name} limits are not enforced: {error:#}"));
                    None
                }
            },
        );
        Groups { cpu, memory, pids }
    }

    pub fn of_home(&self, id: Uuid) -> Groups {
        let child = |parent: &Group| parent.child(&format!("quorum-{id}"));
        Groups {
            cpu: self.cpu.as_ref().map(child),
            memory: self.memory.as_ref().map(child),
            pids: self.pids.as_ref().map(child),
        }
    }

    /// Creates the groups, and moves the agent there. Blocks.
    pub fn enter(&self, agent: u32, account: &Account) -> Result<Option<CpuGroups>> {
        for group in self.memory.iter().chain(&self.pids) {
            if self.cpu.as_ref().is_none_or(|cpu| cpu.path != group.path) {
                group.create()?;
                group.write(PROCS, agent)?;
            }
        }
        let Some(cpu) = &self.cpu else {
            return Ok(None);
        };
        cpu.create()?;
        if cpu.is_v2 {
            cpu.write("cgroup.subtree_control", "+cpu")?;
            // A move also needs the right to write this file of the common ancestor.
            account.own(&cpu.path.join(PROCS))?;
        }
        let (limited, exempt) = (cpu.child(LIMITED), cpu.child(EXEMPT));
        for group in [&limited, &exempt] {
            group.create()?;
            account.own(&group.path.join(PROCS))?;
        }
        exempt.write(PROCS, agent)?;
        Ok(Some(CpuGroups {
            limited: limited.path.join(PROCS),
            exempt: exempt.path.join(PROCS),
        }))
    }

    /// Blocks while the kernel reclaims memory above a lowered maximum.
    pub fn apply(&self, policy: &Policy) -> Result<()> {
        let cpu = self.cpu.as_ref().map_or(Ok(()), |cpu| limit_cpu(cpu, policy));
        let memory = self.memory.as_ref().map_or(Ok(()), |it| limit_memory(it, policy));
        let tasks = (policy.memory_bytes.max >> 20).clamp(MIN_TASKS, 1 << 22);
        let pids = self
            .pids
            .as_ref()
            .map_or(Ok(()), |it| it.write("pids.max", tasks));
        cpu.and(memory).and(pids)
    }

    /// Includes the kernel's page cache.
    pub fn memory_bytes(&self) -> Option<u64> {
        let memory = self.memory.as_ref()?;
        memory
            .read(if memory.is_v2 {
                "memory.current"
            } else {
                "memory.usage_in_bytes"
            })
            .trim()
            .parse()
            .ok()
    }

    /// Returns page cache above the minimum to the machine. Blocks. Version 1 does that only when memory is short.
    pub fn reclaim(&self) {
        if let Some(memory) = &self.memory
            && let Ok(minimum) = memory.read("memory.low").trim().parse()
            && let Some(excess @ 1..) = self.memory_bytes().and_then(|used| used.checked_sub(minimum))
        {
            // This fails if there is less to reclaim, and before Linux 5.19.
            let _ = memory.write("memory.reclaim", excess);
        }
    }

    /// Fails while a process is left.
    pub fn remove(&self) -> Result<()> {
        for group in self.cpu.iter().chain(&self.memory).chain(&self.pids) {
            // Ends the programs that users have started from the server. Only version 2 has this file, since Linux 5.14.
            let _ = group.write("cgroup.kill", 1);
            for path in [&group.path.join(LIMITED), &group.path.join(EXEMPT), &group.path] {
                match fs::remove_dir(path) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    outcome => outcome.with_context(|| format!("cannot remove {}", path.display()))?,
                }
            }
        }
        Ok(())
    }
}

fn limit_cpu(cpu: &Group, policy: &Policy) -> Result<()> {
    let (weight, quota) = (
        policy.cpu.min / CORES_OF_DEFAULT_WEIGHT,
        (policy.cpu.max * PERIOD_US).round(),
    );
    let limited = cpu.child(LIMITED);
    if cpu.is_v2 {
        cpu.write("cpu.weight", (weight * 100.0).round().clamp(1.0, 10_000.0))?;
        return limited.write("cpu.max", format!("{quota} {PERIOD_US}"));
    }
    cpu.write("cpu.shares", (weight * 1024.0).round())?;
    limited.write("cpu.cfs_period_us", PERIOD_US)?;
    // Version 1 refuses a quota above that of an ancestor, which then is the limit.
    limited
        .write("cpu.cfs_quota_us", quota)
        .or_else(|_| limited.write("cpu.cfs_quota_us", -1))
}

fn limit_memory(memory: &Group, policy: &Policy) -> Result<()> {
    let [minimum, maximum] = match memory.is_v2 {
        true => ["memory.low", "memory.max"],
        false => ["memory.soft_limit_in_bytes", "memory.limit_in_bytes"],
    };
    // Swapping would slow the whole machine. A kernel without swap lacks these files.
    let _ = memory.write(
        if memory.is_v2 {
            "memory.swap.max"
        } else {
            "memory.swappiness"
        },
        0,
    );
    memory.write(minimum, policy.memory_bytes.min)?;
    memory.write(maximum, policy.memory_bytes.max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_is_in_version_2_unless_version_1_has_it() {
        let memberships = "3:cpuset:/other\n2:cpu,cpuacct:/a:b\n0::/system.slice/c\n";
        assert_eq!(
            own_group(memberships, "cpu"),
            Some("/sys/fs/cgroup/cpu/a:b".into())
        );
        assert_eq!(
            own_group(memberships, "memory"),
            Some("/sys/fs/cgroup/system.slice/c".into())
        );
    }

    #[test]
    fn a_directory_that_is_not_a_cgroup_causes_warnings_and_stays_empty() {
        let (directory, mut warnings) = (tempfile::tempdir().unwrap(), Vec::new());
        let groups = Groups::parents(Some(directory.path()), &mut warnings).of_home(Uuid::nil());
        groups.apply(&Policy::default()).unwrap();
        assert_eq!(warnings.len(), 3);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn version_2_gets_the_bounds_and_reclaims_down_to_the_minimum() {
        let directory = tempfile::tempdir().unwrap();
        let group = Group {
            path: directory.path().to_owned(),
            is_v2: true,
        };
        group.child(LIMITED).create().unwrap();
        let files = [
            "cpu.weight",
            "limited/cpu.max",
            "memory.low",
            "memory.max",
            "memory.reclaim",
            "memory.swap.max",
            "pids.max",
        ];
        for file in files {
            fs::write(group.path.join(file), "").unwrap();
        }
        fs::write(group.path.join("memory.current"), "536871912\n").unwrap();
        let groups = Groups {
            cpu: Some(group.clone()),
            memory: Some(group.clone()),
            pids: Some(group.clone()),
        };
        groups.apply(&Policy::default()).unwrap();
        groups.reclaim();
        assert_eq!(
            files.map(|file| group.read(file)),
            [
                "100",
                "400000 100000",
                "536870912",
                "4294967296",
                "1000",
                "0",
                "4096"
            ]
        );
    }

    #[test]
    #[ignore = "needs root, a version 2 group of its own with all three controllers, and TMPDIR on a disk"]
    fn a_kernel_with_version_2_enforces_the_limits() {
        let own = own_group(&fs::read_to_string("/proc/self/cgroup").unwrap(), "cpu").unwrap();
        let (account, mut warnings) = (Account::find("nobody").unwrap(), Vec::new());
        let groups = Groups::parents(None, &mut warnings).of_home(Uuid::nil());
        let (directory, mut policy) = (tempfile::tempdir().unwrap(), Policy::default());
        account.own(directory.path()).unwrap();
        let script =
            "read procs; echo $$ > $procs; dd if=/dev/zero of=file bs=1M count=16 conv=fsync; sleep 600 &";
        let mut command = account.command("sh");
        command.args(["-ec", script]).current_dir(directory.path());
        let mut agent = command.stdin(std::process::Stdio::piped()).spawn().unwrap();
        let procs = groups.enter(agent.id(), &account).unwrap().unwrap().limited;

        // The next supervisor changes the limits.
        let groups = Groups::parents(Some(&own), &mut warnings).of_home(Uuid::nil());
        assert_eq!(warnings, [""; 0]);
        (policy.cpu.max, policy.memory_bytes.min) = (0.05, 4 << 20);
        groups.apply(&policy).unwrap();
        writeln!(agent.stdin.take().unwrap(), "{}", procs.display()).unwrap();
        assert!(agent.wait().unwrap().success());
        assert!(
            !fs::read_to_string(procs.with_file_name("cpu.stat"))
                .unwrap()
                .contains("nr_throttled 0")
        );
        assert!(groups.memory_bytes().unwrap() > 16 << 20);
        groups.reclaim();
        assert!(groups.memory_bytes().unwrap() < 8 << 20);
        assert!((0..1000).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            groups.remove().is_ok()
        }));
        assert!(!procs.exists());
    }
}
