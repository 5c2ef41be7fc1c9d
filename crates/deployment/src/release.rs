//! Earlier releases of pg_quorum, and where `cargo xtask test upgrade` installs them.

use std::path::{Path, PathBuf};

use types::PgMajor;

use crate::{Binaries, CACHE_DIRECTORY, workspace_root};

/// A release whose data must open in every later one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Release {
    pub commit: &'static str,
}

impl Release {
    /// It has neither replicas nor an archive, and its server must be stopped for an upgrade.
    pub const FIRST: Release = Release { commit: "78f68d1" };
    /// Both releases of 0.1.0, oldest first.
    pub const ALL: [Release; 2] = [Release::FIRST, Release { commit: "aa0334b" }];
    #[doc(hidden)]
    pub const LATEST: Release = Release::RECORDED[Release::RECORDED.len() - 1];
    /// All releases, oldest first.
    #[doc(hidden)]
    pub const RECORDED: &[Release] = &[Release::ALL[0], Release::ALL[1], Release { commit: "5d0826cd" }];
    /// The major version of PostgreSQL that all of them support.
    pub const MAJOR: PgMajor = PgMajor::V15;

    /// Returns the directory with the release's programs, and with a copy of PostgreSQL that has its extension.
    pub fn installation(self) -> PathBuf {
        Path::new(CACHE_DIRECTORY).join(format!("release-{}", self.commit))
    }

    /// Whether the release has managed databases, shares and followers.
    #[doc(hidden)]
    pub fn has_databases(self) -> bool {
        !Release::ALL.contains(&self)
    }

    /// Returns the names of its programs.
    #[doc(hidden)]
    pub fn programs(self) -> &'static [&'static str] {
        if self.has_databases() {
            &Binaries::PROGRAMS
        } else {
            &Binaries::STORAGE_PROGRAMS
        }
    }

    /// Locates the release's programs, whether or not they exist.
    pub fn binaries(self) -> Binaries {
        Binaries {
            major: Release::MAJOR,
            postgres: self
                .installation()
                .join(format!("usr/lib/postgresql/{}/bin", Release::MAJOR)),
            ours: self.installation(),
        }
    }

    /// Returns the directory of the test data that the release has written.
    pub fn fixtures(self) -> PathBuf {
        workspace_root().join("tests/releases").join(self.commit)
    }
}
