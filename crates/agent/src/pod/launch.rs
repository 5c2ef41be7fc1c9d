//! The environment and the files that the operator gives a compute's pod.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use serde::{Deserialize, Serialize};
use tls::TlsFiles;

use crate::messages::{Setup, StartAs};
use crate::protocol::Placement;

pub const POSTGRES_PORT: u16 = 5432;
pub const AGENT_PORT: u16 = 7190;

/// The variables with a [`Launch`] as JSON, the pod's address, and its UID.
pub const LAUNCH_VARIABLE: &str = "QUORUM_AGENT_LAUNCH";
pub const ADDRESS_VARIABLE: &str = "QUORUM_AGENT_POD_IP";
pub const UID_VARIABLE: &str = "QUORUM_AGENT_POD_UID";

/// The mount of the database's Secret, and its files: a [`Spec`](crate::messages::Spec), the operator's authority, and a certificate with its key.
pub const SECRET_DIRECTORY: &str = "/etc/pg-quorum";
pub const SPEC_FILE: &str = "spec.json";
pub const AUTHORITY_FILE: &str = "ca.pem";
pub const PAIR_FILE: &str = "agent.pem";

/// The facts in which the pods of one database may differ. None is secret. An image may be older than the operator, or newer, so
/// new fields need defaults.
#[derive(Serialize, Deserialize)]
pub struct Launch {
    pub name: String,
    pub role: StartAs,
    pub failover_priority: u32,
    /// See [`Placement::parameters`].
    pub parameters: BTreeMap<String, String>,
}

pub(super) fn variable(name: &str) -> Result<String> {
    std::env::var(name).with_context(|| format!("cannot read {name}, which quorum-operator sets"))
}

pub(super) fn tls_files() -> TlsFiles {
    let directory = Path::new(SECRET_DIRECTORY);
    TlsFiles {
        authority: directory.join(AUTHORITY_FILE),
        certificate: directory.join(PAIR_FILE),
        key: directory.join(PAIR_FILE),
    }
}

pub(super) fn read() -> Result<(Setup, StartAs, Placement)> {
    let launch: Launch = serde_json::from_str(&variable(LAUNCH_VARIABLE)?).context(LAUNCH_VARIABLE)?;
    let path = Path::new(SECRET_DIRECTORY).join(SPEC_FILE);
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    // The parser's error might quote a secret.
    let mut setup: Setup =
        serde_json::from_slice(&bytes).map_err(|_| anyhow!("{} is invalid", path.display()))?;
    let spec = &mut setup.spec;
    (spec.name, spec.failover_priority) = (launch.name, launch.failover_priority);
    let bin_directory = PathBuf::from(format!("/usr/lib/postgresql/{}/bin", spec.postgres));
    ensure!(
        bin_directory.join("postgres").exists(),
        "the image lacks PostgreSQL {}, which the database needs",
        spec.postgres
    );
    let placement = Placement {
        bin_directory,
        quorumctl: PathBuf::new(),
        account: account()?,
        host: variable(ADDRESS_VARIABLE)?,
        port: POSTGRES_PORT,
        log_directory: PathBuf::from("."),
        cpu_groups: None,
        parameters: default_parameters()?
            .into_iter()
            .chain(launch.parameters)
            .collect(),
    };
    Ok((setup, launch.role, placement))
}

/// The kubelet evicts a pod when up to 15 % of the disk is left. Some runtimes kill one that uses huge pages without a request.
fn default_parameters() -> Result<[(String, String); 2]> {
    const FOR_WAL_MB: u64 = 1024;
    let disk = rustix::fs::statvfs(".").context("cannot measure the disk")?;
    let free_mb = ((disk.f_blocks * disk.f_frsize) >> 20) / 5 + FOR_WAL_MB;
    Ok([
        ("huge_pages", "off".to_owned()),
        ("pg_quorum.min_free_space", format!("{free_mb}MB")),
    ]
    .map(|(name, value)| (name.to_owned(), value)))
}

fn account() -> Result<String> {
    let id = std::process::Command::new("id")
        .arg("-un")
        .output()
        .context("cannot run id")?;
    ensure!(
        id.status.success(),
        "the pod's user has no name in the image's /etc/passwd, which PostgreSQL needs"
    );
    Ok(String::from_utf8(id.stdout)?.trim().to_owned())
}
