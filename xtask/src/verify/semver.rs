//! The suite `semver`: cargo-semver-checks compares the public items of each library with those of the last release.
//!
//! The tool would build each crate apart, with all its dependencies. So this documents each workspace once, and gives it the JSON.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use deployment::{Release, capture, run, target_directory, workspace_root};

use crate::report;
use crate::setup::{self, cargo};

pub fn check() -> Result<()> {
    let tool = setup::install_semver_checks()?;
    let release = Release::LATEST;
    let target = std::path::absolute(target_directory().join("semver"))?;
    // The format of the JSON depends on the compiler.
    let compiler = capture(Command::new("rustc").arg("--version"))?;
    let released = target.join(format!("{} by {}", release.commit, compiler.trim()));
    if !released.exists() {
        let source = tempfile::tempdir()?;
        setup::extract_source(release, source.path())?;
        document(source.path(), &target, &released)?;
        // Cargo could take the release's crates for today's.
        run(cargo(&["clean", "--workspace", "--target-dir"]).arg(&target))?;
    }
    let current = target.join("current");
    document(&workspace_root(), &target, &current)?;
    let (mut compared, mut broken) = (0, Vec::new());
    for entry in fs::read_dir(&released)? {
        let file = entry?.file_name().display().to_string();
        let Some(library) = file.strip_suffix(".json") else {
            continue;
        };
        report::detail(library);
        let mut compare = Command::new(&tool);
        // By the version numbers alone, 0.3 could break 0.2.
        compare.args(["semver-checks", "--release-type=minor"]);
        compare.arg("--baseline-rustdoc").arg(released.join(&file));
        compare.arg("--current-rustdoc").arg(current.join(&file));
        compared += 1;
        if !compare.status()?.success() {
            broken.push(library.to_owned());
        }
    }
    ensure!(compared > 0, "{} describes no library", released.display());
    ensure!(
        broken.is_empty(),
        "public items of {} have changed in: {}",
        release.commit,
        broken.join(", ")
    );
    Ok(())
}

/// Replaces `output` with a directory that has a JSON file for each library of a workspace, except the system tests' support.
fn document(workspace: &Path, target: &Path, output: &Path) -> Result<()> {
    let written = target.join("doc");
    for directory in [&written, output]
        .into_iter()
        .filter(|directory| directory.exists())
    {
        fs::remove_dir_all(directory)?;
    }
    let flags = "-Zunstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow";
    run(cargo(&[
        "doc",
        "--locked",
        "--no-deps",
        "--lib",
        "--workspace",
        "--exclude=pg-quorum-tests",
    ])
    .args(setup::workspace_features())
    .current_dir(workspace)
    .env("CARGO_TARGET_DIR", target)
    // Build scripts compile C libraries even for documentation.
    .env("CARGO_PROFILE_DEV_OPT_LEVEL", "0")
    .envs([("RUSTC_BOOTSTRAP", "1"), ("RUSTDOCFLAGS", flags)]))?;
    Ok(fs::rename(written, output)?)
}
