//! The source package of the installed server: PostgreSQL's own regression tests, and the libraries that they load.
//!
//! `cargo xtask test` fetches and builds it once for each version; tests only look it up here.
//!
//! ```text
//!   target/postgres-source/17.12-0+deb13u1/
//!     tree/         unpacked
//!     libraries/    regress.so, refint.so, autoinc.so; psql, if the tree is that of another minor release
//! ```

use std::path::PathBuf;

use anyhow::{Context, Result, bail};

use crate::Binaries;
use crate::binaries::target_directory;

/// Where the source package of one exact version is kept.
#[derive(Clone, Debug)]
pub struct PostgresSource {
    /// The version of the installed server: Debian's, such as `15.18-0+deb12u1`, or else PostgreSQL's, such as `16.14`.
    pub version: String,
    pub directory: PathBuf,
}

impl PostgresSource {
    /// The libraries that the regression tests load with `CREATE FUNCTION`, and where their sources are in the tree.
    pub const LIBRARIES: [(&str, &str); 3] = [
        ("regress", "src/test/regress/regress.c"),
        ("refint", "contrib/spi/refint.c"),
        ("autoinc", "contrib/spi/autoinc.c"),
    ];

    /// Returns the place for the source of the installed server, whether or not it is there.
    ///
    /// # Errors
    /// If `pg_config` is missing, or names no version.
    pub fn of_installed(binaries: &Binaries) -> Result<PostgresSource> {
        let said = binaries.pg_config("--version")?;
        let said = said.to_string_lossy();
        let Some(version) = package_version(&said) else {
            bail!("cannot find a version in {said:?}");
        };
        let version = version.to_owned();
        let directory = target_directory().join("postgres-source").join(&version);
        Ok(PostgresSource { version, directory })
    }

    /// Like [`PostgresSource::of_installed`], but requires that everything is there.
    ///
    /// # Errors
    /// If the source has not been fetched.
    pub fn prepared(binaries: &Binaries) -> Result<PostgresSource> {
        let source = PostgresSource::of_installed(binaries)?;
        if !source.is_prepared() {
            bail!(
                "the source of PostgreSQL {} is not in {}: fetch it with cargo xtask test",
                source.version,
                source.directory.display()
            );
        }
        Ok(source)
    }

    pub fn is_prepared(&self) -> bool {
        self.libraries().is_dir()
    }

    /// PostgreSQL's part of the version, such as `17.12`.
    pub fn minor_release(&self) -> &str {
        self.version
            .split_once('-')
            .map_or(&self.version, |(release, _)| release)
    }

    /// The unpacked source.
    pub fn tree(&self) -> PathBuf {
        self.directory.join("tree")
    }

    /// The core regression tests: scripts, data, expected output, schedules.
    pub fn regress(&self) -> PathBuf {
        self.tree().join("src/test/regress")
    }

    /// The isolation tests: specifications, expected output, schedule.
    pub fn isolation(&self) -> PathBuf {
        self.tree().join("src/test/isolation")
    }

    /// The built libraries. The directory exists only if all of them do.
    pub fn libraries(&self) -> PathBuf {
        self.directory.join("libraries")
    }
}

/// Returns the place for the unpacked source of a third-party extension, by its name in `CREATE EXTENSION`.
pub fn extension_source(name: &str) -> PathBuf {
    target_directory().join("extension-source").join(name)
}

/// Returns the program that runs regression tests, from the server's development package.
///
/// # Errors
/// If `pg_config` is missing.
pub fn pg_regress(binaries: &Binaries) -> Result<PathBuf> {
    test_program(binaries, "regress/pg_regress")
}

/// Returns the program that runs isolation tests.
///
/// # Errors
/// If `pg_config` is missing.
pub fn pg_isolation_regress(binaries: &Binaries) -> Result<PathBuf> {
    test_program(binaries, "isolation/pg_isolation_regress")
}

fn test_program(binaries: &Binaries, name: &str) -> Result<PathBuf> {
    let pgxs = binaries.pg_config("--pgxs")?;
    let source = pgxs
        .ancestors()
        .nth(2)
        .context("pg_config --pgxs names no directory")?;
    Ok(source.join("test").join(name))
}

/// Extracts the package's version from text such as `PostgreSQL 15.18 (Debian 15.18-0+deb12u1)`.
fn package_version(pg_config_says: &str) -> Option<&str> {
    match ["(Debian ", "(Ubuntu "]
        .iter()
        .find_map(|vendor| pg_config_says.split_once(vendor))
    {
        Some((_, rest)) => rest.split_once(')').map(|(version, _)| version),
        None => pg_config_says.split(' ').nth(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_package_version_stands_in_parentheses() {
        let version = package_version("PostgreSQL 15.18 (Debian 15.18-0+deb12u1)");
        assert_eq!(version, Some("15.18-0+deb12u1"));
        let version = package_version("PostgreSQL 16.9 (Ubuntu 16.9-0ubuntu0.24.04.1)");
        assert_eq!(version, Some("16.9-0ubuntu0.24.04.1"));
        assert_eq!(package_version("PostgreSQL 15.18"), Some("15.18"));
    }
}
