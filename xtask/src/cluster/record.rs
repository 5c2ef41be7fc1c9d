//! The options that a deployment was created with: `DIR/deployment.json`, so that later calls of `up` and `down` find
//! the same ports.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use types::PgMajor;

pub const DEFAULT_PORT_BASE: u16 = 15432;

/// The choices that are fixed for a deployment's life.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The primary's port; replicas follow it, and the nodes start ten above it.
    pub port_base: u16,
    /// Whether the nodes are six processes instead of one.
    pub processes: bool,
    /// Whether all of them use mutual TLS. Deployments from before TLS was supported do not.
    #[serde(default)]
    pub tls: bool,
    /// The servers' major version.
    #[serde(default = "first_supported_major")]
    pub postgres: PgMajor,
}

fn first_supported_major() -> PgMajor {
    PgMajor::V15
}

impl Record {
    pub fn primary_port(self) -> u16 {
        self.port_base
    }

    pub fn node_port_base(self) -> u16 {
        self.port_base + 10
    }

    fn path(directory: &Path) -> PathBuf {
        directory.join("deployment.json")
    }

    /// Returns the record of a deployment, or `None` if the directory holds none.
    pub fn read(directory: &Path) -> Result<Option<Record>> {
        let path = Record::path(directory);
        if !path.exists() {
            return Ok(None);
        }
        let text = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        serde_json::from_slice(&text)
            .map(Some)
            .with_context(|| format!("{} is not a deployment's record", path.display()))
    }

    pub fn write(self, directory: &Path) -> Result<()> {
        let path = Record::path(directory);
        let text = serde_json::to_string_pretty(&self)?;
        fs::write(&path, text + "\n").with_context(|| format!("write {}", path.display()))
    }
}
