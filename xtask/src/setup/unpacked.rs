//! PostgreSQL from another release of Debian: its packages and their libraries, unpacked into one directory.
//!
//! PostgreSQL finds its files relative to its programs. Only two paths in each program are changed, those of the dynamic
//! loader and of the libraries; the code stays Debian's. LLVM is left out for its size, so these servers have no JIT.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use deployment::{
    Binaries, CACHE_DIRECTORY, PostgresSource, as_root, capture, debian_release, distribution_major,
    installation_root, run,
};
use types::PgMajor;

use super::packages::{install_tools, listed_versions};
use super::repository::Repository;
use crate::report;

const LIBRARY_DIRECTORIES: [&str; 2] = ["usr/lib/x86_64-linux-gnu", "lib/x86_64-linux-gnu"];
const LOADER: &str = "usr/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2";
/// The extension is linked against the machine's copies of these, so those of an older release must not replace them.
const RUNTIME_PACKAGES: [&str; 3] = ["libc6", "libgcc-s1", "libstdc++6"];

/// Unpacks the newest minor release. A workspace looks for a newer one only once, so that it then works offline.
pub fn install(major: PgMajor) -> Result<()> {
    let release = debian_release(major);
    let installed = PostgresSource::of_installed(&Binaries::of(major)).ok();
    if installed.is_some() && Repository::was_opened(release) {
        return Ok(());
    }
    let repository = Repository::open(release)?;
    let server = format!("postgresql-{major}");
    let offered = listed_versions(repository.apt("apt-cache"), &server)?;
    let newest = offered
        .first()
        .with_context(|| format!("Debian's release {release} has no {server}"))?;
    if installed.is_some_and(|installed| installed.version == *newest) {
        return Ok(());
    }
    let root = installation_root(major);
    report::step(&format!("Unpacking PostgreSQL {newest} into {}", root.display()));
    install_tools(&["patchelf"])?;
    let draft = tempfile::tempdir()?;
    repository.extract(&packages(&repository, major)?, draft.path())?;
    adapt(draft.path(), major)?;
    // The rename comes last, so that an interruption leaves no incomplete installation.
    let new = root.with_extension("new");
    run(as_root("install")?.args(["-d", "-m", "755", CACHE_DIRECTORY]))?;
    run(as_root("rm")?.arg("-rf").arg(&new))?;
    run(as_root("cp")?
        .args(["-a", "--no-preserve=ownership"])
        .arg(draft.path())
        .arg(&new))?;
    run(as_root("rm")?.arg("-rf").arg(&root))?;
    run(as_root("mv")?.arg(&new).arg(&root))
}

/// Returns server, clients and headers, and all libraries that server and clients depend on.
fn packages(repository: &Repository, major: PgMajor) -> Result<Vec<String>> {
    let mut packages = vec![
        format!("postgresql-{major}"),
        format!("postgresql-client-{major}"),
    ];
    let mut resolved = 0;
    while resolved < packages.len() {
        let mut query = repository.apt("apt-cache");
        let dependencies = capture(query.args(["depends", "--important"]).args(&packages[resolved..]))?;
        resolved = packages.len();
        for library in libraries(&dependencies) {
            if !packages.iter().any(|package| package == library) {
                packages.push(library.to_owned());
            }
        }
    }
    if major < distribution_major() {
        packages.retain(|package| !RUNTIME_PACKAGES.contains(&package.as_str()));
    }
    packages.extend([format!("postgresql-server-dev-{major}"), "libpq-dev".to_owned()]);
    Ok(packages)
}

/// Returns the libraries in the output of `apt-cache depends`, except LLVM.
fn libraries(dependencies: &str) -> impl Iterator<Item = &str> {
    dependencies
        .lines()
        .filter_map(|line| Some(line.split_once("Depends: ")?.1))
        .filter(|name| (name.starts_with("lib") || name.starts_with("zlib")) && !name.starts_with("libllvm"))
}

/// Prepares the extracted files for their final place.
fn adapt(draft: &Path, major: PgMajor) -> Result<()> {
    let directory = draft.join(format!("usr/lib/postgresql/{major}"));
    // A server does without JIT if this file is missing (`provider_init`, jit.c, 17.12).
    let provider = directory.join("lib/llvmjit.so");
    if provider.exists() {
        fs::remove_file(provider)?;
    }
    let mut find = Command::new("find");
    find.arg(directory)
        .args(["-type", "f", "-perm", "-u+x", "!", "-name", "*.so"]);
    for program in capture(&mut find)?.lines() {
        if fs::read(program)?.starts_with(b"\x7fELF") {
            relocate(Path::new(program), major)?;
        }
    }
    Ok(())
}

/// Makes a program use the unpacked libraries of this version.
pub fn relocate(program: &Path, major: PgMajor) -> Result<()> {
    let root = installation_root(major);
    let mut patchelf = Command::new("patchelf");
    if major > distribution_major() {
        patchelf.arg("--set-interpreter").arg(root.join(LOADER));
    }
    // Unlike DT_RUNPATH, DT_RPATH also applies to the libraries of libraries. Unlike LD_LIBRARY_PATH, it is not inherited
    // by the machine's own programs that a server starts.
    let libraries = std::env::join_paths(LIBRARY_DIRECTORIES.map(|directory| root.join(directory)))?;
    capture(
        patchelf
            .args(["--force-rpath", "--set-rpath"])
            .arg(libraries)
            .arg(program),
    )
    .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_libraries_are_taken_along() {
        let said = "libpq5\n |Depends: locales\n  Depends: <debconf-2.0>\n  PreDepends: libc6\n  Depends: libllvm19\n  Depends: zlib1g\n";
        assert_eq!(libraries(said).collect::<Vec<_>>(), ["libc6", "zlib1g"]);
    }
}
