//! `--max-segment-bytes`.

use std::process::Command;

use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::{members, sql, wait_for};

use crate::limits::support::{TIMEOUT, is_refused, json, plan, start_clone};

const LIMIT_MB: u64 = 256;

/// Returns a statement that adds rows which do not compress.
fn load(table: &str, megabytes: u64) -> String {
    format!("INSERT INTO {table} SELECT gen_random_bytes(1000) FROM generate_series(1, {megabytes}000)")
}

fn segment_megabytes(cluster: &Cluster, node: usize) -> u64 {
    let segment = members::member_on(cluster, node).unwrap();
    let dir = cluster.nodes[node].data().join(format!("segments/{segment}"));
    // The exit status is 1 if a file disappears meanwhile.
    let printed = String::from_utf8(Command::new("du").arg("-sm").arg(dir).output().unwrap().stdout).unwrap();
    printed.split_whitespace().next().unwrap().parse().unwrap()
}

#[test]
fn a_volume_that_fills_its_segments_hurts_no_other_and_can_drop_a_table() {
    let flags = format!("--max-segment-bytes={LIMIT_MB}MB --memory-bytes=256MB");
    let mut cluster = Cluster::start_with("segment-limit", plan(&flags));
    let mut full = cluster.connect();
    sql::execute(
        &mut full,
        "CREATE EXTENSION pgcrypto; CREATE TABLE big (a bytea); CREATE TABLE kept (a bytea)",
    );
    sql::execute(&mut full, &load("kept", 1));
    let mut other = sql::connect(&start_clone(&cluster).uri());
    assert!(is_refused(&mut full, &load("big", 2 * LIMIT_MB)));
    for node in 0..6 {
        let used = segment_megabytes(&cluster, node);
        assert!((LIMIT_MB / 2..=LIMIT_MB).contains(&used), "{used} MB");
    }
    assert!(
        json(&cluster, "node status")
            .to_string()
            .contains("max_segment_bytes")
    );
    sql::execute(&mut other, &load("big", 10));

    cluster.server.kill_everything().unwrap();
    for node in 0..6 {
        cluster.kill_node(node);
        cluster.start_node(node);
    }
    cluster.start_server();
    let mut full = cluster.connect();
    assert_eq!(sql::value(&mut full, "SELECT count(*) FROM kept"), "1000");
    sql::execute(&mut full, "DROP TABLE big");
    wait_for("the space is back", TIMEOUT, || {
        (0..6).all(|node| segment_megabytes(&cluster, node) < LIMIT_MB / 2)
    });
    sql::execute(&mut full, &load("kept", 5));
    sql::execute(&mut other, &load("big", 1));
    assert_eq!(sql::value(&mut other, "SELECT count(*) FROM big"), "11000");
}
