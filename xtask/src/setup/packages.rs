//! The system packages, in one place.
//!
//! Server, client library and headers must have exactly the same version, and the regression tests need the source
//! package of that version. Therefore the version is chosen here, not by `apt-get`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use deployment::{as_root, capture, run};

use super::postgres_source::versions_with_source;
use crate::report;

/// PostgreSQL's packages, all in the same version. `postgresql-15` includes the contrib modules.
const POSTGRES_PACKAGES: [&str; 5] = [
    "postgresql-15",
    "postgresql-client-15",
    "postgresql-server-dev-15",
    "libpq5",
    "libpq-dev",
];
/// The build's other packages. Bindings are generated from PostgreSQL's headers with libclang, and the server's source
/// package, which has its regression tests, is unpacked with `dpkg-source`. Tests make network partitions with `ip`.
const BUILD_PACKAGES: [&str; 6] = [
    "build-essential",
    "clang",
    "dpkg-dev",
    "iproute2",
    "libclang-dev",
    "pkg-config",
];
/// Debian creates a cluster on port 5432 when the server package is installed, unless a file in this directory prevents
/// it.
const CREATECLUSTER_DIRECTORY: &str = "/etc/postgresql-common/createcluster.d";

/// Installs missing packages. If none is missing, does nothing and needs no privileges.
///
/// # Errors
/// Not a Debian system, no permission to install, or a failure of `apt-get`.
pub fn install_packages() -> Result<()> {
    if !Path::new("/usr/bin/dpkg-query").exists() {
        bail!(
            "this is not a Debian system; install PostgreSQL 15 with its server headers, clang, libclang and \
             pkg-config, and set PGRX_PG_CONFIG_PATH to its pg_config"
        );
    }
    let installed = installed_versions()?;
    let build_is_complete = BUILD_PACKAGES.iter().all(|name| installed.contains_key(*name));
    if build_is_complete && postgres_is_complete(&installed) {
        return Ok(());
    }
    report::step("Installing system packages (apt-get)");
    apt_get(&["update", "-q"])?;
    let madison = capture(Command::new("apt-cache").args(["madison", POSTGRES_PACKAGES[0]]))?;
    let has_server = installed.contains_key(POSTGRES_PACKAGES[0]);
    // The server is useful even without its tests.
    let with_source = match has_server {
        true => Vec::new(),
        false => versions_with_source().unwrap_or_else(|error| {
            report::detail(&format!("no source packages: {error:#}"));
            Vec::new()
        }),
    };
    let version = choose_version(
        installed.get(POSTGRES_PACKAGES[0]).map(String::as_str),
        &listed_versions(&madison),
        &with_source,
    )?;
    report::detail(&format!("PostgreSQL {version}"));
    let guard = if has_server {
        None
    } else {
        Some(NoMainCluster::set()?)
    };
    let mut arguments: Vec<String> = [
        "install",
        "-q",
        "-y",
        "--no-install-recommends",
        "--allow-downgrades",
    ]
    .map(str::to_owned)
    .to_vec();
    arguments.extend(BUILD_PACKAGES.map(str::to_owned));
    arguments.extend(POSTGRES_PACKAGES.map(|name| format!("{name}={version}")));
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = apt_get(&words);
    if let Some(guard) = guard {
        guard.remove()?;
    }
    outcome
}

/// Returns the names and versions of those of our packages that are installed.
fn installed_versions() -> Result<BTreeMap<String, String>> {
    let mut command = Command::new("dpkg-query");
    command.args([
        "--show",
        "--showformat",
        "${Package} ${Version} ${db:Status-Status}\\n",
    ]);
    command.args(POSTGRES_PACKAGES).args(BUILD_PACKAGES);
    // dpkg-query fails if it does not know one of the names, but still lists the others.
    let output = command.output().context("start dpkg-query")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let row = |line: &str| {
        let mut words = line.split_whitespace();
        let (name, version, status) = (words.next()?, words.next()?, words.next()?);
        (status == "installed").then(|| (name.to_owned(), version.to_owned()))
    };
    Ok(text.lines().filter_map(row).collect())
}

