//! Segments that a later release has written, as a node finds them after a downgrade.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use deployment::{Settings, ShutdownMode, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::members::{membership, wait_until_healed};
use pg_quorum_tests::{replica, sql};

/// Longer than the healer waits for a damaged member, and for an unavailable one.
const HEALERS_TURN: Duration = Duration::from_secs(12);

#[derive(Clone, Copy)]
enum Part {
    Metadata,
    Log,
    Slots,
    PageStore,
}

/// Raises the format of a part of a segment. Returns the file and its former content.
fn make_newer(segment: &Path, part: Part) -> (PathBuf, Vec<u8>) {
    let path = match part {
        Part::Metadata => segment.join("segment.meta"),
        Part::Log => {
            let files = segment
                .join("log")
                .read_dir()
                .unwrap()
                .map(|entry| entry.unwrap().path());
            files
                .filter(|path| path.extension() == Some("log".as_ref()))
                .max()
                .unwrap()
        }
        Part::Slots => segment.join("slots"),
        Part::PageStore => {
            let store = fs::read_to_string(segment.join("derived/CURRENT")).unwrap();
            segment.join("derived").join(store.trim()).join("version")
        }
    };
    let original = fs::read(&path).unwrap();
    let length = original.len();
    let (formats_at, checksum_at) = match part {
        Part::Metadata => (vec![8, length / 2 + 8], None),
        Part::Log => (vec![8], Some(60)),
        Part::Slots => (vec![7], Some(length - 4)),
        Part::PageStore => (vec![3], None),
    };
    let mut bytes = original.clone();
    formats_at.into_iter().for_each(|at| bytes[at] += 1);
    if let Some(at) = checksum_at {
        let checksum = crc32c::crc32c(&bytes[..at]);
        bytes[at..at + 4].copy_from_slice(&checksum.to_le_bytes());
    }
    fs::write(&path, bytes).unwrap();
    (path, original)
}

fn checksums(cluster: &Cluster, node: usize) -> String {
    let mut find = Command::new("find");
    find.arg(cluster.nodes[node].data().join("segments"));
    capture(find.args(["-type", "f", "-exec", "cksum", "{}", "+"])).unwrap()
}

/// Runs `meanwhile` with a part of each of the first nodes too new. Checks that they say so, and change nothing.
fn with_newer(cluster: &mut Cluster, parts: &[Part], meanwhile: impl FnOnce(&mut Cluster)) {
    let mut originals = Vec::new();
    for (node, part) in parts.iter().enumerate() {
        cluster.stop_node(node);
        originals.push((
            make_newer(&cluster.nodes[node].segment_dir(), *part),
            checksums(cluster, node),
        ));
        cluster.start_node(node);
    }
    meanwhile(cluster);
    assert!(capture(cluster.quorumctl().args(["node", "status"])).is_err());
    for (node, ((path, content), files)) in originals.into_iter().enumerate() {
        let status = cluster.status().remove(node);
        assert_eq!(status.state.as_deref(), Some("too_new"));
        assert!(status.message.unwrap().contains("needs a newer quorumd"));
        cluster.stop_node(node);
        assert_eq!(checksums(cluster, node), files);
        let logs = fs::read_to_string(cluster.nodes[node].log()).unwrap() + &cluster.server_log();
        assert!(!logs.to_lowercase().contains("damage"), "{logs}");
        fs::write(path, content).unwrap();
        cluster.start_node(node);
    }
}

fn start(name: &str, setting: &str, value: &str) -> Cluster {
    let settings = Settings::default().with(setting, value);
    let cluster = Cluster::start_with(
        name,
        Plan {
            settings,
            ..Plan::default()
        },
    );
    sql::execute(
        &mut cluster.connect(),
        "CREATE EXTENSION pg_quorum; CREATE TABLE t AS SELECT 1 AS a",
    );
    pg_quorum_tests::wait_for("all nodes have the slots", Duration::from_secs(60), || {
        cluster
            .nodes
            .iter()
            .all(|node| node.segment_dir().join("slots").exists())
    });
    cluster
}

#[test]
fn the_healer_does_not_replace_a_segment_that_is_too_new() {
    let mut cluster = start("too-new", "pg_quorum.replace_after", "2s");
    let members = membership(&cluster.server).members;
    with_newer(&mut cluster, &[Part::Metadata, Part::Log], |cluster| {
        let client = &mut cluster.connect();
        let reported =
            "SELECT count(*) = 2 FROM quorum.segments WHERE message LIKE '%needs a newer quorumd%'";
        replica::wait_until(client, reported);
        replica::wait_until(
            client,
            "SELECT count(*) > 0 FROM quorum.healing WHERE activity LIKE '%newer quorumd%'",
        );
        let spare = cluster.add_node("az1", &[]);
        cluster.announce_nodes();
        std::thread::sleep(HEALERS_TURN);
        sql::execute(client, "INSERT INTO t VALUES (2)");
        cluster.stop_node(spare);
    });
    wait_until_healed(&cluster.server, &[]);
    assert_eq!(membership(&cluster.server).members, members);
}

#[test]
fn a_volume_that_is_too_new_is_refused_with_the_remedy() {
    use Part::{Log, Metadata, PageStore, Slots};
    let mut cluster = start("all-too-new", "pg_quorum.attach_timeout", "5s");
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    with_newer(
        &mut cluster,
        &[Metadata, Log, Slots, PageStore, Metadata, Log],
        |cluster| {
            let said = cluster.refused_start();
            assert!(said.contains("needs a newer quorumd"), "{said}");
        },
    );
    cluster.start_server();
    assert_eq!(sql::value(&mut cluster.connect(), "SELECT a FROM t"), "1");
}

#[test]
fn a_downgrade_with_another_account_changes_nothing() {
    let mut cluster = start("downgrade-as-root", "work_mem", "4MB");
    cluster.stop_node(0);
    let (node, files) = (&cluster.nodes[0], checksums(&cluster, 0));
    let mut as_root = Command::new(deployment::Binaries::locate().quorumd());
    as_root.args(["--downgrade", "--node", &node.name]);
    as_root.args(["--az", &node.az, "--listen", &node.address(), "--data"]);
    let refusal = format!("{:#}", capture(as_root.arg(node.data())).unwrap_err());
    assert!(refusal.contains("run this as that user"), "{refusal}");
    assert_eq!(checksums(&cluster, 0), files);
    cluster.downgrade_node(0);
    assert_ne!(checksums(&cluster, 0), files);
}
