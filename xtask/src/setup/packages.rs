//! The system packages, in one place.
//!
//! PostgreSQL is installed in the distribution's major version. Server, client library and headers must have exactly the
//! same version, the newest that apt offers.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail};
use deployment::{as_root, capture, distribution_major, offered_major, run};

use crate::report;

/// The build's other packages. Bindings are generated from PostgreSQL's headers with libclang, and the server's source
/// package, which has its regression tests, is unpacked with `dpkg-source`. Tests make network partitions with `ip`,
/// and disks that fail with `mkfs.ext4` and `mount`. They run below `tini`, unpack fixtures with `xz`, and make
/// certificates with `openssl`. `git` has the earlier releases.
const BUILD_PACKAGES: [&str; 12] = [
    "build-essential",
    "clang",
    "dpkg-dev",
    "e2fsprogs",
    "git",
    "iproute2",
    "libclang-dev",
    "mount",
    "openssl",
    "pkg-config",
    "tini",
    "xz-utils",
];
/// For the application in the long tests of the suite `forwarding`.
const DJANGO_PACKAGES: [&str; 2] = ["python3-django", "python3-psycopg2"];
/// Debian creates a cluster on port 5432 when the server package is installed, unless a file in this directory prevents
/// it.
const CREATECLUSTER_DIRECTORY: &str = "/etc/postgresql-common/createcluster.d";

/// Whether this process has checked the packages, which takes apt a second.
static IS_CHECKED: AtomicBool = AtomicBool::new(false);

/// Returns PostgreSQL's packages, the server first. It includes the contrib modules.
fn postgres_packages() -> [String; 5] {
    let major = distribution_major();
    [
        format!("postgresql-{major}"),
        format!("postgresql-client-{major}"),
        format!("postgresql-server-dev-{major}"),
        "libpq5".to_owned(),
        "libpq-dev".to_owned(),
    ]
}

/// Installs missing packages, and the newest minor release of PostgreSQL. If there is nothing to do, it needs no
/// privileges.
///
/// # Errors
/// Not a Debian system, no permission to install, or a failure of `apt-get`.
pub fn install_packages() -> Result<()> {
    if IS_CHECKED.load(Ordering::Relaxed) {
        return Ok(());
    }
    if !Path::new("/usr/bin/dpkg-query").exists() {
        bail!(
            "this system has no dpkg: cargo xtask needs Debian 12 or 13, or a derivative, which may be a container"
        );
    }
    install_tools(&BUILD_PACKAGES)?;
    if offered_major().is_err() {
        // A new machine may lack apt's lists.
        apt_get(&["update", "-q"])?;
        offered_major()?;
    }
    let wanted = wanted_version()?;
    if wanted.is_none()
        || postgres_packages()
            .iter()
            .any(|name| installed_version(name) != wanted)
    {
        install_server()?;
    }
    IS_CHECKED.store(true, Ordering::Relaxed);
    Ok(())
}

/// Installs those of the packages that are missing.
///
/// # Errors
/// No permission to install, or a failure of `apt-get`.
pub fn install_tools(packages: &[&str]) -> Result<()> {
    let mut missing = packages.to_vec();
    missing.retain(|name| installed_version(name).is_none());
    if missing.is_empty() {
        return Ok(());
    }
    report::step(&format!("Installing {} (apt-get)", missing.join(", ")));
    apt_get(&["update", "-q"])?;
    apt_install(&missing)
}

/// Installs Django and its driver, if they are missing.
///
/// # Errors
/// As for [`install_tools`].
pub fn install_django() -> Result<()> {
    install_tools(&DJANGO_PACKAGES)
}

fn install_server() -> Result<()> {
    apt_get(&["update", "-q"])?;
    let packages = postgres_packages();
    let version = wanted_version()?.with_context(|| format!("apt-get offers no package {}", packages[0]))?;
    report::step(&format!("Installing PostgreSQL {version} (apt-get)"));
    let is_new = installed_version(&packages[0]).is_none();
    let guard = is_new.then(NoMainCluster::set).transpose()?;
    let outcome = apt_install(&packages.map(|name| format!("{name}={version}")));
    if let Some(guard) = guard {
        guard.remove()?;
    }
    outcome
}

/// Returns the newest version of the server in apt's lists. While somebody's cluster runs, it returns the installed one,
/// because an upgrade would restart that cluster.
fn wanted_version() -> Result<Option<String>> {
    let [server, ..] = postgres_packages();
    let newest = listed_versions(Command::new("apt-cache"), &server)?
        .into_iter()
        .next();
    let (installed, newest) = match (installed_version(&server), newest) {
        (Some(installed), Some(newest)) => (installed, newest),
        (installed, newest) => return Ok(installed.or(newest)),
    };
    let mut is_older = Command::new("dpkg");
    if !is_older
        .args(["--compare-versions", &installed, "lt", &newest])
        .status()?
        .success()
    {
        return Ok(Some(installed));
    }
    if capture(&mut Command::new("pg_lsclusters"))?.contains(" online") {
        report::detail(&format!(
            "keeping PostgreSQL {installed}, because installing {newest} would restart a running cluster"
        ));
        return Ok(Some(installed));
    }
    Ok(Some(newest))
}

/// Returns the version of a package, if it is installed.
pub fn installed_version(package: &str) -> Option<String> {
    let mut query = Command::new("dpkg-query");
    query.args([
        "--show",
        "--showformat",
        "${db:Status-Status} ${Version}\\n",
        package,
    ]);
    // dpkg-query fails for a package that it has never seen.
    let rows = capture(&mut query).ok()?;
    rows.lines()
        .find_map(|row| row.strip_prefix("installed "))
        .map(str::to_owned)
}

/// Returns PostgreSQL's installed packages as `name=version`, the form in which `apt-get` keeps them at their version.
pub fn installed_postgres() -> Vec<String> {
    let pin = |name: String| Some(format!("{name}={}", installed_version(&name)?));
    postgres_packages().into_iter().filter_map(pin).collect()
}

/// Returns the versions of a binary package that this `apt-cache` knows, newest first.
pub fn listed_versions(mut apt_cache: Command, package: &str) -> Result<Vec<String>> {
    Ok(binary_versions(&capture(apt_cache.args(["madison", package]))?))
}

fn binary_versions(madison: &str) -> Vec<String> {
    let version = |line: &str| line.split('|').nth(1).map(|version| version.trim().to_owned());
    madison
        .lines()
        .filter(|line| line.ends_with("Packages"))
        .filter_map(version)
        .collect()
}

/// Installs packages, each given as `name` or `name=version`.
pub fn apt_install(packages: &[impl AsRef<str>]) -> Result<()> {
    let mut arguments = vec![
        "install",
        "-q",
        "-y",
        "--no-install-recommends",
        "--allow-downgrades",
        // Another installation may be running, such as unattended-upgrades on a new machine.
        "--option=DPkg::Lock::Timeout=600",
    ];
    arguments.extend(packages.iter().map(AsRef::as_ref));
    apt_get(&arguments)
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

    #[test]
    fn versions_that_exist_only_as_source_are_not_offered() {
        let text = "postgresql-18 | 18.6-3 | http://debian.invalid sid/main amd64 Packages\n\
                    postgresql-18 | 18.7-1 | http://debian.invalid sid/main Sources\n";
        assert_eq!(binary_versions(text), ["18.6-3"]);
    }
}
