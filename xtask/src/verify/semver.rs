//! The suite `semver`: cargo-semver-checks compares the public items of each library with those of the last release.
//!
//! The tool would build each crate apart, with all its dependencies. So this documents each workspace once, and gives it the JSON.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use deployment::{Release, capture, run, target_directory, workspace_root};

use crate::report;
use crate::setup::{self, cargo};

/// The modules that a library re-exports from their new home. The tool does not follow such re-exports.
const MOVED: [(&str, &[&str], &str); 1] = [("quorumctl", &["authority", "regions"], "operations")];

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
        let mut pairs = vec![(released.join(&file), file.clone())];
        if let Some((_, modules, home)) = MOVED.iter().find(|(from, ..)| *from == library) {
            let part = |name, is_moved| {
                part_of(
                    &released.join(&file),
                    name,
                    |it| modules.contains(&it) == is_moved,
                    &target,
                )
            };
            pairs = vec![
                (part(library, false)?, file.clone()),
                (part(home, true)?, format!("{home}.json")),
            ];
        }
        for (baseline, file) in pairs {
            let mut compare = Command::new(&tool);
            // By the version numbers alone, 0.3 could break 0.2.
            compare.args(["semver-checks", "--release-type=minor"]);
            compare.arg("--baseline-rustdoc").arg(baseline);
            compare.arg("--current-rustdoc").arg(current.join(&file));
            compared += 1;
            if !compare.status()?.success() {
                broken.push(library.to_owned());
            }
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

/// Writes the description of a library `name` that has only some top-level items of another one, and returns its path.
fn part_of(whole: &Path, name: &str, is_kept: impl Fn(&str) -> bool, directory: &Path) -> Result<PathBuf> {
    let mut json: serde_json::Value = serde_json::from_slice(&fs::read(whole)?)?;
    let root = json["root"].to_string();
    let index = &mut json["index"];
    let items = index[&root]["inner"]["module"]["items"].as_array();
    let mut items = items.context("the library has no root module")?.clone();
    items.retain(|id| is_kept(index[id.to_string()]["name"].as_str().unwrap_or_default()));
    index[&root]["inner"]["module"]["items"] = items.into();
    index[&root]["name"] = name.into();
    let path = directory.join(format!("released-{name}.json"));
    fs::write(&path, json.to_string())?;
    Ok(path)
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
