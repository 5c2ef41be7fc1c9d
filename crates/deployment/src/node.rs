//! Storage nodes as processes: `quorumd`, one for each node or one for all six.

use std::fs::{self, File};
use std::io::Read;
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use crate::process::{is_alive, is_alive_as, kill, wait_until_gone};
use crate::{Account, Binaries, DeploymentLayout, NODE_NAMES};

/// How long to wait until a node listens.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait after that until it serves.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a node to stop before killing it.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Additional command-line flags of `quorumd`.
pub type NodeFlags = Vec<String>;

/// A storage node's name, port and directory.
#[derive(Clone, Debug)]
pub struct NodeProcess {
    pub name: String,
    pub az: String,
    pub port: u16,
    /// Holds `quorumd.pid`, `quorumd.log` and `data/`.
    pub directory: PathBuf,
}

/// The six nodes of a deployment, on adjacent ports.
pub fn six_nodes(layout: &DeploymentLayout, port_base: u16) -> Vec<NodeProcess> {
    let node = |(name, port): (&&str, u16)| NodeProcess {
        name: (*name).to_owned(),
        az: name.split('-').next().unwrap_or(name).to_owned(),
        port,
        directory: layout.node(name),
    };
    NODE_NAMES.iter().zip(port_base..).map(node).collect()
}

impl NodeProcess {
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Returns the directories of the node's segments.
    pub fn segment_dirs(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.data().join("segments"))
            .into_iter()
            .flatten()
            .flatten();
        entries
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_none())
            .collect()
    }

    /// Returns the directory of the node's only segment.
    ///
    /// # Panics
    /// If the node has none, or several.
    pub fn segment_dir(&self) -> PathBuf {
        let mut dirs = self.segment_dirs();
        assert_eq!(dirs.len(), 1, "the segments of {}: {dirs:?}", self.name);
        dirs.remove(0)
    }

    pub fn log(&self) -> PathBuf {
        self.directory.join("quorumd.log")
    }

    fn pid_file(&self) -> PathBuf {
        self.directory.join("quorumd.pid")
    }

    /// Returns the process that the pid file names, if it is alive.
    pub fn running_pid(&self) -> Option<u32> {
        let pid = fs::read_to_string(self.pid_file()).ok()?.trim().parse().ok()?;
        is_alive_as(pid, "quorumd").then_some(pid)
    }

    /// Starts `quorumd` for this node alone and waits until it listens.
    ///
    /// # Errors
    /// If the process ends immediately, or does not listen in time.
    pub fn start(&self, binaries: &Binaries, account: &Account, flags: &NodeFlags) -> Result<Child> {
        account.create_dir(&self.directory)?;
        let mut command = account.command(binaries.quorumd());
        command
            .args([
                "--node",
                &self.name,
                "--az",
                &self.az,
                "--listen",
                &self.address(),
                "--data",
            ])
            .arg(self.data())
            .args(flags);
        let mut child = spawn(&mut command, &self.log(), account)?;
        self.write_pid(child.id(), account)?;
        if !wait_until_listening(&mut child, self, &[], &self.log())? {
            bail!(
                "node {} does not listen on {}; its log ends with:\n{}",
                self.name,
                self.address(),
                tail(&self.log())
            );
        }
        Ok(child)
    }

    fn write_pid(&self, pid: u32, account: &Account) -> Result<()> {
        // An embedded node writes the file too, and ends if it finds one that still belongs to root.
        let path = self.pid_file().with_extension("pid.new");
        fs::write(&path, format!("{pid}\n")).with_context(|| format!("write {}", path.display()))?;
        account.own(&path)?;
        fs::rename(&path, self.pid_file()).with_context(|| format!("rename {}", path.display()))
    }

    /// Stops the node's process and waits until it has ended. If the process is an embedded one, this stops all six
    /// nodes.
    pub fn stop(&self) {
        if let Some(pid) = self.running_pid() {
            kill(pid, Signal::TERM);
            if !wait_until_gone(pid, STOP_TIMEOUT) {
                kill(pid, Signal::KILL);
                wait_until_gone(pid, STOP_TIMEOUT);
            }
        }
        let _ = fs::remove_file(self.pid_file());
    }
}

