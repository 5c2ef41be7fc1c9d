//! Getting a machine ready: system packages, PostgreSQL in each version, the build, the installed extension, the server's
//! source package.

mod build;
mod cargo_tools;
mod conda;
mod extension;
mod extension_packages;
mod guest;
mod kept_library;
mod kubernetes;
mod packages;
mod pgo;
mod postgres_source;
mod release;
mod repository;
mod seaweedfs;
mod single_programs;
mod source_build;
mod stock_output;
mod unpacked;
mod upstream;
mod web;

use std::sync::Mutex;

use anyhow::Result;
use deployment::{Binaries, distribution_major, is_in_debian};
use types::PgMajor;

pub use build::{build, build_driver, cargo, in_workspace, workspace_features};
pub use cargo_tools::{install_nextest, install_semver_checks};
pub use conda::has_conda;
pub use extension::{install_extension, sql_files};
pub use extension_packages::install_extension_packages;
pub use guest::{install_emulator, prepare_guest};
pub use kubernetes::{OPERATOR, build_operator, check_chart, install_kubernetes};
pub use packages::{install_django, install_packages, install_tools};
pub use postgres_source::prepare_postgres_source;
pub use release::{extract_source, install_optimized_release, install_release, install_released_operator};
pub use repository::source_entries;
pub use seaweedfs::install_seaweedfs;
pub use single_programs::{install_pgbouncer, install_promtool};
pub use source_build::install_source_build;
pub use web::{check_web, install_console_tools, install_drivers};

/// Installs the system packages and a stock server of this version, as far as they are missing.
///
/// # Errors
/// No permission to install, or the repositories cannot be reached.
pub fn install_postgres(major: PgMajor) -> Result<Binaries> {
    install_packages()?;
    if major != distribution_major() {
        match is_in_debian(major) {
            true => unpacked::install(major)?,
            false => upstream::install(major)?,
        }
    }
    Ok(Binaries::of(major))
}

/// Installs the server whose headers a plain `cargo test` or `cargo clippy` of the workspace needs.
///
/// # Errors
/// As for [`install_postgres`].
pub fn prepare_workspace() -> Result<()> {
    install_packages()?;
    install_postgres(build::workspace_major()).map(drop)
}

/// Prepares this version for tests and benchmarks: installs the server, builds the programs and the extension, and
/// installs the extension. A process does this once for each version.
///
/// # Errors
/// The failure of any of these steps.
pub fn prepare_postgres(major: PgMajor) -> Result<Binaries> {
    static PREPARED: Mutex<Vec<PgMajor>> = Mutex::new(Vec::new());
    let mut prepared = PREPARED.lock().expect("no preparation has panicked");
    if prepared.contains(&major) {
        return Ok(Binaries::of(major));
    }
    let binaries = install_postgres(major)?;
    build::build(&binaries)?;
    install_extension(&binaries)?;
    prepared.push(major);
    Ok(binaries)
}
