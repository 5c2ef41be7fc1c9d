//! Bare Debian systems for the suite `packages`. They have only apt and the essential packages installed. PostgreSQL's
//! packages lie in apt's cache there, so that the test needs no network. The system for the suite `systemd` has them installed.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, anyhow};
use deployment::{
    Binaries, CACHE_DIRECTORY, RELEASE_TEST_DISKS, as_root, bare_root_archive, capture, debian_release, run,
    systemd_root_archive,
};
use types::PgMajor;

use crate::{report, setup};

/// Creates the missing archives of the releases that have these versions, all at the same time.
pub fn bootstrap(majors: &[PgMajor]) -> Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = majors
            .iter()
            .map(|major| scope.spawn(|| bootstrap_one(*major)))
            .collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().map_err(|_| anyhow!("a bootstrap panicked"))?)
    })
}

/// Returns a command that installs apt and the essential packages. A namespace keeps its mounts from outliving it.
pub fn mmdebstrap() -> Result<Command> {
    let mut command = as_root("unshare")?;
    command
        .args(["--mount", "sh", "-c"])
        .arg(format!(r#"{RELEASE_TEST_DISKS}; exec "$0" "$@""#))
        .args(["mmdebstrap", "--mode=root", "--variant=apt"]);
    Ok(command)
}

/// Creates the archive of a system that boots, if it is missing.
pub fn bootstrap_with_systemd(major: PgMajor) -> Result<()> {
    let options = [
        format!("--include=adduser,dbus,needrestart,pgbouncer,postgresql-{major},systemd-sysv"),
        format!(r#"--customize-hook=chroot "$1" pg_dropcluster {major} main"#),
    ];
    create(&systemd_root_archive(&Binaries::of(major))?, major, &options)
}

fn bootstrap_one(major: PgMajor) -> Result<()> {
    let download = format!("apt-get install --yes --download-only postgresql-{major} adduser pgbouncer");
    let options = [
        "--skip=cleanup/apt".to_owned(),
        format!("--customize-hook=APT_CONFIG=$MMDEBSTRAP_APT_CONFIG {download}"),
    ];
    create(&bare_root_archive(&Binaries::of(major))?, major, &options)
}

fn create(archive: &Path, major: PgMajor, options: &[String]) -> Result<()> {
    if archive.exists() {
        return Ok(());
    }
    let release = debian_release(major);
    report::step(&format!("Bootstrapping a bare Debian {release}"));
    let new = archive.with_extension("new.tar");
    run(as_root("install")?.args(["-d", "-m", "755", CACHE_DIRECTORY]))?;
    capture(
        mmdebstrap()?
            .arg("--dpkgopt=force-unsafe-io")
            .args(options)
            .arg(release)
            .arg(&new)
            .args(setup::source_entries("deb", release)?),
    )?;
    run(as_root("mv")?.arg(new).arg(archive))
}
