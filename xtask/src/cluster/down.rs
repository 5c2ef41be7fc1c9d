//! Stopping a deployment: the servers first, since the last record goes to the nodes.

use std::path::Path;

use anyhow::{Result, bail};
use deployment::{Account, Binaries, DeploymentLayout, ShutdownMode, Signal, six_nodes};

use super::record::Record;
use super::regions::{SecondRegion, relay};
use super::servers::{MOST_REPLICAS, server};
use super::{service, three_regions};
use crate::report;

/// Stops the supervisor with its computes, the replicas, the writer, the relays, then the nodes. With a region, kills only that.
///
/// # Errors
/// No deployment in the directory, or a server does not stop.
pub fn down(directory: &Path, region: Option<&str>) -> Result<()> {
    let Some(record) = Record::read(directory)? else {
        bail!(
            "{} holds no deployment (cargo xtask up --dir DIR creates one)",
            directory.display()
        );
    };
    let directory = directory.canonicalize()?;
    let layout = DeploymentLayout::new(&directory);
    if let Some(region) = region {
        return three_regions::lose(&layout, record, region);
    }
    let second = SecondRegion::find(&layout, record);
    let mut regions = vec![(&layout, record)];
    regions.extend(second.iter().map(|region| (&region.layout, region.record)));
    let standby = three_regions::find(&layout);
    let services = Vec::from_iter(
        regions
            .iter()
            .copied()
            .chain(standby.iter().map(|layout| (layout, record))),
    );
    // A supervisor that ran on would replace the other one's computes.
    for (layout, record) in &services {
        service::find(layout, *record)?
            .iter()
            .for_each(|it| it.process().stop(Signal::TERM));
    }
    let services_stopped = Vec::from_iter(
        services
            .iter()
            .map(|(layout, record)| service::stop(layout, *record)),
    );
    let (binaries, account) = (Binaries::of(record.postgres), Account::for_servers()?);
    let mut servers: Vec<_> = (0..=MOST_REPLICAS)
        .map(|number| server(&layout, record, number, &binaries, &account))
        .collect();
    servers.extend(second.iter().map(|region| region.server(&binaries, &account)));
    // A replica that outlived the writer would succeed it.
    servers.sort_by_key(|server| !server.is_replica());
    for server in servers {
        if server.postmaster().is_some() {
            report::step(&format!("Stopping the server in {}", server.pgdata.display()));
            server.stop(ShutdownMode::Fast)?;
        }
    }
    regions
        .iter()
        .for_each(|(layout, _)| relay(layout).stop(Signal::TERM));
    report::step("Stopping the nodes");
    for node in regions
        .iter()
        .flat_map(|(layout, record)| six_nodes(layout, record.node_port_base()))
    {
        node.stop();
    }
    services_stopped.into_iter().collect()
}
