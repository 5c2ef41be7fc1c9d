//! The source package of an installed server: downloaded and unpacked. The libraries of its regression tests are built
//! against the installed headers.
//!
//! A mirror may have a server without its source. The tests of another minor release then run instead, with the `psql`
//! that they were written for, and must give the output that they give on the stock server.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use deployment::{
    Binaries, PostgresSource, capture, debian_release, distribution_major, is_debian, is_in_debian,
};
use types::PgMajor;

use super::packages::listed_versions;
use super::repository::{Repository, extract_source};
use super::{stock_output, unpacked, upstream};
use crate::report;

/// Builds the libraries as PostgreSQL does: the tests expect messages that contrib/spi/Makefile enables. The server's
/// warning flags are left out, since they may be those of a newer compiler.
const MAKEFILE: &str = "\
MODULES = $(LIBRARIES)
PG_CPPFLAGS = -DREFINT_VERBOSE
PGXS := $(shell $(PG_CONFIG) --pgxs)
include $(PGXS)
override CFLAGS := $(filter-out -W%,$(CFLAGS))
";

/// Downloads and builds the source, unless it is there.
///
/// # Errors
/// The repository has no source of this major version or cannot be reached, or the build fails.
pub fn prepare_postgres_source(binaries: &Binaries) -> Result<PostgresSource> {
    let source = PostgresSource::of_installed(binaries)?;
    if source.is_prepared() {
        return Ok(source);
    }
    report::step(&format!("Preparing the source of PostgreSQL {}", source.version));
    let parent = source.directory.parent().context("the sources' directory")?;
    fs::create_dir_all(parent)?;
    let scratch = tempfile::tempdir_in(parent)?;
    let draft = PostgresSource {
        directory: scratch.path().join("draft"),
        ..source.clone()
    };
    fs::create_dir_all(draft.libraries())?;
    let version = fetch(binaries.major, &draft, scratch.path())?;
    build_libraries(binaries, &draft)?;
    if !is_same_release(&version, &source) {
        report::detail(&format!(
            "the mirror lacks this source: using the tests of {version}"
        ));
        stock_output::record(binaries, &draft)?;
    }
    if source.directory.exists() {
        fs::remove_dir_all(&source.directory)?;
    }
    fs::rename(&draft.directory, &source.directory).context("rename the prepared source")?;
    Ok(source)
}

/// Unpacks the tree, and adds its `psql` if it is of another minor release. Returns its version.
fn fetch(major: PgMajor, source: &PostgresSource, scratch: &Path) -> Result<String> {
    if !is_in_debian(major) && major != distribution_major() {
        let version = upstream::fetch_source(source, scratch)?;
        if !is_same_release(&version, source) {
            std::os::unix::fs::symlink(upstream::psql(major, &version)?, source.libraries().join("psql"))?;
        }
        return Ok(version);
    }
    let (repository, version) = download(major, &source.version, scratch)?;
    extract_source(
        &scratch.join(format!("postgresql-{major}_{version}.dsc")),
        &source.tree(),
    )?;
    if !is_same_release(&version, source) {
        fetch_psql(&repository, major, &version, source)?;
    }
    Ok(version)
}

fn is_same_release(version: &str, source: &PostgresSource) -> bool {
    version.split('-').next() == Some(source.minor_release())
}

/// Downloads the source package of the installed version, or else the newest that can be had. Returns where it came from,
/// and its version.
pub(super) fn download(major: PgMajor, installed: &str, directory: &Path) -> Result<(Repository, String)> {
    let package = format!("postgresql-{major}");
    let mut failures = Vec::new();
    // sid keeps only one version, and testing usually has the one before.
    let releases = if is_debian() {
        vec![debian_release(major), "testing"]
    } else {
        vec![Repository::OWN]
    };
    for release in releases {
        let repository = Repository::open(release)?;
        let mut versions = listed_versions(repository.apt("apt-cache"), &package)?;
        versions.dedup();
        versions.sort_by_key(|version| version != installed);
        for version in &versions {
            // A binary package that was only rebuilt has a suffix that its source lacks.
            let version = version.split_once("+b").map_or(&**version, |(source, _)| source);
            match repository.download_source(&format!("{package}={version}"), directory) {
                Ok(()) => return Ok((repository, version.to_owned())),
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
    }
    bail!("the mirror has no source of {package}\n{}", failures.join("\n"))
}

fn build_libraries(binaries: &Binaries, source: &PostgresSource) -> Result<()> {
    let directory = source.libraries();
    fs::write(directory.join("Makefile"), MAKEFILE)?;
    for (name, file) in PostgresSource::LIBRARIES {
        let file = source.tree().join(file);
        fs::copy(&file, directory.join(format!("{name}.c")))
            .with_context(|| format!("copy {}", file.display()))?;
    }
    let names = PostgresSource::LIBRARIES.map(|(name, _)| name).join(" ");
    capture(
        Command::new("make")
            .arg("-C")
            .arg(&directory)
            .arg(format!("PG_CONFIG={}", binaries.postgres("pg_config").display()))
            .arg(format!("LIBRARIES={names}"))
            // No bitcode, since that needs exactly the clang that the server was built with.
            .arg("with_llvm=no")
            // conda-forge's server names the compiler of its build machine.
            .arg("CC=cc"),
    )
    .map(drop)
}

/// Puts the `psql` of this version beside the libraries. That of 15.20, for example, would skip large parts of the scripts
/// of 15.18: it takes the lines after a failed `COPY FROM STDIN` for data.
fn fetch_psql(repository: &Repository, major: PgMajor, version: &str, source: &PostgresSource) -> Result<()> {
    let client = tempfile::tempdir()?;
    repository.extract(&[format!("postgresql-client-{major}={version}*")], client.path())?;
    let psql = source.libraries().join("psql");
    fs::copy(
        client.path().join(format!("usr/lib/postgresql/{major}/bin/psql")),
        &psql,
    )?;
    if major != distribution_major() {
        unpacked::relocate(&psql, major)?;
    }
    Ok(())
}
