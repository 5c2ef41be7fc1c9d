//! Installing the extension's library, control file and SQL into PostgreSQL's directories.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use deployment::{Binaries, as_root, run, workspace_root};

use crate::report;

/// Installs the files that differ from the installed ones.
///
/// # Errors
/// The extension is not built, or its files cannot be written.
pub fn install_extension(binaries: &Binaries) -> Result<()> {
    let library = binaries.pg_config("--pkglibdir")?.join("pg_quorum.so");
    let mut files = vec![(binaries.built_library(), library, "755")];
    let extension = binaries.pg_config("--sharedir")?.join("extension");
    for source in sql_files()? {
        if let Some(name) = source.file_name() {
            let target = extension.join(name);
            files.push((source, target, "644"));
        }
    }
    files.retain(|(source, target, _)| !is_same(source, target));
    if files.is_empty() {
        return Ok(());
    }
    report::step(&format!(
        "Installing the extension into PostgreSQL {}",
        binaries.major
    ));
    for (source, target, mode) in files {
        replace(&source, &target, mode)?;
    }
    Ok(())
}

/// Replaces the target by renaming, so that a running server keeps the library that it has mapped.
fn replace(source: &Path, target: &Path, mode: &str) -> Result<()> {
    let new = target.with_extension("new");
    run(as_root("install")?.args(["-m", mode]).arg(source).arg(&new))?;
    run(as_root("mv")?.arg("-f").arg(&new).arg(target))
}

/// Returns the extension's control file and scripts.
pub fn sql_files() -> Result<Vec<PathBuf>> {
    let directory = workspace_root().join("sql");
    let entries = fs::read_dir(&directory).with_context(|| format!("read {}", directory.display()))?;
    let is_ours = |path: &PathBuf| {
        path.extension()
            .is_some_and(|end| end == "sql" || end == "control")
    };
    let mut files: Vec<_> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(is_ours)
        .collect();
    files.sort();
    Ok(files)
}

fn is_same(one: &Path, other: &Path) -> bool {
    match (fs::read(one), fs::read(other)) {
        (Ok(one), Ok(other)) => one == other,
        _ => false,
    }
}
