//! How far the nodes of a rig have got with their log.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use deployment::{Certificates, NodeProcess, Server, capture};
use serde::Deserialize;

use super::psql::number;
use super::setup::Rig;

const PATIENCE: Duration = Duration::from_secs(1800);

/// The LSNs of a segment, from `quorumctl node status`.
#[derive(Deserialize)]
struct Positions {
    scl: f64,
    indexed_lsn: f64,
    applied_lsn: f64,
}

/// Returns how far the slowest index is behind its log.
pub fn lag_mb(rig: &Rig) -> Result<f64> {
    let lags = positions(rig)?.into_iter().map(|it| it.scl - it.indexed_lsn);
    Ok(lags.fold(0.0, f64::max) / 1e6)
}

/// Waits until all nodes have made pages of everything that is written.
pub fn wait_until_applied(rig: &Rig) -> Result<()> {
    let written = number(&rig.server, "SELECT pg_current_wal_flush_lsn() - '0/0'")?;
    let deadline = Instant::now() + PATIENCE;
    while positions(rig)?.iter().any(|it| it.applied_lsn < written) {
        ensure!(
            Instant::now() < deadline,
            "the nodes do not turn their log into pages"
        );
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}

fn positions(rig: &Rig) -> Result<Vec<Positions>> {
    let Server {
        account, binaries, ..
    } = &rig.server;
    let nodes: Vec<String> = rig.nodes.iter().map(NodeProcess::address).collect();
    let mut command = account.command(binaries.quorumctl());
    if rig.layout.pki().exists() {
        command.args(Certificates::make(&rig.layout.pki(), binaries, account)?.tool_flags());
    }
    command.args(["--json", "--nodes", &nodes.join(","), "node", "status"]);
    Ok(serde_json::from_str(&capture(&mut command)?)?)
}
