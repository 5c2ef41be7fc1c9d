//! A node with clones that gets an empty disk.

use std::process::Command;

use deployment::{ShutdownMode, capture};
use pg_quorum_tests::cluster::Cluster;

/// Returns the size of a node's page stores, in which shared files count once.
fn kilobytes_of_pages(cluster: &Cluster, node: usize) -> u64 {
    let stores = cluster.nodes[node]
        .segment_dirs()
        .into_iter()
        .map(|dir| dir.join("derived"));
    let sizes = capture(Command::new("du").arg("-skc").args(stores)).expect("du");
    let total = sizes.split_whitespace().nth_back(1).expect("a total");
    total.parse().expect("a number")
}

#[test]
fn a_healed_node_shares_files_between_clones_as_its_peers_do() {
    let mut cluster = Cluster::start("healed-clones");
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    for _ in 0..3 {
        capture(cluster.quorumctl().args(["volume", "clone"])).expect("quorumctl volume clone");
    }
    cluster.wipe_node(0);
    capture(cluster.quorumctl().arg("heal")).expect("quorumctl heal");
    let [healed, peer] = [0, 1].map(|node| {
        cluster.stop_node(node);
        assert_eq!(cluster.nodes[node].segment_dirs().len(), 4);
        kilobytes_of_pages(&cluster, node)
    });
    assert!(
        (peer / 2..peer * 6 / 5).contains(&healed),
        "{healed} kB against {peer} kB"
    );
}
