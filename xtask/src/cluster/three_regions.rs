//! A deployment whose three zones play regions. The first has the deployment's supervisor and gateway, the second has its own in
//! `DIR/az2`, and the third has only storage nodes.

use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use deployment::{Account, Binaries, DeploymentLayout, Signal, Supervisor, six_nodes};

use super::record::Record;
use super::service;
use super::up::quoted;
use crate::report;

pub const NAMES: [&str; 3] = ["az1", "az2", "az3"];

/// Returns the place of the second region's programs, if the deployment has three regions.
pub fn find(first: &DeploymentLayout) -> Option<DeploymentLayout> {
    Some(place(first)).filter(|layout| layout.root.exists())
}

fn place(first: &DeploymentLayout) -> DeploymentLayout {
    DeploymentLayout::new(&first.root.join(NAMES[1]))
}

/// Creates that place unless it exists, and gives it the present programs.
pub fn create(
    first: &DeploymentLayout,
    record: Record,
    binaries: &Binaries,
    account: &Account,
) -> Result<DeploymentLayout> {
    ensure!(
        record.processes && record.tls,
        "three regions need a deployment with --processes and TLS: choose another directory with --dir"
    );
    if let (None, Some(lone)) = (find(first), service::find(first, record)?) {
        // It starts again with the flags for several regions.
        lone.process().stop(Signal::TERM);
    }
    let layout = place(first);
    account.create_dir(&layout.root)?;
    if !layout.pki().is_symlink() {
        symlink("../pki", layout.pki()).with_context(|| format!("create {}", layout.pki().display()))?;
    }
    // A region's agents are told from the other's by their program.
    binaries.copy_all_to(&layout.bin(), account)?;
    Ok(layout)
}

/// Starts both supervisors and their gateways, unless they run. The first is the caller's default.
pub fn start(
    first: &DeploymentLayout,
    second: &DeploymentLayout,
    record: Record,
    archive_key: Option<&Path>,
) -> Result<[Supervisor; 2]> {
    let first = service::choose_ports(first, record, None)?;
    let second = service::choose_ports(second, record, Some(&first))?;
    let all = [first, second];
    for (own, supervisor) in all.iter().enumerate() {
        service::run(
            supervisor,
            Supervisor::region_flags(&NAMES, &all, own),
            archive_key,
        )?;
    }
    service::use_by_default(&all[0])?;
    Ok(all)
}

/// Kills all processes of a region, apart from the development server.
pub fn lose(first: &DeploymentLayout, record: Record, region: &str) -> Result<()> {
    let second = find(first).context("the deployment was not started with --regions 3")?;
    report::step(&format!("Killing the region {region}"));
    for (_, layout) in NAMES
        .iter()
        .zip([first, &second])
        .filter(|(name, _)| **name == region)
    {
        service::find(layout, record)?
            .iter()
            .try_for_each(Supervisor::kill)?;
    }
    for node in six_nodes(first, record.node_port_base())
        .iter()
        .filter(|node| node.az == region)
    {
        node.running_pid()
            .into_iter()
            .for_each(|pid| deployment::kill(pid, Signal::KILL));
        node.stop();
    }
    Ok(())
}

pub fn print_hints(directory: &Path, second: &Supervisor) {
    let dir = quoted(&directory.display().to_string());
    eprintln!(
        "\nIts writer runs in az1, and a replica in az2. To lose az1, see the result, and bring it back, run\n\n  \
         cargo xtask down --dir {dir} --region az1\n  \
         {quorumctl} database show shop --supervisor {url} --admin-token {token}\n  \
         cargo xtask up --dir {dir}",
        quorumctl = quoted(&second.binaries.quorumctl().display().to_string()),
        url = second.url(),
        token = quoted(&second.admin_token_file().display().to_string()),
    );
}
