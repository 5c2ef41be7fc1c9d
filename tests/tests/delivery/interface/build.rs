//! A built checkout, and clusters that run it in a private installation of PostgreSQL.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use deployment::{Binaries, capture, installation_root, workspace_root};
use pg_quorum_tests::cluster::{Cluster, Plan};

pub struct Build {
    pub source: PathBuf,
    pub binaries: Binaries,
    pub xtask: PathBuf,
    library: PathBuf,
}

impl Build {
    pub fn current() -> Build {
        let binaries = Binaries::locate();
        Build {
            source: workspace_root(),
            xtask: deployment::target_directory().join("release/xtask"),
            library: binaries.built_library(),
            binaries,
        }
    }

    pub fn of_checkout(source: PathBuf) -> Build {
        let (ours, binaries) = (source.join("target/release"), Binaries::locate());
        // 78f68d1 supports one major version, and has no directory for it.
        let library = [ours.join(format!("pg{}", binaries.major)), ours.clone()]
            .map(|directory| directory.join("libpg_quorum.so"))
            .into_iter()
            .find(|library| library.exists());
        Build {
            source,
            xtask: ours.join("xtask"),
            library: library.expect("the checkout's extension is built"),
            binaries: Binaries { ours, ..binaries },
        }
    }

    /// Prepares a cluster without TLS, and starts nothing. A test may change the files in its [`extension_directory`].
    pub fn cluster(&self, name: &str) -> Cluster {
        let plan = Plan {
            plain: true,
            initdb: vec!["--wal-segsize=1"],
            ..Plan::default()
        };
        let mut cluster = Cluster::stopped(name, plan);
        cluster.install(&self.install_in(&cluster.layout.root));
        cluster
    }

    /// Installs the extension in a copy of PostgreSQL below `root`.
    pub fn install_in(&self, root: &Path) -> Binaries {
        let binaries = Binaries {
            postgres: self.copy_postgres(&root.join("postgres")),
            ..self.binaries.clone()
        };
        let [libraries, shared] = ["--pkglibdir", "--sharedir"].map(|option| {
            let directory = binaries.pg_config(option).expect("pg_config");
            assert!(directory.starts_with(root.canonicalize().unwrap()));
            directory
        });
        install(&self.library, &libraries.join("pg_quorum.so"));
        for file in entries(&self.source.join("sql")) {
            install(&file, &shared.join("extension").join(file.file_name().unwrap()));
        }
        binaries
    }

    /// Returns the copy's `bin`. PostgreSQL finds its files relative to its programs, so all other files can be links.
    fn copy_postgres(&self, prefix: &Path) -> PathBuf {
        let root = installation_root(self.binaries.major);
        let copy = |option: &str, manner: &str| {
            let original = self.binaries.pg_config(option).expect("pg_config");
            let copy = prefix.join(original.strip_prefix(&root).unwrap());
            fs::create_dir_all(copy.parent().unwrap()).unwrap();
            capture(
                Command::new("cp")
                    .args(["--recursive", manner])
                    .args([&original, &copy]),
            )
            .unwrap();
            copy
        };
        copy("--sharedir", "--symbolic-link");
        copy("--pkglibdir", "--symbolic-link");
        copy("--bindir", "--dereference")
    }
}

pub fn extension_directory(cluster: &Cluster) -> PathBuf {
    let shared = cluster
        .server
        .binaries
        .pg_config("--sharedir")
        .expect("pg_config");
    assert!(shared.starts_with(cluster.layout.root.canonicalize().unwrap()));
    shared.join("extension")
}

/// Copies a file. If the target is a link, this replaces the link and leaves the original alone.
pub fn install(source: &Path, target: &Path) {
    capture(
        Command::new("cp")
            .arg("--remove-destination")
            .args([source, target]),
    )
    .unwrap();
}

/// Returns the entries of a directory in the order of their names.
pub fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = directory
        .read_dir()
        .unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}