/// Starts one process with all six nodes and waits until they listen. Its log is `DIR/nodes/quorumd.log`. A node that
/// cannot be started is left out, as long as the others are enough for a volume.
///
/// # Errors
/// If the process ends immediately.
pub fn start_embedded(
    layout: &DeploymentLayout,
    nodes: &[NodeProcess],
    binaries: &Binaries,
    account: &Account,
    flags: &NodeFlags,
) -> Result<Child> {
    account.create_dir(&layout.nodes())?;
    for node in nodes {
        account.create_dir(&node.directory)?;
    }
    let first = nodes.first().context("no nodes")?;
    let log = layout.nodes().join("quorumd.log");
    let mut command = account.command(binaries.quorumd());
    command
        .args(["--embedded", "--port-base", &first.port.to_string(), "--dir"])
        .arg(layout.nodes())
        .args(flags);
    let mut child = spawn(&mut command, &log, account)?;
    for (node, later) in nodes.iter().zip(1..) {
        if wait_until_listening(&mut child, node, &nodes[later..], &log)? {
            node.write_pid(child.id(), account)?;
        }
    }
    Ok(child)
}

/// Starts a server process that outlives this one, in its own process group, with its output in a log file.
pub(crate) fn spawn(command: &mut Command, log: &Path, account: &Account) -> Result<Child> {
    let file = File::options()
        .create(true)
        .append(true)
        .open(log)
        .with_context(|| format!("open {}", log.display()))?;
    // It names every database, and their servers run as other accounts of this host.
    file.set_permissions(fs::Permissions::from_mode(0o640))?;
    account.own(log)?;
    command.stdout(file.try_clone()?).stderr(file).process_group(0);
    command
        .spawn()
        .with_context(|| format!("start {}", command.get_program().display()))
}

/// Waits until the node listens, and returns whether it does. The nodes of one process start in turn, so if a later one
/// listens, this one has been given up.
fn wait_until_listening(
    child: &mut Child,
    node: &NodeProcess,
    later: &[NodeProcess],
    log: &Path,
) -> Result<bool> {
    let listens = |node: &NodeProcess| TcpStream::connect(("127.0.0.1", node.port)).is_ok();
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        if let Ok(mut probe) = TcpStream::connect(("127.0.0.1", node.port)) {
            // A node listens before it has opened its segments. It closes an empty connection only afterwards.
            probe.set_read_timeout(Some(OPEN_TIMEOUT))?;
            let _ = probe
                .shutdown(Shutdown::Write)
                .and_then(|()| probe.read_to_end(&mut Vec::new()));
            return Ok(true);
        }
        // A child that ended is a zombie until it is waited for.
        if child.try_wait()?.is_some() || !is_alive(child.id()) {
            bail!(
                "node {} ended immediately; its log ends with:\n{}",
                node.name,
                tail(log)
            );
        }
        if Instant::now() > deadline || later.iter().any(listens) {
            return Ok(listens(node));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The last lines of a log, for an error message.
pub fn tail(log: &Path) -> String {
    const LINES: usize = 20;
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn six_nodes_are_two_in_each_of_three_zones() {
        let nodes = six_nodes(&DeploymentLayout::new(Path::new("/d")), 100);
        let seen: Vec<_> = nodes
            .iter()
            .map(|node| (node.name.as_str(), node.az.as_str(), node.port))
            .collect();
        assert_eq!(seen[0], ("az1-1", "az1", 100));
        assert_eq!(seen[5], ("az3-2", "az3", 105));
        assert_eq!(nodes[2].data(), Path::new("/d/nodes/az2-1/data"));
    }
}
