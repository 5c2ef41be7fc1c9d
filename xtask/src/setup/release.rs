//! Builds an earlier release from git, and installs it beside the current build.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use deployment::{
    Binaries, Release, as_root, capture, installation_root, run, target_directory, workspace_root,
};

use super::build::cargo;
use crate::report;

/// Optimizing would take several times as long as the tests.
const UNOPTIMIZED: &[&str] = &[
    "--config=profile.release.opt-level=0",
    "--config=profile.release.debug=false",
];

/// Installs the release with a copy of `server`, unless it is there with this minor release of PostgreSQL.
///
/// # Errors
/// The repository lacks the commit, or the build or the installation fails.
pub fn install_release(release: Release, server: &Binaries) -> Result<()> {
    let flags = [&["--exclude=pg-quorum-tests"], UNOPTIMIZED].concat();
    build_into(&release.binaries(), release, server, "release", &flags)
}

/// Installs the last release with its operator.
///
/// # Errors
/// As for [`install_release`].
pub fn install_released_operator(server: &Binaries) -> Result<()> {
    let release = Release::LATEST;
    install_release(release, server)?;
    let installed = release.installation().join("quorum-operator");
    if installed.exists() {
        return Ok(());
    }
    report::step(&format!("Building the operator of release {}", release.commit));
    let (source, target) = (tempfile::tempdir()?, target_directory().join("releases"));
    extract_source(release, source.path())?;
    run(cargo(&["build", "--locked", "--release"])
        .args(UNOPTIMIZED)
        .args(super::OPERATOR)
        .current_dir(source.path())
        .env("CARGO_TARGET_DIR", &target))?;
    run(as_root("install")?.args([target.join("release/quorum-operator"), installed]))
}

/// Installs the last release with the optimizations of the profile `dist`, and with the driver of `terabyte-store`.
///
/// # Errors
/// As for [`install_release`].
pub fn install_optimized_release(server: &Binaries) -> Result<Binaries> {
    let (release, usual) = (Release::LATEST, Release::LATEST.binaries());
    ensure!(
        server.major == Release::MAJOR,
        "a release is a baseline only on PostgreSQL {}",
        Release::MAJOR
    );
    let ours = usual.ours.with_file_name(format!("dist-{}", release.commit));
    let installed = Binaries {
        postgres: ours.join(usual.postgres.strip_prefix(&usual.ours)?),
        ours,
        ..usual
    };
    build_into(&installed, release, server, "dist", &[]).map(|()| installed)
}

fn build_into(
    installed: &Binaries,
    release: Release,
    server: &Binaries,
    profile: &str,
    flags: &[&str],
) -> Result<()> {
    if installed.pg_config("--version").ok() == Some(server.pg_config("--version")?) {
        return Ok(());
    }
    report::step(&format!(
        "Building release {} (this takes minutes)",
        release.commit
    ));
    let source = tempfile::tempdir()?;
    extract_source(release, source.path())?;
    let mut programs = release.programs().to_vec();
    if profile == "dist" {
        add_benchmarks(source.path())?;
        programs.push("store_scale");
    }
    // The releases share the builds of their dependencies.
    let target = target_directory().join("releases");
    let mut build = cargo(&["build", "--locked", "--workspace", "--exclude=xtask", "--lib"]);
    build.args(["--profile", profile]).args(flags);
    run(build
        .args(programs.iter().flat_map(|program| ["--bin", program]))
        .current_dir(source.path())
        .env("CARGO_TARGET_DIR", &target))?;
    install(&installed.ours, &programs, source.path(), &target.join(profile))
}

/// Gives a release's source the present profile `dist` and the driver.
fn add_benchmarks(source: &Path) -> Result<()> {
    const DRIVER: &str = "tests/src/bin/store_scale.rs";
    fs::copy(workspace_root().join(DRIVER), source.join(DRIVER))?;
    let ours = fs::read_to_string(workspace_root().join("Cargo.toml"))?;
    let (_, rest) = ours.split_once("[profile.dist]").context("no profile dist")?;
    let settings = rest.split("\n\n").next().unwrap_or(rest);
    let manifest = fs::read_to_string(source.join("Cargo.toml"))?;
    Ok(fs::write(
        source.join("Cargo.toml"),
        format!("{manifest}\n[profile.dist]{settings}\n"),
    )?)
}

/// Writes the files of a release into an empty directory.
///
/// # Errors
/// The repository lacks the commit.
pub fn extract_source(release: Release, directory: &Path) -> Result<()> {
    let archive = directory.join("source.tar");
    let mut git = Command::new("git");
    git.current_dir(workspace_root())
        .args(["archive", "--output"])
        .arg(&archive)
        .arg(release.commit);
    capture(&mut git).with_context(|| {
        format!(
            "release {} is not in this repository: use a clone with the whole history",
            release.commit
        )
    })?;
    // With the commit's times, cargo could take the build of another release for this one's.
    run(Command::new("tar")
        .args(["--extract", "--touch", "--file"])
        .arg(&archive)
        .current_dir(directory))?;
    Ok(fs::remove_file(archive)?)
}

/// PostgreSQL finds its files relative to its programs, so the copy loads the release's extension.
fn install(root: &Path, programs: &[&str], source: &Path, built: &Path) -> Result<()> {
    let new = root.with_extension("new");
    let [lib, share] = ["lib", "share"].map(|part| format!("usr/{part}/postgresql/{}", Release::MAJOR));
    let extensions = new.join(&share).join("extension");
    run(as_root("rm")?.arg("-rf").args([&new, root]))?;
    run(as_root("install")?.args(["-d", "-m", "755"]).arg(&new))?;
    run(as_root("cp")?
        .args(["-a", "--parents", &lib, &share])
        .arg(&new)
        .current_dir(installation_root(Release::MAJOR)))?;
    run(as_root("find")?
        .arg(&extensions)
        .args(["-name", "pg_quorum*", "-delete"]))?;
    run(as_root("cp")?.arg("-rT").arg(source.join("sql")).arg(&extensions))?;
    run(as_root("install")?
        .arg(built.join("libpg_quorum.so"))
        .arg(new.join(&lib).join("lib/pg_quorum.so")))?;
    run(as_root("install")?
        .args(programs.iter().map(|name| built.join(name)))
        .arg(&new))?;
    // The rename comes last, so that an interruption leaves no incomplete installation.
    run(as_root("mv")?.arg(&new).arg(root))
}
