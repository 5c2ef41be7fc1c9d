//! The fixture of a managed deployment: two regions with TLS, tokens and one authority. Its keys protect nothing else.
//!
//! | region | database | |
//! | --- | --- | --- |
//! | east | `shop` | has two shares and an archive, and sleeps |
//! | east | `staging` | a branch of `shop` with its second password, stopped |
//! | west | `shop` | a follower, which was awake and lacks the last commit |
//!
//! The east also has the encrypted archive of another volume. That one is as small as possible, because it cannot be compressed.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use api::{RelayState, State};
use deployment::{Account, Binaries, Release, Supervisor, capture, run, six_nodes};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::service::{Options, Service, TIMEOUT};
use pg_quorum_tests::wait_for;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub const FILES: &str = "managed.tar.xz";
pub const EXPECTED: &str = "managed.json";
/// Summarizes the rows, and a parameter that is kept in the volume.
pub const CONTENT: &str = "SELECT concat_ws(' ', count(*), md5(string_agg(t::text, '' ORDER BY id)), \
     current_setting('work_mem')) FROM orders t";

/// The databases, as the release has reported them.
#[derive(Serialize, Deserialize)]
pub struct Expected {
    pub shop: Recorded,
    pub staging: Recorded,
    pub follower: Recorded,
    pub archives: Vec<Archive>,
}

/// Paths are relative to the east's directory.
#[derive(Serialize, Deserialize)]
pub struct Archive {
    pub folder: String,
    pub key: Option<String>,
    pub volume: String,
    pub database: String,
    /// The result of [`CONTENT`] at its end.
    pub content: String,
}

#[derive(Serialize, Deserialize)]
pub struct Recorded {
    pub name: String,
    pub volume: String,
    pub uri: String,
    pub reader_uri: String,
    /// The lasting parts of `database show`. They are untyped, so that a field that is no longer read is noticed.
    pub shown: Value,
    /// The result of [`CONTENT`].
    pub content: String,
}

impl Expected {
    pub fn of(release: Release) -> Expected {
        serde_json::from_slice(&fs::read(release.fixtures().join(EXPECTED)).unwrap()).unwrap()
    }
}

#[derive(Clone, Copy)]
pub struct Region {
    pub name: &'static str,
    /// URIs and followers name ports, so these are fixed. Only one test uses them, because tests may have to share a network.
    first_port: u16,
}

pub const EAST: Region = Region {
    name: "east",
    first_port: 17500,
};
pub const WEST: Region = Region {
    name: "west",
    first_port: 17530,
};

impl Region {
    /// Creates the region's directory, and starts nothing.
    pub fn stopped(self, binaries: &Binaries) -> Service {
        let plan = Plan {
            binaries: Some(binaries.clone()),
            ..Plan::default()
        };
        let mut cluster = Cluster::stopped(self.name, plan);
        cluster.nodes = six_nodes(&cluster.layout, self.first_port);
        let account = cluster.server.account.clone();
        account.create_dir(&cluster.layout.root.join("archive")).unwrap();
        let supervisor = Supervisor {
            layout: cluster.layout.clone(),
            binaries: binaries.copy_all_to(&cluster.layout.bin(), &account).unwrap(),
            nodes: cluster.addresses(),
            has_tls: true,
            ports: self.first_port + 6..=self.first_port + 29,
            account,
            compute_account: Account::named("nobody").unwrap(),
        };
        Service {
            options: Options::default(),
            gateways: vec![supervisor.gateway()],
            supervisor,
            cluster,
        }
    }

    /// Unpacks the region. Under root, files get their recorded owners.
    pub fn unpack(self, release: Release, root: &Path) {
        let mut tar = Command::new("tar");
        tar.args([
            "--extract",
            "--xz",
            "--preserve-permissions",
            "--strip-components=1",
        ])
        .arg(self.name)
        .current_dir(root)
        .stdin(File::open(release.fixtures().join(FILES)).unwrap());
        run(&mut tar).unwrap();
    }
}

/// Returns the flags for nodes that use the cluster's archive as their `archive` or their `restore-from`.
pub fn archive_flags(cluster: &Cluster, setting: &str) -> Vec<String> {
    vec![
        format!("--{setting}={}", cluster.layout.root.join("archive").display()),
        "--archive-delay=1".to_owned(),
    ]
}

/// Runs `quorumctl` for the cluster's nodes.
pub fn quorumctl(cluster: &Cluster, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = cluster.quorumctl();
    capture(
        command
            .env("XDG_CONFIG_HOME", cluster.layout.sockets())
            .args(arguments),
    )
}

/// Waits until a volume's archive has a snapshot and all the log.
pub fn wait_for_archive(cluster: &Cluster, volume: &str) {
    wait_for("the archive has a snapshot", TIMEOUT, || {
        let status = quorumctl(
            cluster,
            &["--json", "--volume", volume, "archive", "status", "--wait=60"],
        );
        serde_json::from_str::<Value>(&status.unwrap_or_default())
            .is_ok_and(|status| !status["oldest_restore_time"].is_null())
    });
}

/// Waits until `shop` follows in this region, and has this content.
pub fn wait_for_follower(region: &Service, reader_uri: &str, content: &str) {
    wait_for("the follower has the rows", TIMEOUT, || {
        region
            .try_psql(reader_uri, CONTENT)
            .is_ok_and(|found| found == content)
    });
    region.wait_until("shop", "a streaming relay", |database| {
        let source = database.regions.source.as_ref();
        database.state == State::Awake
            && source.is_some_and(|source| source.relay.state == RelayState::Streaming)
    });
}
