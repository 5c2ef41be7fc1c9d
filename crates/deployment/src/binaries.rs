//! Locations of programs: PostgreSQL's, and those that this workspace builds.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use types::PgMajor;

use crate::{Account, CACHE_DIRECTORY, capture, distribution_major, installation_root};

/// The workspace's root directory.
pub fn workspace_root() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.ancestors().nth(2).unwrap_or(manifest).to_owned()
}

/// The directory for build output.
pub fn target_directory() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace_root().join("target"), PathBuf::from)
}

/// Whether the environment has `PG_QUORUM_PGO=1`, which chooses the build with profile-guided optimization in place of the release
/// build.
pub fn is_profile_guided() -> bool {
    std::env::var_os("PG_QUORUM_PGO").is_some_and(|value| value == "1")
}

/// The environment variable whose value 1 chooses the fully optimized build, which packages and benchmarks always use.
#[doc(hidden)]
pub const DIST_VARIABLE: &str = "PG_QUORUM_DIST";

/// Returns cargo's profile for the programs and the extension.
#[doc(hidden)]
pub fn cargo_profile() -> &'static str {
    match std::env::var_os(DIST_VARIABLE) {
        Some(value) if value == "1" => "dist",
        _ => "release",
    }
}

fn build_directory() -> PathBuf {
    target_directory().join(if is_profile_guided() {
        "profile-guided"
    } else {
        cargo_profile()
    })
}

/// Directories of one major version of PostgreSQL and of this workspace's build.
#[derive(Clone, Debug)]
pub struct Binaries {
    pub major: PgMajor,
    /// `postgres`, `initdb`, `pg_ctl` and the clients.
    pub postgres: PathBuf,
    /// This workspace's programs. [`Binaries::copy_to`] replaces them with copies.
    pub ours: PathBuf,
}

impl Binaries {
    /// The environment variable that chooses the major version for [`Binaries::locate`].
    pub const MAJOR_VARIABLE: &str = "PG_QUORUM_POSTGRES";

    /// The programs that every release has.
    pub const STORAGE_PROGRAMS: [&str; 2] = ["quorumd", "quorumctl"];
    /// All programs of the product.
    pub const PROGRAMS: [&str; 5] = [
        "quorumd",
        "quorumctl",
        "quorum-supervisor",
        "quorum-agent",
        "quorum-gateway",
    ];

    /// Locates the major version that the environment names, or else the distribution's.
    ///
    /// # Panics
    /// If the environment names an unsupported version.
    pub fn locate() -> Binaries {
        match std::env::var(Self::MAJOR_VARIABLE).map(|text| text.parse()) {
            Ok(Ok(major)) => Binaries::of(major),
            Ok(Err(error)) => panic!("invalid {}: {error}", Self::MAJOR_VARIABLE),
            Err(_) => Binaries::of(distribution_major()),
        }
    }

    /// Locates this major version and the chosen build, whether or not they exist.
    pub fn of(major: PgMajor) -> Binaries {
        Binaries {
            major,
            postgres: installation_root(major).join(format!("usr/lib/postgresql/{major}/bin")),
            ours: build_directory(),
        }
    }

    /// Locates the same major version as `./configure && make install` builds it, whether or not that has been done.
    pub fn built_from_source(&self) -> Binaries {
        Binaries {
            postgres: Path::new(CACHE_DIRECTORY).join(format!("source-build-{}/bin", self.major)),
            ..self.clone()
        }
    }

    /// Returns the path of a PostgreSQL program.
    pub fn postgres(&self, program: &str) -> PathBuf {
        self.postgres.join(program)
    }

    pub fn quorumd(&self) -> PathBuf {
        self.ours.join("quorumd")
    }

    pub fn quorumctl(&self) -> PathBuf {
        self.ours.join("quorumctl")
    }

    /// Returns the path of the extension's library for this major version in the build output.
    pub fn built_library(&self) -> PathBuf {
        build_directory().join(format!("pg{}/libpg_quorum.so", self.major))
    }

    /// Returns one of `pg_config`'s directories, such as `--pkglibdir`.
    ///
    /// # Errors
    /// If `pg_config` is not installed.
    pub fn pg_config(&self, option: &str) -> Result<PathBuf> {
        let mut command = std::process::Command::new(self.postgres("pg_config"));
        command.arg(option);
        Ok(PathBuf::from(capture(&mut command)?.trim()))
    }

    /// Copies `quorumd` and `quorumctl` to a directory that the servers' account can reach. The returned value uses the
    /// copies. Each copy replaces an old one by a rename, so a running node keeps its own.
    ///
    /// # Errors
    /// If the programs are not built, or the directory cannot be written.
    pub fn copy_to(&self, directory: &Path, account: &Account) -> Result<Binaries> {
        self.copy(&Self::STORAGE_PROGRAMS, directory, account)
    }

    /// Like [`Binaries::copy_to`], also with the supervisor, the agent and the gateway.
    ///
    /// # Errors
    /// As for [`Binaries::copy_to`].
    pub fn copy_all_to(&self, directory: &Path, account: &Account) -> Result<Binaries> {
        self.copy(&Self::PROGRAMS, directory, account)
    }

    fn copy(&self, programs: &[&str], directory: &Path, account: &Account) -> Result<Binaries> {
        account.create_dir(directory)?;
        for program in programs {
            let built = self.ours.join(program);
            if !built.exists() {
                bail!(
                    "{} does not exist: build it with cargo build --release",
                    built.display()
                );
            }
            let new = directory.join(format!("{program}.new"));
            std::fs::copy(&built, &new)
                .with_context(|| format!("copy {} to {}", built.display(), new.display()))?;
            std::fs::rename(&new, directory.join(program))?;
        }
        Ok(Binaries {
            ours: directory.to_owned(),
            ..self.clone()
        })
    }
}
