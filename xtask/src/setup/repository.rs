//! The packages of any release of Debian, from the mirrors that this machine uses.
//!
//! apt runs with lists of its own below `target/apt`, so the machine's configuration does not change. It verifies the
//! signatures with Debian's keys, as always.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use deployment::{capture, distribution_major, target_directory};

use super::packages::apt_get;

const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// The binary and source packages of one release, with its security updates.
pub struct Repository {
    directory: PathBuf,
}

impl Repository {
    /// In place of a release of Debian, the repositories from which this machine gets its PostgreSQL.
    pub const OWN: &str = "own";

    /// Whether this workspace has asked for the lists of the release before.
    pub fn was_opened(release: &str) -> bool {
        directory(release).exists()
    }

    /// Brings the lists of the release up to date.
    ///
    /// # Errors
    /// The machine uses no mirror of Debian, or the mirror cannot be reached.
    pub fn open(release: &str) -> Result<Repository> {
        let directory = directory(release);
        for name in ["lists", "archives"] {
            fs::create_dir_all(directory.join(name).join("partial"))?;
        }
        let mut entries = source_entries("deb", release)?;
        entries.extend(source_entries("deb-src", release)?);
        fs::write(directory.join("sources.list"), entries.join("\n") + "\n")?;
        fs::write(directory.join("status"), "")?;
        fs::write(directory.join("apt.conf"), configuration(&directory))?;
        let repository = Repository { directory };
        capture(repository.apt("apt-get").args(["update", "--error-on=any"]))
            .with_context(|| format!("read the lists of Debian's release {release}"))?;
        Ok(repository)
    }

    /// Returns a command for one of apt's programs that sees only this repository.
    pub fn apt(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .env("LC_ALL", "C")
            .arg("-c")
            .arg(self.directory.join("apt.conf"));
        command
    }

    /// Downloads a source package, given as `name=version`. A mirror may list it in several suites and have its files in
    /// only one. apt tries only the first, so it gets one suite at a time.
    pub fn download_source(&self, package: &str, directory: &Path) -> Result<()> {
        let entries = fs::read_to_string(self.directory.join("sources.list"))?;
        let list = self.directory.join("one-suite.list");
        let mut failures = Vec::new();
        for entry in entries.lines().filter(|entry| entry.starts_with("deb-src")) {
            fs::write(&list, entry)?;
            let mut fetch = self.apt("apt-get");
            fetch
                .args(["-o", &format!("Dir::Etc::SourceList={}", list.display())])
                .args(["-o", "Dir::Cache::pkgcache="])
                .args(["source", "--download-only", "--only-source", package]);
            match capture(fetch.current_dir(directory)) {
                Ok(_) => return Ok(()),
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        bail!("{}", failures.join("\n"))
    }

    /// Downloads binary packages and extracts their files into `root`. None of their scripts runs.
    pub fn extract(&self, packages: &[String], root: &Path) -> Result<()> {
        let downloads = tempfile::tempdir_in(&self.directory)?;
        capture(
            self.apt("apt-get")
                .arg("download")
                .args(packages)
                .current_dir(&downloads),
        )?;
        for package in fs::read_dir(&downloads)? {
            capture(
                Command::new("dpkg-deb")
                    .arg("--extract")
                    .arg(package?.path())
                    .arg(root),
            )?;
        }
        Ok(())
    }
}

/// Unpacks a downloaded source package, given by its `.dsc` file, into a new directory.
///
/// # Errors
/// `dpkg-source` fails.
pub fn extract_source(description: &Path, directory: &Path) -> Result<()> {
    let mut command = Command::new("dpkg-source");
    // apt has checked the hashes.
    command.args(["--no-check", "--no-copy", "-q", "--extract"]);
    capture(command.arg(description).arg(directory)).map(drop)
}

fn directory(release: &str) -> PathBuf {
    target_directory().join("apt").join(release)
}

/// The machine's hooks and further indexes are meant for its own lists. apt's own user cannot reach the directory.
fn configuration(directory: &Path) -> String {
    let directory = directory.display();
    format!(
        r#"Dir::Etc::SourceList "{directory}/sources.list";
Dir::Etc::SourceParts "/dev/null";
Dir::Etc::Preferences "/dev/null";
Dir::Etc::PreferencesParts "/dev/null";
Dir::State::Lists "{directory}/lists";
Dir::State::status "{directory}/status";
Dir::Cache "{directory}";
Dir::Cache::pkgcache "pkgcache.bin";
Acquire::GzipIndexes "false";
Acquire::Languages "none";
APT::Sandbox::User "root";
#clear APT::Default-Release;
#clear APT::Update;
#clear Acquire::IndexTargets::deb::DEP-11;
"#
    )
}

/// Returns the lines of a `sources.list` for a release. `kind` is `deb` or `deb-src`.
///
/// # Errors
/// The machine uses no mirror of Debian.
pub fn source_entries(kind: &str, release: &str) -> Result<Vec<String>> {
    if release == Repository::OWN {
        let server = format!("postgresql-{}", distribution_major());
        return Ok(entries_of(
            kind,
            &capture(Command::new("apt-cache").args(["madison", &server]))?,
        ));
    }
    if mirror("Debian")?.is_none() {
        // apt knows the labels only from its lists, which a new machine may lack.
        apt_get(&["update", "-q"])?;
    }
    let main = mirror("Debian")?.with_context(|| {
        format!("cannot get packages of Debian {release}: apt's configuration names no mirror of Debian")
    })?;
    let entry = |mirror: &str, suite: &str| format!("{kind} [signed-by={KEYRING}] {mirror} {suite} main");
    let mut entries = vec![entry(&main, release)];
    if !["sid", "testing"].contains(&release)
        && let Some(security) = mirror("Debian-Security")?
    {
        entries.push(entry(&security, &format!("{release}-security")));
    }
    Ok(entries)
}

/// Returns a line for each repository in the output of `apt-cache madison`.
fn entries_of(kind: &str, madison: &str) -> Vec<String> {
    let entry = |line: &str| {
        let mut words = line.split('|').nth(2)?.split_whitespace();
        let (address, (suite, component)) = (words.next()?, words.next()?.rsplit_once('/')?);
        Some(format!("{kind} {address} {suite} {component}"))
    };
    Vec::from_iter(BTreeSet::from_iter(madison.lines().filter_map(entry)))
}

/// Returns the address of the machine's first repository with this label.
fn mirror(label: &str) -> Result<Option<String>> {
    let filter = format!("Label: {label}");
    let addresses =
        capture(Command::new("apt-get").args(["indextargets", "--format", "$(REPO_URI)", &filter]))?;
    Ok(addresses.lines().next().map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_derivative_gets_the_source_from_the_repository_of_its_server() {
        let madison = "postgresql-16 | 16.9-0ubuntu0.24.04.1 | http://ubuntu.invalid noble-updates/main amd64 Packages\n";
        assert_eq!(
            entries_of("deb-src", madison),
            ["deb-src http://ubuntu.invalid noble-updates main"]
        );
    }
}
