//! Profile-guided optimization: builds the programs with counters, runs a load on them, and builds them again with the counts.
//!
//! A profile fits only the compiler and the dependencies that made it, so none is kept in the repository.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use deployment::{Account, Binaries, capture, run, target_directory};

use super::build::{PRODUCT, cargo_build, forget_old_headers, select_library};
use super::install_tools;
use super::kept_library::KeptLibrary;
use crate::report;

/// With a target, the flags do not apply to build scripts and macros.
const PROFILE: [&str; 2] = ["--profile=pgo", "--target=host-tuple"];
/// LLVM optimizes for speed the code that has 99 % of the counts. Loops over bytes have nearly all of those, and would leave out
/// the code that runs once for each commit. This is in millionths.
const HOT_SHARE: &str = "-Cllvm-args=-profile-summary-cutoff-hot=999500";

/// Builds the programs, and the extension for this server, unless their sources are unchanged.
pub(super) fn build(binaries: &Binaries) -> Result<()> {
    let library = KeptLibrary::of(binaries)?;
    if library.is_current() {
        return Ok(());
    }
    let llvm_profdata = llvm_profdata()?;
    forget_old_headers(&library, &PROFILE)?;
    let major = binaries.major;
    let scratch = tempfile::tempdir()?;
    Account::for_servers()?.own(scratch.path())?;

    report::step(&format!(
        "Building for PostgreSQL {major} with counters (this takes minutes)"
    ));
    let instrumented = target_directory().join("instrumented");
    KeptLibrary::at(instrumented.join("libpg_quorum.so"), binaries)?
        .with_programs(&instrumented)
        .build_with(&mut build_command(binaries, &["-Cprofile-generate"]))?;

    report::step("Running the training load");
    let counts = scratch.path().join("counts");
    train(binaries, &instrumented, scratch.path(), &counts)?;
    let profile = instrumented.join(format!("pg{major}.profdata"));
    run(Command::new(llvm_profdata)
        .args(["merge", "--output"])
        .arg(&profile)
        .arg(counts))?;

    report::step("Building again with the counts (this takes minutes)");
    let flag = format!("-Cprofile-use={}", std::path::absolute(profile)?.display());
    library
        .with_programs(&binaries.ours)
        .build_with(&mut build_command(binaries, &[&flag, HOT_SHARE]))
}

fn build_command(binaries: &Binaries, flags: &[&str]) -> Command {
    let mut command = cargo_build(&[&PROFILE[..], &PRODUCT].concat(), &Binaries::PROGRAMS);
    select_library(&mut command, binaries);
    let others = std::env::var("RUSTFLAGS").unwrap_or_default();
    let flags: Vec<&str> = others.split_whitespace().chain(flags.iter().copied()).collect();
    // This form allows spaces in a flag.
    command.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    command
}

/// Runs the load in a process of its own, from which the servers inherit the place for their counts.
fn train(binaries: &Binaries, instrumented: &Path, scratch: &Path, counts: &Path) -> Result<()> {
    run(Command::new(std::env::current_exe()?)
        .args(["train", "--postgres", &binaries.major.to_string(), "--baseline"])
        .arg(instrumented)
        .arg("--dir")
        .arg(scratch)
        .env("LLVM_PROFILE_FILE", counts.join("%m.profraw")))
}

/// Returns the program that merges counts, in the version of the compiler's LLVM: rustup's, or else Debian's.
fn llvm_profdata() -> Result<PathBuf> {
    let libraries = capture(Command::new("rustc").args(["--print", "target-libdir"]))?;
    let of_rustup = Path::new(libraries.trim()).with_file_name("bin/llvm-profdata");
    if of_rustup.exists() {
        return Ok(of_rustup);
    }
    let compiler = capture(Command::new("rustc").args(["--version", "--verbose"]))?;
    let version = compiler
        .lines()
        .find_map(|line| line.strip_prefix("LLVM version: ")?.split('.').next())
        .context("rustc does not tell its version of LLVM")?;
    install_tools(&[&format!("llvm-{version}")])
        .context("llvm-profdata is missing: install it with `rustup component add llvm-tools`")?;
    Ok(format!("llvm-profdata-{version}").into())
}
