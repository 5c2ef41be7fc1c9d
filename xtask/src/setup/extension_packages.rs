//! Debian's packages of third-party extensions and their sources, for the suite `extensions` and a benchmark. Installing them
//! must not change the server's version.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};
use deployment::{Binaries, as_root, capture, debian_release, distribution_major, extension_source};
use types::PgMajor;

use super::packages::{apt_install, installed_postgres, installed_version, listed_versions};
use super::repository::{Repository, extract_source};
use crate::report;

/// Extensions that store data, or change how other data is stored, and their packages without the prefix with the version.
const PACKAGES: [(&str, &str); 24] = [
    ("pg_cron", "cron"),
    ("debversion", "debversion"),
    ("hll", "hll"),
    ("hypopg", "hypopg"),
    ("ip4r", "ip4r"),
    ("jsquery", "jsquery"),
    ("orafce", "orafce"),
    ("pg_partman", "partman"),
    ("periods", "periods"),
    ("pgaudit", "pgaudit"),
    ("pglogical", "pglogical"),
    ("pgmp", "pgmp"),
    ("pg_sphere", "pgsphere"),
    ("vector", "pgvector"),
    ("pointcloud", "pointcloud"),
    ("postgis", "postgis-3"),
    ("prefix", "prefix"),
    ("q3c", "q3c"),
    ("rdkit", "rdkit"),
    ("pg_repack", "repack"),
    ("rum", "rum"),
    ("semver", "semver"),
    ("tdigest", "tdigest"),
    ("unit", "unit"),
];

/// Installs the missing packages of the wanted extensions, each in the newest version that works with the installed server, and
/// unpacks their sources. A package or a source that cannot be had is reported and left out.
///
/// # Errors
/// `apt-cache` fails, or the mirror cannot be reached.
pub fn install_extension_packages(is_wanted: impl Fn(&str) -> bool) -> Result<()> {
    report::step("Installing extensions and their sources (apt-get)");
    let major = distribution_major();
    let (pins, repository) = (installed_postgres(), Repository::open(debian_release(major))?);
    for (extension, name) in PACKAGES.into_iter().filter(|(extension, _)| is_wanted(extension)) {
        let package = format!("postgresql-{major}-{name}");
        let is_there = installed_version(&package).is_some()
            || listed_versions(Command::new("apt-cache"), &package)?
                .iter()
                .any(|version| apt_install(&[&[format!("{package}={version}")], &pins[..]].concat()).is_ok());
        if is_there {
            let mut query = Command::new("dpkg-query");
            query.args([
                "--show",
                "--showformat=${source:Package}=${source:Version}",
                &package,
            ]);
            if unpack_source(&repository, &capture(&mut query)?, extension).is_err() {
                report::detail(&format!("could not get the source of {package}"));
            }
        } else if extension != "vector" || build_pgvector(major).is_err() {
            report::detail(&format!("could not install {package} for this server"));
        }
    }
    Ok(())
}

/// Unpacks a source package, unless the extension has a source already.
fn unpack_source(repository: &Repository, package: &str, extension: &str) -> Result<()> {
    let target = extension_source(extension);
    if target.exists() {
        return Ok(());
    }
    let parent = target.parent().context("the sources' directory")?;
    fs::create_dir_all(parent)?;
    let scratch = tempfile::tempdir_in(parent)?;
    repository.download_source(package, scratch.path())?;
    let description = fs::read_dir(&scratch)?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .find(|path| path.extension().is_some_and(|end| end == "dsc"));
    let draft = scratch.path().join("draft");
    extract_source(&description.context("the package has no description")?, &draft)?;
    Ok(fs::rename(draft, target)?)
}

/// Builds and installs pgvector from the source package of Debian 13, because Debian 12 has no package of it.
fn build_pgvector(major: PgMajor) -> Result<()> {
    unpack_source(
        &Repository::open(debian_release(PgMajor::V17))?,
        "pgvector",
        "vector",
    )?;
    let pg_config = format!(
        "PG_CONFIG={}",
        Binaries::of(major).postgres("pg_config").display()
    );
    for (mut make, target) in [(Command::new("make"), "all"), (as_root("make")?, "install")] {
        make.arg("-C").arg(extension_source("vector"));
        capture(make.args([&pg_config, "with_llvm=no", target]))?;
    }
    Ok(())
}
