//! Runs `quorumctl` for the nodes of one region.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use deployment::{Certificates, Server, capture};

use super::nodes::{NodeState, answering, missing, volume_of};
use crate::report;

/// How long nodes may take to open their stores, on a busy machine.
const NODES_PATIENCE: Duration = Duration::from_secs(180);
/// How much longer the last two of six nodes may take than the others.
const STRAGGLERS_PATIENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(200);

/// The file that names the deployment's volume, because its nodes may get further ones.
pub const VOLUME_FILE: &str = "volume";

/// Addresses and certificates with which `quorumctl` connects to the nodes.
pub struct Tools {
    pub addresses: Vec<String>,
    pub certificates: Option<Certificates>,
    pub archive_key: Option<PathBuf>,
    /// The content of [`VOLUME_FILE`].
    pub last_volume: Option<String>,
}

impl Tools {
    fn arguments(&self) -> Vec<String> {
        let mut arguments = vec!["--nodes".to_owned(), self.addresses.join(",")];
        arguments.extend(self.certificates.iter().flat_map(Certificates::tool_flags));
        arguments
    }

    /// Returns a `quorumctl` command that runs under the servers' account.
    pub fn quorumctl(&self, server: &Server) -> Command {
        let mut command = server.account.command(server.binaries.quorumctl());
        command.args(self.arguments());
        command.envs(self.archive_key.iter().map(|key| ("PG_QUORUM_ARCHIVE_KEY", key)));
        command
    }

    /// Lets the caller's account and the servers' account run `quorumctl --nodes` without naming the certificates.
    pub fn use_by_default(&self, server: &Server) -> Result<()> {
        let mut callers = Command::new(server.binaries.quorumctl());
        callers.args(self.arguments());
        for mut command in [callers, self.quorumctl(server)] {
            capture(command.args(["pki", "use"]))?;
        }
        Ok(())
    }

    /// Returns the status that each node reports. A node's problem is in its row, and is not an error here.
    fn nodes(&self, server: &Server) -> Result<Vec<NodeState>> {
        let mut command = self.quorumctl(server);
        let output = command
            .args(["--json", "node", "status"])
            .output()
            .context("start quorumctl")?;
        serde_json::from_slice(&output.stdout).with_context(|| {
            let said = String::from_utf8_lossy(&output.stderr);
            format!(
                "quorumctl node status failed ({}): {}",
                output.status,
                said.trim()
            )
        })
    }

    /// Returns the deployment's volume, which must exist.
    pub fn volume(&self, server: &Server) -> Result<String> {
        volume_of(&self.nodes(server)?, self.last_volume.as_deref()).context("the nodes have no volume")
    }

    /// Whether the volume follows that of the other region.
    pub fn is_follower(&self, server: &Server) -> Result<bool> {
        let mut show = self.quorumctl(server);
        // The exit status is 1 if a copy is missing.
        let output = show
            .args(["--json", "--volume", &self.volume(server)?, "volume", "show"])
            .output()?;
        let shown: serde_json::Value = serde_json::from_slice(&output.stdout)
            .with_context(|| String::from_utf8_lossy(&output.stderr).trim().to_owned())?;
        Ok(shown["regions"]["role"] == "follower")
    }

    /// Returns the volume that the nodes keep, or `None` if all nodes answer and keep none. Nodes answer only after
    /// opening their stores, so this waits for those that do not answer yet.
    pub fn wait_for_volume(&self, server: &Server) -> Result<Option<String>> {
        let begin = Instant::now();
        let mut enough_since = None;
        loop {
            let nodes = self.nodes(server)?;
            let missing = missing(&nodes);
            let volume = volume_of(&nodes, self.last_volume.as_deref());
            if missing.is_empty() {
                return Ok(volume);
            }
            if volume.is_some() && answering(&nodes) >= 4 {
                let since = *enough_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= STRAGGLERS_PATIENCE {
                    missing.iter().for_each(|node| report::detail(node));
                    return Ok(volume);
                }
            }
            if begin.elapsed() >= NODES_PATIENCE {
                bail!(
                    "not enough storage nodes answer: an existing volume needs four of its six, a new one needs all\n\
                     {}",
                    missing.join("\n")
                );
            }
            std::thread::sleep(POLL);
        }
    }
}
