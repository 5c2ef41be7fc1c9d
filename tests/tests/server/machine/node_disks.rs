//! Disks of storage nodes that stop answering.

use std::time::Duration;

use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::ledger::Ledger;

/// Size of a node's disk in megabytes.
const DISK_MEGABYTES: u64 = 512;

#[test]
fn commits_go_on_while_two_nodes_wait_for_their_disks() {
    let mut cluster = Cluster::stopped("frozen-disks", Plan::default());
    let account = cluster.server.account.clone();
    let disks =
        [1, 4].map(|index| LoopDisk::mount(&account, &cluster.nodes[index].directory, DISK_MEGABYTES));
    for index in 0..cluster.nodes.len() {
        cluster.start_node(index);
    }
    cluster.make_cluster();
    cluster.start_server();
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let load = ledger.start(&cluster.server, 2);
    load.wait_for_progress(100, Duration::from_secs(60));
    disks.iter().for_each(LoopDisk::freeze);
    load.wait_for_progress(500, Duration::from_secs(60));
    disks.iter().for_each(LoopDisk::thaw);
    load.wait_for_progress(100, Duration::from_secs(60));
    ledger.finish(load);
    cluster.wait_until_caught_up();
    ledger.check(&mut cluster.connect());
    for index in [1, 4] {
        cluster.stop_node(index);
    }
}
