//! The options themselves, on nodes without a server.

use deployment::capture;
use pg_quorum_tests::cluster::Cluster;

use crate::limits::support::{assert_fails, json, plan, quorumctl};

#[test]
fn a_quota_changes_only_with_a_valid_size_and_a_write_quorum() {
    let mut cluster = Cluster::nodes_only("quota-options", plan(""));
    quorumctl(&cluster, "volume create --name shop --quota 5GB");
    for size in ["", "0", "500", "-1GB", "much", "9EB"] {
        assert_fails(&cluster, &format!("volume set --quota={size}"), "at least 1MB");
    }
    (0..3).for_each(|node| cluster.kill_node(node));
    assert_fails(&cluster, "volume set --quota 6GB", "too few");
    cluster.start_node(2);
    assert_eq!(json(&cluster, "volume show")["quota_bytes"], 5_u64 << 30);
    quorumctl(&cluster, "volume set --quota 7GB");
    // One of the three that remain has the change.
    (2..6).for_each(|node| cluster.kill_node(node));
    (0..3).for_each(|node| cluster.start_node(node));
    assert_eq!(json(&cluster, "volume show")["quota_bytes"], 7_u64 << 30);
}

#[test]
fn a_node_refuses_limits_within_which_it_cannot_work() {
    let cluster = Cluster::stopped("node-options", plan(""));
    for flag in ["--memory-bytes=4096", "--max-segment-bytes=0"] {
        let mut node = cluster.server.account.command(cluster.server.binaries.quorumd());
        node.args(["--node=n", "--az=a", "--listen=127.0.0.1:0", flag, "--data"])
            .arg(cluster.nodes[0].data());
        let error = format!("{:#}", capture(&mut node).unwrap_err());
        assert!(error.contains("expected at least 256MB"), "{error}");
    }
}
