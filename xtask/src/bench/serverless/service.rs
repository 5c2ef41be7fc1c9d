//! Six nodes with TLS and tokens, a supervisor and a gateway, beside a stock server's directory.

use std::ops::RangeInclusive;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use deployment::{Account, Binaries, Certificates, NodeProcess, Settings, Supervisor, capture, six_nodes};
use serde_json::Value;

use crate::bench::setup::{Bench, Rig};
use crate::report;

/// The policy of a database that is measured asleep.
pub const SLEEP_SOON: &str = "--sleep-after=1s";
const CLOSE_SOON: &str = "--close-after-ms=3000";
/// How long to wait until computes have stopped and segments are closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Dropping it ends all processes and removes their files.
pub struct Service {
    pub supervisor: Supervisor,
    /// The nodes, and a stock server that is not started.
    pub rig: Rig,
}

impl Service {
    pub fn start(bench: &Bench<'_>) -> Result<Service> {
        Service::start_of(bench, &Binaries::of(bench.binaries.major), "serverless", 0..=50)
    }

    /// Starts these programs, on the ports at these distances from `--port-base`.
    pub fn start_of(
        bench: &Bench<'_>,
        built: &Binaries,
        name: &str,
        ports: RangeInclusive<u16>,
    ) -> Result<Service> {
        let (account, port_base) = (&bench.account, bench.options.port_base + ports.start());
        let mut rig = bench.rig(&bench.root.join(name), port_base)?;
        rig.server
            .configure(&Settings::local(port_base, &rig.layout.sockets()))?;
        let binaries = built.copy_all_to(&rig.layout.bin(), account)?;
        let mut flags = Certificates::make(&rig.layout.pki(), &binaries, account)?.node_flags();
        flags.push(CLOSE_SOON.to_owned());
        rig.nodes = six_nodes(&rig.layout, port_base + 2);
        for node in &rig.nodes {
            rig.processes.push(node.start(&binaries, account, &flags)?);
        }
        let supervisor = Supervisor {
            layout: rig.layout.clone(),
            binaries,
            nodes: rig.nodes.iter().map(NodeProcess::address).collect(),
            has_tls: true,
            ports: port_base + 8..=bench.options.port_base + ports.end(),
            account: account.clone(),
            compute_account: Account::named("nobody")?,
        };
        let service = Service { supervisor, rig };
        service.supervisor.start(&[])?;
        service
            .supervisor
            .start_gateway(&service.supervisor.gateway(), &[])?;
        Ok(service)
    }

    /// Runs `quorumctl --json database ARGUMENTS`.
    pub fn database(&self, arguments: &[&str]) -> Result<Value> {
        let printed = capture(
            self.supervisor
                .quorumctl()
                .args(["--json", "database"])
                .args(arguments),
        )?;
        Ok(serde_json::from_str(&printed)?)
    }

    /// Runs `create` or `branch`, and returns the URI.
    pub fn uri_from(&self, arguments: &[&str]) -> Result<String> {
        Ok(self.database(arguments)?["uri"]
            .as_str()
            .context("quorumctl printed no URI")?
            .to_owned())
    }

    /// Creates a database with pgbench's tables, and returns its URI.
    pub fn create_filled(&self, name: &str, scale: u32, policy: &str) -> Result<String> {
        let uri = self.uri_from(&["create", name, policy])?;
        let mut pgbench = Command::new(self.supervisor.binaries.postgres("pgbench"));
        capture(pgbench.args(["--initialize", "--quiet", "--scale", &scale.to_string(), &uri]))?;
        Ok(uri)
    }

    /// Connects once, and returns the answer.
    pub fn query(&self, uri: &str, query: &str) -> Result<String> {
        let mut psql = Command::new(self.supervisor.binaries.postgres("psql"));
        Ok(capture(psql.args(["-XAtwc", query, uri]))?.trim().to_owned())
    }

    /// Waits until the nodes have turned a load into pages. By default, they do so long before they close a segment. With
    /// [`CLOSE_SOON`] they would not, and every opening would index that log again.
    pub fn wait_for_pages(&self, uri: &str) -> Result<()> {
        let position = |row: &Value, key| row[key].as_u64().unwrap_or_default();
        let is_behind = |row: &Value| {
            row["is_closed"] != true && position(row, "scl") > position(row, "applied_lsn") + (1 << 20)
        };
        let deadline = Instant::now() + IDLE_TIMEOUT;
        while self.segments()?.iter().any(is_behind) {
            ensure!(Instant::now() < deadline, "the nodes build no pages");
            // The session keeps the database awake, and so its segments open.
            self.query(uri, "SELECT pg_sleep(1)")?;
        }
        Ok(())
    }

    /// Waits until all databases sleep and all segments are closed.
    pub fn wait_until_idle(&self) -> Result<()> {
        let deadline = Instant::now() + IDLE_TIMEOUT;
        loop {
            let databases: Vec<Value> = serde_json::from_value(self.database(&["list"])?)?;
            let awake = databases
                .iter()
                .filter(|database| database["state"] != "sleeping")
                .count();
            let segments = self.segments()?;
            let open = segments.iter().filter(|row| row["is_closed"] != true).count();
            if awake == 0 && open == 0 {
                ensure!(
                    segments.len() == 6 * databases.len(),
                    "the nodes do not list all segments"
                );
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "{awake} databases stay awake, and {open} segments stay open"
            );
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    fn segments(&self) -> Result<Vec<Value>> {
        let mut status = self.supervisor.quorumctl();
        // A node's certificate shows all volumes.
        status
            .current_dir(self.rig.layout.pki())
            .env("XDG_CONFIG_HOME", self.rig.root())
            .args(["--tls-ca=ca.pem", "--tls-cert=node.pem", "--tls-key=node.key"])
            .args([
                "--json",
                "--nodes",
                &self.supervisor.nodes.join(","),
                "node",
                "status",
            ]);
        serde_json::from_slice(&status.output()?.stdout).context("quorumctl node status")
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if let Err(error) = self.supervisor.discard() {
            report::detail(&format!("{error:#}"));
        }
    }
}
