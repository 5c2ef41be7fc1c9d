//! Writes the fixtures of the suite `releases`.

use std::fs;
use std::process::Command;

use deployment::{Release, ShutdownMode, capture, six_nodes};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::sample::{self, EXPECTED, FIXTURE, Sample};

use crate::releases::managed_fixture;
use crate::upgrade::record_managed;

/// The nodes of a fixture first look for each other here. No suite uses these ports.
const PORT_BASE: u16 = 17590;

/// Not a test. A fixture that exists is never replaced.
#[test]
#[ignore = "writes tests/releases; see CONTRIBUTING.md"]
fn missing_fixtures() {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert_eq!(
        host.trim(),
        "localhost",
        "volumes record the host's name; see CONTRIBUTING.md"
    );
    for &release in Release::RECORDED {
        if !release.fixtures().join(FIXTURE).exists() {
            fs::create_dir_all(release.fixtures()).unwrap();
            record_token(release);
            record_cluster(release);
        }
        if release.has_databases() && !release.fixtures().join(managed_fixture::FILES).exists() {
            record_managed::record(release);
        }
    }
}

fn plan(release: Release, plain: bool) -> Plan {
    Plan {
        binaries: Some(release.binaries()),
        plain,
        ..sample::plan()
    }
}

/// The key that signed the token is not kept.
fn record_token(release: Release) {
    let cluster = Cluster::stopped("record", plan(release, false));
    fs::remove_file(cluster.layout.pki().join("compute.token")).unwrap();
    cluster.renew_token(&uuid::Uuid::new_v4().to_string(), "36500d");
    for name in ["compute.token", "token.pub"] {
        fs::copy(cluster.layout.pki().join(name), release.fixtures().join(name)).unwrap();
    }
}

fn record_cluster(release: Release) {
    let mut cluster = Cluster::stopped("record", plan(release, true));
    let archive = cluster.layout.root.join("archive");
    cluster.server.account.create_dir(&archive).unwrap();
    let has_archive = release != Release::FIRST;
    let mut flags = Vec::new();
    if has_archive {
        flags.extend([
            format!("--archive={}", archive.display()),
            "--archive-delay=1".to_owned(),
        ]);
    }
    cluster.nodes = six_nodes(&cluster.layout, PORT_BASE);
    (0..6).for_each(|node| cluster.start_node_with(node, &flags));
    cluster.make_cluster();
    cluster.start_server();
    let sample = Sample::write(&cluster);
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    if has_archive {
        capture(cluster.quorumctl().args(["archive", "status", "--wait=120"])).unwrap();
    }
    (0..3).for_each(|node| cluster.kill_node(node));
    (3..6).for_each(|node| cluster.stop_node(node));
    let expected = serde_json::to_string_pretty(&sample).unwrap() + "\n";
    fs::write(release.fixtures().join(EXPECTED), expected).unwrap();
    let mut tar = Command::new("tar");
    tar.current_dir(&cluster.layout.root)
        .args([
            "--create",
            "--sparse",
            "--sort=name",
            "--use-compress-program=xz -9",
            "--file",
        ])
        .arg(release.fixtures().join(FIXTURE))
        .args([
            "--exclude=quorumd.*",
            "--exclude=postmaster.opts",
            "archive",
            "nodes",
            "compute/primary",
        ]);
    capture(&mut tar).unwrap();
}
