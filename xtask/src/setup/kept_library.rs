//! The extension's library, kept for each major version.
//!
//! Cargo has a single file for a `cdylib`, whatever its features, and so compiles it again whenever the version changes.
//! Each version therefore has a copy, with a note of what it was built from.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result};
use deployment::{Binaries, capture, workspace_root};
use serde::{Deserialize, Serialize};

/// The library of one version, whether or not it exists.
pub struct KeptLibrary {
    path: PathBuf,
    server: PathBuf,
    compiler: String,
    last_build: Option<BuildNote>,
}

#[derive(Serialize, Deserialize)]
struct BuildNote {
    /// The output of `pg_config --version`.
    server: PathBuf,
    /// The compiler's version and flags.
    compiler: String,
    began: SystemTime,
    inputs: Vec<PathBuf>,
}

/// A line of cargo's output that reports built files.
#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    filenames: Vec<PathBuf>,
}

impl KeptLibrary {
    pub fn of(binaries: &Binaries) -> Result<KeptLibrary> {
        let path = binaries.built_library();
        let note = fs::read(path.with_extension("json")).unwrap_or_default();
        let flags = std::env::var("RUSTFLAGS").unwrap_or_default();
        Ok(KeptLibrary {
            path,
            server: binaries.pg_config("--version")?,
            compiler: capture(Command::new("rustc").arg("--version"))? + &flags,
            last_build: serde_json::from_slice(&note).ok(),
        })
    }

    /// Whether it was built with the headers of another minor release than the installed one.
    pub fn is_for_another_release(&self) -> bool {
        self.last_build
            .as_ref()
            .is_some_and(|note| note.server != self.server)
    }

    /// Whether nothing that it was built from has changed.
    pub fn is_current(&self) -> bool {
        let Some(note) = &self.last_build else {
            return false;
        };
        self.path.exists()
            && note.server == self.server
            && note.compiler == self.compiler
            // A build directory may have been copied from another workspace.
            && note.inputs.contains(&workspace_root().join("Cargo.lock"))
            && note.inputs.iter().all(|input| is_older(input, note.began))
    }

    /// Runs a `cargo build` that prints JSON, and keeps the library that it reports.
    #[expect(clippy::disallowed_methods, reason = "compared with the times of files")]
    pub fn build_with(self, cargo: &mut Command) -> Result<()> {
        let began = SystemTime::now();
        let artifacts: Vec<Artifact> = capture(cargo)?
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect();
        let mut files = artifacts.iter().flat_map(|artifact| &artifact.filenames);
        let Some(built) = files.find(|file| file.file_name() == self.path.file_name()) else {
            return Ok(());
        };
        let note = BuildNote {
            server: self.server,
            compiler: self.compiler,
            began,
            inputs: inputs(built, &artifacts)?,
        };
        let new = self.path.with_extension("new");
        fs::create_dir_all(new.parent().context("the library's directory")?)?;
        fs::copy(built, &new).with_context(|| format!("copy {}", built.display()))?;
        fs::rename(new, &self.path)?;
        Ok(fs::write(
            self.path.with_extension("json"),
            serde_json::to_vec(&note)?,
        )?)
    }
}

/// Whether a file, or a directory with all its content, was last changed before `time`.
fn is_older(path: &Path, time: SystemTime) -> bool {
    let modified = fs::metadata(path).and_then(|metadata| metadata.modified());
    let mut content = fs::read_dir(path).into_iter().flatten().flatten();
    modified.is_ok_and(|modified| modified < time) && content.all(|entry| is_older(&entry.path(), time))
}

/// Returns the sources that cargo lists for a built file, and the manifests, which it leaves out.
fn inputs(built: &Path, artifacts: &[Artifact]) -> Result<Vec<PathBuf>> {
    let rule = built.with_extension("d");
    let rule = fs::read_to_string(&rule).with_context(|| format!("read {}", rule.display()))?;
    let mut inputs = prerequisites(&rule);
    // Generated sources are written during the build. The files that they come from are listed as well.
    inputs.retain(|input| !built.parent().is_some_and(|output| input.starts_with(output)));
    inputs.extend(
        artifacts
            .iter()
            .map(|artifact| artifact.manifest_path.clone())
            .filter(|path| path.starts_with(workspace_root())),
    );
    inputs.extend(["Cargo.toml", "Cargo.lock", ".cargo/config.toml"].map(|name| workspace_root().join(name)));
    Ok(inputs)
}

/// Returns the files on the right side of a rule for `make`.
fn prerequisites(rule: &str) -> Vec<PathBuf> {
    let rule = rule.replace(r"\ ", "\0");
    let words = rule.split_whitespace().skip(1);
    words.map(|word| word.replace('\0', " ").into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_a_rule_may_contain_spaces() {
        let found = prerequisites("/my\\ work/lib.so: /my\\ work/a.rs /b.rs\n");
        assert_eq!(found, [Path::new("/my work/a.rs"), Path::new("/b.rs")]);
    }
}
