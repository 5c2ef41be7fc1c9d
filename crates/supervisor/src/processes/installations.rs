//! Finds the installations of PostgreSQL.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use types::PgMajor;

pub struct Installation {
    pub major: PgMajor,
    pub bin_directory: PathBuf,
}

/// Without `given` directories, returns the distribution's installations that have the extension, the newest first.
pub fn find(given: &[PathBuf]) -> Result<Vec<Installation>> {
    if !given.is_empty() {
        let describe = |path: &PathBuf| {
            describe(path).with_context(|| format!("cannot use PostgreSQL in {}", path.display()))
        };
        return given.iter().map(describe).collect();
    }
    let mut found = Vec::new();
    for major in PgMajor::ALL.into_iter().rev() {
        let roots = [
            format!("/usr/lib/postgresql/{major}"),
            format!("/usr/pgsql-{major}"),
        ]
        .map(PathBuf::from);
        let is_complete =
            |root: &&PathBuf| root.join("lib/pg_quorum.so").exists() && root.join("bin/postgres").exists();
        found.extend(roots.iter().find(is_complete).map(|root| Installation {
            major,
            bin_directory: root.join("bin"),
        }));
    }
    ensure!(
        !found.is_empty(),
        "found no PostgreSQL with the extension pg_quorum: install one, or name its programs' directory with --postgres"
    );
    Ok(found)
}

fn describe(directory: &Path) -> Result<Installation> {
    let bin_directory = std::path::absolute(directory)?;
    let output = Command::new(bin_directory.join("postgres"))
        .arg("--version")
        .output()?;
    let version = String::from_utf8_lossy(&output.stdout);
    let major = version
        .split(|character: char| !character.is_ascii_digit())
        .find(|number| !number.is_empty());
    Ok(Installation {
        major: major.context("postgres prints no version")?.parse()?,
        bin_directory,
    })
}
