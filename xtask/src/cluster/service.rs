//! A deployment's supervisor and gateway. `DIR/gateway.port` keeps the first of their ports for later calls of `up`.

use std::fs;
use std::net::TcpListener;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use deployment::{Account, Binaries, DeploymentLayout, NodeProcess, Supervisor, capture, six_nodes};

use super::record::{DEFAULT_PORT_BASE, Record};
use crate::report;

const PORT_FILE: &str = "gateway.port";
/// The ports after a deployment's nodes may be the next deployment's. So each gets a block above the range from which Linux
/// takes the ports of outgoing connections.
const FIRST_PORT: u16 = 61000;
const BLOCK_PORTS: u16 = 100;
/// A prime, so that port bases with a regular distance prefer different blocks.
const BLOCKS: u16 = 43;
/// The servers' account owns the authority and the nodes, so computes without an account of their database need another one.
const COMPUTE_USER: &str = "quorum-compute";

/// Starts the supervisor and the gateway unless they run, and makes them the caller's defaults in `quorumctl`.
/// `other` has the name and the nodes of the other region.
pub fn start(
    layout: &DeploymentLayout,
    record: Record,
    other: Option<(&str, &[NodeProcess])>,
    archive_key: Option<&Path>,
) -> Result<Supervisor> {
    let supervisor = choose_ports(layout, record, None)?;
    let flag = other.map(|(name, nodes)| {
        format!(
            "--region={name}={}",
            Vec::from_iter(nodes.iter().map(NodeProcess::address)).join(",")
        )
    });
    run(&supervisor, Vec::from_iter(flag), archive_key)?;
    use_by_default(&supervisor)?;
    Ok(supervisor)
}

/// Keeps the last ports if they are free. `neighbor` may not listen yet.
pub fn choose_ports(
    layout: &DeploymentLayout,
    record: Record,
    neighbor: Option<&Supervisor>,
) -> Result<Supervisor> {
    let is_free = |port| is_free(port) && neighbor.is_none_or(|it| !it.ports.contains(&port));
    let last = last_port(layout);
    let mut supervisor = describe(layout, record, last.unwrap_or(FIRST_PORT), compute_account()?)?;
    let daemons = [supervisor.process(), supervisor.gateway()];
    let is_running = daemons.iter().any(|daemon| daemon.running_pid().is_some());
    if last.is_none() || !is_running && !daemons.iter().all(|daemon| is_free(daemon.port)) {
        supervisor.ports = free_block(record.port_base, is_free).context("no free ports for the gateway")?;
        let port = supervisor.gateway().port;
        fs::write(layout.root.join(PORT_FILE), port.to_string())
            .with_context(|| format!("write {PORT_FILE}"))?;
        if let Some(last) = last {
            report::step(&format!(
                "The ports from {last} on are in use: URIs now have the port {port}"
            ));
        }
    }
    Ok(supervisor)
}

/// Starts the supervisor and the gateway unless they run.
pub fn run(supervisor: &Supervisor, mut flags: Vec<String>, archive_key: Option<&Path>) -> Result<()> {
    if supervisor.process().running_pid().is_none() {
        report::step("Starting the supervisor");
        flags.extend(archive_key.map(|key| format!("--archive-key={}", key.display())));
        supervisor.start(&flags)?;
    }
    if supervisor.gateway().running_pid().is_none() {
        report::step("Starting the gateway");
        supervisor.start_gateway(&supervisor.gateway(), &[])?;
    }
    Ok(())
}

pub fn use_by_default(supervisor: &Supervisor) -> Result<()> {
    let mut command = supervisor.quorumctl();
    capture(command.args(["database", "use", "--nodes", &supervisor.nodes.join(",")])).map(drop)
}

/// Returns the supervisor that has run in this place, to stop it.
pub fn find(layout: &DeploymentLayout, record: Record) -> Result<Option<Supervisor>> {
    last_port(layout)
        .map(|port| describe(layout, record, port, Account::caller()))
        .transpose()
}

/// Stops the gateway, the supervisor and its computes, if the deployment has them.
pub fn stop(layout: &DeploymentLayout, record: Record) -> Result<()> {
    let Some(supervisor) = find(layout, record)? else {
        return Ok(());
    };
    report::step("Stopping the gateway, the supervisor and its computes");
    // The defaults stay. Without them, the next command would reach another deployment's databases.
    supervisor.stop()
}

fn describe(
    layout: &DeploymentLayout,
    record: Record,
    first_port: u16,
    compute_account: Account,
) -> Result<Supervisor> {
    Ok(Supervisor {
        layout: layout.clone(),
        binaries: Binaries {
            ours: layout.bin(),
            ..Binaries::of(record.postgres)
        },
        nodes: six_nodes(layout, record.node_port_base())
            .iter()
            .map(NodeProcess::address)
            .collect(),
        has_tls: record.tls,
        ports: block(first_port),
        account: Account::for_servers()?,
        compute_account,
    })
}

fn compute_account() -> Result<Account> {
    Account::named(COMPUTE_USER).or_else(|_| {
        report::step(&format!("Creating the system user {COMPUTE_USER}"));
        let mut useradd = Command::new("/usr/sbin/useradd");
        useradd.args([
            "--system",
            "--user-group",
            "--home-dir=/nonexistent",
            "--shell=/usr/sbin/nologin",
        ]);
        let created = capture(useradd.arg(COMPUTE_USER));
        // Another `up` may have created it first.
        Account::named(COMPUTE_USER).map_err(|missing| created.err().unwrap_or(missing))
    })
}

pub fn has_run(layout: &DeploymentLayout) -> bool {
    last_port(layout).is_some()
}

fn last_port(layout: &DeploymentLayout) -> Option<u16> {
    let port = fs::read_to_string(layout.root.join(PORT_FILE))
        .ok()?
        .trim()
        .parse()
        .ok()?;
    (1..=u16::MAX - BLOCK_PORTS).contains(&port).then_some(port)
}

fn block(first: u16) -> RangeInclusive<u16> {
    first..=first + (BLOCK_PORTS - 1)
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

/// Returns the first block in which gateway and supervisor can listen, apart from the ports of the deployment's servers.
fn free_block(port_base: u16, is_free: impl Fn(u16) -> bool) -> Option<RangeInclusive<u16>> {
    let preferred = port_base % BLOCKS + BLOCKS - DEFAULT_PORT_BASE % BLOCKS;
    (preferred..preferred + BLOCKS)
        .map(|number| block(FIRST_PORT + number % BLOCKS * BLOCK_PORTS))
        .filter(|ports| !ports.contains(&port_base) && !ports.contains(&(port_base + 15)))
        .find(|ports| ports.clone().take(2).all(&is_free))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn stopped_deployments_side_by_side_get_different_ports() {
        for distance in [16_u16, 20, 100, 1000] {
            let first = |number: u16| {
                *free_block(DEFAULT_PORT_BASE + number * distance, |_| true)
                    .unwrap()
                    .start()
            };
            assert_eq!(first(0), FIRST_PORT);
            assert_eq!(BTreeSet::from_iter((0..40).map(first)).len(), 40);
        }
    }

    #[test]
    fn a_block_that_is_in_use_is_skipped() {
        assert_eq!(
            free_block(DEFAULT_PORT_BASE, |port| port != 61001),
            Some(61100..=61199)
        );
        assert_eq!(free_block(u16::MAX - 16, |_| false), None);
    }
}
