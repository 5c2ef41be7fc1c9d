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
    /// Where to keep the programs of the same build, if anywhere.
    programs: Option<PathBuf>,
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
    executable: Option<PathBuf>,
}

impl KeptLibrary {
    pub fn of(binaries: &Binaries) -> Result<KeptLibrary> {
        KeptLibrary::at(binaries.built_library(), binaries)
    }

    pub fn at(path: PathBuf, binaries: &Binaries) -> Result<KeptLibrary> {
        let note = fs::read(path.with_extension("json")).unwrap_or_default();
        let flags = std::env::var("RUSTFLAGS").unwrap_or_default();
        Ok(KeptLibrary {
            path,
            server: binaries.pg_config("--version")?,
            compiler: capture(Command::new("rustc").arg("--version"))? + &flags,
            last_build: serde_json::from_slice(&note).ok(),
            programs: None,
        })
    }

    /// Also keeps the programs of the next build, in `directory`. The library is then current only as long as they are.
    pub fn with_programs(self, directory: &Path) -> KeptLibrary {
        KeptLibrary {
            programs: Some(directory.to_owned()),
            ..self
        }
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
        let mut note = BuildNote {
            server: self.server,
            compiler: self.compiler,
            began,
            inputs: inputs(built, &artifacts)?,
        };
        keep(built, &self.path)?;
        if let Some(directory) = &self.programs {
            for program in artifacts
                .iter()
                .filter_map(|artifact| artifact.executable.as_ref())
            {
                note.inputs.extend(inputs(program, &artifacts)?);
                keep(
                    program,
                    &directory.join(program.file_name().context("a program's name")?),
                )?;
            }
        }
        Ok(fs::write(
            self.path.with_extension("json"),
            serde_json::to_vec(&note)?,
        )?)
    }
}

/// Replaces `kept` with a copy of `built`, atomically.
fn keep(built: &Path, kept: &Path) -> Result<()> {
    let new = kept.with_extension("new");
    fs::create_dir_all(new.parent().context("the directory of a built file")?)?;
    fs::copy(built, &new).with_context(|| format!("copy {}", built.display()))?;
    Ok(fs::rename(new, kept)?)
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
    fn a_library_that_is_kept_with_programs_is_outdated_by_their_sources() {
        let [sources, output, kept] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let write_source = |name, seconds| {
            let file = fs::File::create(sources.path().join(name)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(seconds))
                .unwrap();
        };
        let mut cargo = Command::new("printf");
        cargo.arg("%s\n");
        for (name, is_program) in [("lib.so", false), ("program", true)] {
            let built = output.path().join(name);
            write_source(name, 0);
            fs::write(&built, name).unwrap();
            fs::write(
                built.with_extension("d"),
                format!("{name}: {}", sources.path().join(name).display()),
            )
            .unwrap();
            let executable = is_program.then_some(&built);
            let artifact =
                serde_json::json!({"manifest_path": "/", "filenames": [built], "executable": executable});
            cargo.arg(artifact.to_string());
        }
        let library = || KeptLibrary::at(kept.path().join("lib.so"), &Binaries::locate()).unwrap();
        library()
            .with_programs(kept.path())
            .build_with(&mut cargo)
            .unwrap();
        assert_eq!(fs::read(kept.path().join("program")).unwrap(), b"program");
        assert!(library().is_current());
        write_source("program", u32::MAX.into());
        assert!(!library().is_current());
    }

    #[test]
    fn paths_in_a_rule_may_contain_spaces() {
        let found = prerequisites("/my\\ work/lib.so: /my\\ work/a.rs /b.rs\n");
        assert_eq!(found, [Path::new("/my work/a.rs"), Path::new("/b.rs")]);
    }
}
