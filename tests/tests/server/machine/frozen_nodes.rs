//! Nodes that answer but make nothing durable, because their disks hang.

use std::time::{Duration, Instant};

use deployment::{Settings, ShutdownMode};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::{is_full, sql, wait_for};

/// Size of a node's disk in megabytes.
const DISK_MEGABYTES: u64 = 512;

#[test]
fn a_quorum_that_makes_nothing_durable_is_lost_and_a_fast_stop_ends() {
    let timeout = Duration::from_secs(if is_full() { 30 } else { 10 });
    let settings = Settings::default().with("pg_quorum.shutdown_timeout", format!("{}s", timeout.as_secs()));
    let plan = Plan {
        settings,
        ..Plan::default()
    };
    let mut cluster = Cluster::stopped("frozen-quorum", plan);
    let account = cluster.server.account.clone();
    let disks =
        [0, 2, 5].map(|index| LoopDisk::mount(&account, &cluster.nodes[index].directory, DISK_MEGABYTES));
    (0..cluster.nodes.len()).for_each(|index| cluster.start_node(index));
    cluster.make_cluster();
    cluster.start_server();
    let mut observer = cluster.connect();
    sql::execute(
        &mut observer,
        "CREATE EXTENSION pg_quorum; CREATE TABLE t (a int)",
    );
    let quorum = "SELECT has_quorum FROM quorum.volume";
    assert_eq!(sql::value(&mut observer, quorum), "t");

    for round in 0..2 {
        disks.iter().for_each(LoopDisk::freeze);
        let mut client = cluster.connect();
        let commit = std::thread::spawn(move || client.batch_execute("INSERT INTO t VALUES (1)"));
        let warning = "fewer than four of six storage nodes make WAL durable";
        wait_for(warning, Duration::from_secs(10), || {
            cluster.server_log().matches(warning).count() > round
        });
        assert_eq!(sql::value(&mut observer, quorum), "f");
        let stalled = "SELECT count(*) FROM quorum.segments WHERE state = 'stalled'";
        wait_for("three nodes are stalled", Duration::from_secs(5), || {
            sql::value(&mut observer, stalled) == "3"
        });
        assert!(!commit.is_finished(), "acknowledged without a quorum");
        if round == 0 {
            disks.iter().for_each(LoopDisk::thaw);
            commit
                .join()
                .expect("a client")
                .expect("it commits when the disks go on");
            wait_for("the quorum is back", Duration::from_secs(5), || {
                sql::value(&mut observer, quorum) == "t"
            });
        } else {
            let began = Instant::now();
            cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
            let took = began.elapsed();
            assert!(took < timeout + Duration::from_secs(10), "the stop took {took:?}");
            commit
                .join()
                .expect("a client")
                .expect_err("nothing is acknowledged");
            disks.iter().for_each(LoopDisk::thaw);
        }
    }
    cluster.start_server();
    let count = sql::value(&mut cluster.connect(), "SELECT count(*) FROM t");
    assert!(["1", "2"].contains(&count.as_str()), "{count}");
    (0..cluster.nodes.len()).for_each(|index| cluster.stop_node(index));
}
