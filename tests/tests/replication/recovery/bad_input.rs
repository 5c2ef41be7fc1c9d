//! Replicas that are set up wrongly, or that lack their writer or their nodes.

use deployment::ShutdownMode;
use pg_quorum_tests::cluster::{Cluster, Plan, refused_start};
use pg_quorum_tests::replica::wait_until;
use pg_quorum_tests::sql;

use crate::recovery::pair::{Pair, assert_contains, follow, set, start, wait_for_log};

/// 003 for the recovery target.
#[test]
fn a_replica_that_cannot_work_names_the_reason() {
    let plain = || Plan {
        plain: true,
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("bad-replica", plain());
    let other = Cluster::start_with("other-volume", plain());
    let (nodes, other_nodes) = (cluster.addresses().join(","), other.addresses().join(","));
    let replica = cluster.create_replica();
    set(&replica, "pg_quorum.attach_timeout", "5s");
    for (name, wrong, right, reason) in [
        (
            "max_connections",
            "20",
            "100",
            "max_connections = 20 is a lower setting",
        ),
        (
            "recovery_target_name",
            "x",
            "",
            "does not support recovery_target_name",
        ),
        (
            "pg_quorum.nodes",
            &other_nodes,
            &nodes,
            "the nodes keep another volume",
        ),
    ] {
        set(&replica, name, wrong);
        assert_contains(&refused_start(&replica), reason);
        set(&replica, name, right);
    }
    let version = replica.pgdata.join("PG_VERSION");
    std::fs::write(&version, "14\n").expect("write PG_VERSION");
    assert_contains(&refused_start(&replica), "initialized by PostgreSQL version 14");
    std::fs::write(&version, format!("{}\n", replica.binaries.major)).expect("write PG_VERSION");
    start(&replica);
    follow(&replica, &other.server);
    wait_for_log(&replica, "system identifier differs");
}

#[test]
fn a_replica_opens_while_no_writer_runs() {
    let mut pair = Pair::start("no-writer");
    for (is_killed, rows) in [(false, "1"), (true, "2")] {
        pair.replica.stop(ShutdownMode::Fast).expect("pg_ctl stop");
        let mut unfinished = pair.cluster.connect();
        sql::execute(&mut unfinished, "BEGIN; INSERT INTO t VALUES (0)");
        pair.write("CHECKPOINT; INSERT INTO t VALUES (1)");
        pair.wait_until_nodes_know_the_end();
        match is_killed {
            true => pair.cluster.server.kill_everything(),
            false => pair.cluster.server.stop(ShutdownMode::Fast),
        }
        .expect("end the writer");
        pair.replica = pair.cluster.create_replica();
        start(&pair.replica);
        assert_eq!(sql::value(&mut pair.reader(), "SELECT count(*) FROM t"), rows);
        pair.cluster.start_server();
        assert_eq!(pair.read("SELECT count(*) FROM t"), rows);
    }
}

/// Redo waits for a page, because it compares each page that it has passed over.
#[test]
fn a_replica_without_nodes_stops_when_asked() {
    let mut pair = Pair::start("no-nodes");
    let mut reader = pair.reader();
    let redo_waits =
        "SELECT wait_event = 'DataFileRead' FROM pg_stat_activity WHERE backend_type = 'startup'";
    let resume = "SELECT pg_wal_replay_resume()";
    sql::execute(
        &mut reader,
        &format!("{redo_waits}; {resume}; SELECT pg_wal_replay_pause()"),
    );
    wait_until(&mut reader, "SELECT pg_get_wal_replay_pause_state() = 'paused'");
    pair.write("SET wal_consistency_checking = 'heap'; INSERT INTO t VALUES (1)");
    (0..6).for_each(|node| pair.cluster.kill_node(node));
    sql::execute(&mut reader, resume);
    wait_until(&mut reader, redo_waits);
    pair.replica.stop(ShutdownMode::Fast).expect("pg_ctl stop");
}
