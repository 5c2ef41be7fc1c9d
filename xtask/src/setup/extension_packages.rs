//! Debian's packages of third-party extensions, for the suite `extensions`. Installing them must not change the
//! server's version.

use std::process::Command;

use anyhow::Result;
use deployment::distribution_major;

use super::packages::{apt_install, installed_postgres, installed_version, listed_versions};
use crate::report;

/// Extensions that store data, or change how other data is stored. The names lack the prefix with the version.
const PACKAGES: [&str; 24] = [
    "cron",
    "debversion",
    "hll",
    "hypopg",
    "ip4r",
    "jsquery",
    "orafce",
    "partman",
    "periods",
    "pgaudit",
    "pglogical",
    "pgmp",
    "pgsphere",
    "pgvector",
    "pointcloud",
    "postgis-3",
    "prefix",
    "q3c",
    "rdkit",
    "repack",
    "rum",
    "semver",
    "tdigest",
    "unit",
];

/// Installs the missing packages, each in the newest version that works with the installed server. A package that
/// cannot be installed is reported and left out.
///
/// # Errors
/// `apt-cache` fails.
pub fn install_extension_packages() -> Result<()> {
    let mut pins = Vec::new();
    for package in PACKAGES.map(|name| format!("postgresql-{}-{name}", distribution_major())) {
        if installed_version(&package).is_some() {
            continue;
        }
        if pins.is_empty() {
            report::step("Installing extensions (apt-get)");
            pins = installed_postgres();
        }
        let is_there = listed_versions(Command::new("apt-cache"), &package)?
            .iter()
            .any(|version| apt_install(&[&[format!("{package}={version}")], &pins[..]].concat()).is_ok());
        if !is_there {
            report::detail(&format!("could not install {package} for this server"));
        }
    }
    Ok(())
}
