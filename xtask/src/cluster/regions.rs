//! The second region of a deployment, in `DIR/region-2`: six more nodes with a follower of the deployment's volume, and a replica.
//!
//! The regions share programs, authority and archive. Each has a relay, so either can be the follower.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use deployment::{Account, Binaries, Daemon, DeploymentLayout, NodeProcess, Server, capture, six_nodes};
use serde_json::Value;

use super::record::Record;
use super::tools::{Tools, VOLUME_FILE};
use super::up::{print_value, quoted};
use crate::report;

const DIRECTORY: &str = "region-2";
const SERVER: &str = "far";
/// The distance of its ports from those of the first region.
const PORT_OFFSET: u16 = 20;
/// How long to wait for the first snapshot in an archive, and for a relay.
const READY_TIMEOUT: Duration = Duration::from_mins(3);
const POLL: Duration = Duration::from_millis(500);

pub struct SecondRegion {
    pub layout: DeploymentLayout,
    pub record: Record,
}

impl SecondRegion {
    /// Returns the second region of a deployment that has one.
    pub fn find(first: &DeploymentLayout, record: Record) -> Option<SecondRegion> {
        SecondRegion::place(first, record).filter(|region| region.layout.root.exists())
    }

    /// Returns `None` if there are no ports above those of the first region.
    fn place(first: &DeploymentLayout, record: Record) -> Option<SecondRegion> {
        let port_base = record
            .port_base
            .checked_add(PORT_OFFSET)
            .filter(|port| *port <= u16::MAX - 16)?;
        Some(SecondRegion {
            layout: DeploymentLayout::new(&first.root.join(DIRECTORY)),
            record: Record { port_base, ..record },
        })
    }

    /// Creates its directory, unless it exists.
    pub fn create(first: &DeploymentLayout, record: Record, account: &Account) -> Result<SecondRegion> {
        let region =
            SecondRegion::place(first, record).context("a second region needs a lower --port-base")?;
        if !region.layout.root.exists() {
            let nodes = region.nodes().into_iter().map(|node| node.port);
            for port in nodes.chain([region.record.primary_port()]) {
                ensure!(
                    TcpListener::bind(("127.0.0.1", port)).is_ok(),
                    "port {port}, which the second region needs, is already in use: choose another range with --port-base"
                );
            }
            account.create_dir(&region.layout.root)?;
        }
        for (link, target) in [(region.layout.bin(), "../bin"), (region.layout.pki(), "../pki")] {
            if !link.is_symlink() {
                symlink(target, &link).with_context(|| format!("create {}", link.display()))?;
            }
        }
        Ok(region)
    }

    pub fn nodes(&self) -> Vec<NodeProcess> {
        six_nodes(&self.layout, self.record.node_port_base())
    }

    /// Returns the place of its only server, whether or not that exists.
    pub fn server(&self, binaries: &Binaries, account: &Account) -> Server {
        Server {
            pgdata: self.layout.compute(SERVER),
            port: self.record.primary_port(),
            log: self.layout.compute_log(SERVER),
            binaries: binaries.clone(),
            account: account.clone(),
        }
    }

    /// Creates the follower, unless the region has had it before. Returns the tools for this region.
    pub fn ensure_follower(&self, first: &Tools, server: &Server) -> Result<Tools> {
        let file = self.layout.root.join(VOLUME_FILE);
        let mut tools = Tools {
            addresses: self.nodes().iter().map(NodeProcess::address).collect(),
            certificates: first.certificates.clone(),
            archive_key: first.archive_key.clone(),
            last_volume: fs::read_to_string(&file).ok(),
        };
        tools.use_by_default(server)?;
        if tools.last_volume.is_none() {
            report::step("Creating the follower");
            wait_for_archive(first, server)?;
            let mut create = tools.quorumctl(server);
            create.args(["--json", "follower", "create", "--of", &first.volume(server)?]);
            let created: Value =
                serde_json::from_str(&capture(create.args(["--source", &first.addresses.join(",")]))?)?;
            let volume = created["volume"]
                .as_str()
                .context("quorumctl has printed no volume")?;
            fs::write(&file, volume).with_context(|| format!("write {}", file.display()))?;
            tools.last_volume = Some(volume.to_owned());
        }
        Ok(tools)
    }
}

/// Waits until the volume can be restored, which a new follower and a switchover require.
fn wait_for_archive(tools: &Tools, server: &Server) -> Result<()> {
    wait_for_status(tools, server, "archive", |status| {
        !status["oldest_restore_time"].is_null()
    })
}

/// Waits until a switchover to this region would be accepted, if it has the follower.
pub fn wait_for_follower(tools: &Tools, server: &Server) -> Result<()> {
    if !tools.is_follower(server)? {
        return Ok(());
    }
    wait_for_status(tools, server, "follower", |status| {
        status[0]["relay"]["state"] == "streaming"
    })?;
    wait_for_archive(tools, server)
}

/// Polls `quorumctl SUBJECT status`.
fn wait_for_status(
    tools: &Tools,
    server: &Server,
    subject: &str,
    is_ready: fn(&Value) -> bool,
) -> Result<()> {
    let (volume, began) = (tools.volume(server)?, Instant::now());
    loop {
        let mut status = tools.quorumctl(server);
        let output = status
            .args(["--json", "--volume", &volume, subject, "status"])
            .output()?;
        if is_ready(&serde_json::from_slice(&output.stdout).unwrap_or_default()) {
            return Ok(());
        }
        ensure!(
            began.elapsed() < READY_TIMEOUT,
            "the {subject} is not ready: see quorumctl --nodes {} --volume {volume} {subject} status",
            tools.addresses.join(",")
        );
        std::thread::sleep(POLL);
    }
}

/// Returns the place of a region's `quorumctl follower run`, whose log is `relay.log`.
pub fn relay(layout: &DeploymentLayout) -> Daemon {
    Daemon {
        program: "quorumctl",
        port: 0,
        data: layout.root.join("relay"),
    }
}

pub fn start_relay(layout: &DeploymentLayout, tools: &Tools, server: &Server) -> Result<()> {
    let relay = relay(layout);
    if relay.running_pid().is_none() {
        relay.spawn(tools.quorumctl(server).args(["follower", "run"]), &server.account)?;
    }
    Ok(())
}

/// Prints the second region's values, and the commands that show and exchange the roles.
pub fn print(first: &Tools, second: &Tools, server: &Server) -> Result<()> {
    print_value("region_2_uri", &server.uri());
    print_value("region_2_nodes", &second.addresses.join(","));
    print_value("region_2_volume", &second.volume(server)?);
    let follower = if second.is_follower(server)? {
        second
    } else {
        first
    };
    let quorumctl = format!(
        "{} --nodes {} --volume {}",
        quoted(&server.binaries.quorumctl().display().to_string()),
        follower.addresses.join(","),
        follower.volume(server)?
    );
    eprintln!(
        "\nTo see how far the follower is behind, and to make it the primary, run\n\n  \
         {quorumctl} follower status\n  \
         {quorumctl} follower switchover\n\n\
         read_write_uri finds the writer in either region. Afterwards, up prints the commands for the way back."
    );
    Ok(())
}
