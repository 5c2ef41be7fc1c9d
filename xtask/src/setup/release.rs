//! Builds an earlier release from git, and installs it beside the current build.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use deployment::{
    Binaries, Release, as_root, capture, installation_root, run, target_directory, workspace_root,
};

use super::build::cargo;
use crate::report;

/// Installs the release with a copy of `server`, unless it is there with this minor release of PostgreSQL.
///
/// # Errors
/// The repository lacks the commit, or the build or the installation fails.
pub fn install_release(release: Release, server: &Binaries) -> Result<()> {
    if release.binaries().pg_config("--version").ok() == Some(server.pg_config("--version")?) {
        return Ok(());
    }
    report::step(&format!(
        "Building release {} (this takes minutes)",
        release.commit
    ));
    let source = tempfile::tempdir()?;
    extract_source(release, source.path())?;
    // The releases share the builds of their dependencies.
    let target = target_directory().join("releases");
    let mut build = cargo(&[
        "build",
        "--release",
        "--locked",
        "--workspace",
        "--exclude=pg-quorum-tests",
    ]);
    // Optimizing would take several times as long as the whole suite.
    build.args([
        "--config=profile.release.opt-level=0",
        "--config=profile.release.debug=false",
    ]);
    run(build
        .arg("--exclude=xtask")
        .current_dir(source.path())
        .env("CARGO_TARGET_DIR", &target))?;
    install(release, source.path(), &target.join("release"))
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
fn install(release: Release, source: &Path, built: &Path) -> Result<()> {
    let root = release.installation();
    let new = root.with_extension("new");
    let [lib, share] = ["lib", "share"].map(|part| format!("usr/{part}/postgresql/{}", Release::MAJOR));
    let extensions = new.join(&share).join("extension");
    run(as_root("rm")?.arg("-rf").args([&new, &root]))?;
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
        .args(release.programs().iter().map(|name| built.join(name)))
        .arg(&new))?;
    // The rename comes last, so that an interruption leaves no incomplete installation.
    run(as_root("mv")?.arg(&new).arg(&root))
}