/// Returns PostgreSQL's installed packages as `name=version`, the form in which `apt-get` keeps them at their version.
pub fn installed_postgres() -> Result<Vec<String>> {
    let installed = installed_versions()?;
    let pin = |name: &str| Some(format!("{name}={}", installed.get(name)?));
    Ok(POSTGRES_PACKAGES.into_iter().filter_map(pin).collect())
}

/// Whether all of PostgreSQL's packages are installed in the same version.
fn postgres_is_complete(installed: &BTreeMap<String, String>) -> bool {
    let versions: Vec<_> = POSTGRES_PACKAGES
        .iter()
        .map(|name| installed.get(*name))
        .collect();
    versions
        .iter()
        .all(|version| version.is_some() && *version == versions[0])
}

/// Returns the versions in the output of `apt-cache madison`, newest first.
pub fn listed_versions(madison: &str) -> Vec<String> {
    let version = |line: &str| line.split('|').nth(1).map(|version| version.trim().to_owned());
    madison.lines().filter_map(version).collect()
}

/// Chooses the server's version. An installed server keeps its version if that is still offered, since others may use
/// it. A new one gets the newest version that has a source package, or else the newest.
fn choose_version(installed: Option<&str>, offered: &[String], with_source: &[String]) -> Result<String> {
    if let Some(version) = installed.filter(|version| offered.iter().any(|offer| offer == version)) {
        return Ok(version.to_owned());
    }
    let testable = offered.iter().find(|offer| with_source.contains(offer));
    match testable.or(offered.first()) {
        Some(newest) => Ok(newest.clone()),
        None => bail!("apt-get offers no package postgresql-15 (Debian 12 has it)"),
    }
}

pub fn apt_get(arguments: &[&str]) -> Result<()> {
    let mut command = as_root("env")?;
    command
        .args(["DEBIAN_FRONTEND=noninteractive", "apt-get"])
        .args(arguments);
    command
        .stdin(std::process::Stdio::null())
        .stdout(std::io::stderr());
    run(&mut command)
}

/// Keeps the installation of the server package from creating a cluster.
struct NoMainCluster {
    file: String,
}

impl NoMainCluster {
    fn set() -> Result<NoMainCluster> {
        let file = format!("{CREATECLUSTER_DIRECTORY}/pg_quorum-set-up.conf");
        let draft = tempfile_with("create_main_cluster = false\n")?;
        run(as_root("mkdir")?.args(["-p", CREATECLUSTER_DIRECTORY]))?;
        run(as_root("install")?
            .args(["-m", "644"])
            .arg(draft.path())
            .arg(&file))?;
        Ok(NoMainCluster { file })
    }

    fn remove(self) -> Result<()> {
        run(as_root("rm")?.arg("-f").arg(&self.file))
    }
}

fn tempfile_with(text: &str) -> Result<tempfile::NamedTempFile> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(file.path(), text)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(list: &[&str]) -> Vec<String> {
        list.iter().map(|version| (*version).to_owned()).collect()
    }

    #[test]
    fn an_installed_server_keeps_its_version() {
        let offered = versions(&["15.20", "15.18"]);
        for installed in ["15.20", "15.18"] {
            let chosen = choose_version(Some(installed), &offered, &versions(&["15.20"]));
            assert_eq!(chosen.unwrap(), installed);
        }
    }

    #[test]
    fn a_new_server_gets_the_newest_version_that_has_a_source_package() {
        let offered = versions(&["15.21", "15.20", "15.18"]);
        let chosen = |with_source: &[&str]| choose_version(None, &offered, &versions(with_source)).unwrap();
        assert_eq!(chosen(&["15.18", "15.20"]), "15.20");
        assert_eq!(chosen(&["15.3"]), "15.21");
        assert_eq!(chosen(&[]), "15.21");
        assert_eq!(choose_version(Some("15.3"), &offered, &[]).unwrap(), "15.21");
        assert!(choose_version(None, &[], &[]).is_err());
    }

    #[test]
    fn madison_lists_the_version_in_its_second_column() {
        let text = " postgresql-15 | 15.20-0+deb12u1 | http://debian.invalid bookworm/main\n";
        assert_eq!(listed_versions(text), ["15.20-0+deb12u1"]);
    }
}
