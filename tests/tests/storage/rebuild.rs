//! A volume that has lost a zone and one more node gets six copies again. Its share is one of the three zones.

use std::process::{Command, Stdio};
use std::time::Duration;

use deployment::{ShutdownMode, Signal, capture, kill};
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::members::wait_until_healed;
use pg_quorum_tests::{is_share, sql, wait_for};

fn start(name: &str) -> Cluster {
    let cluster = Cluster::start(name);
    sql::execute(
        &mut cluster.connect(),
        "CREATE EXTENSION pg_quorum; CREATE TABLE a (n int)",
    );
    wait_until_healed(&cluster.server, &[]);
    cluster
}

fn rebuild(cluster: &Cluster) -> Command {
    let mut command = cluster.quorumctl();
    command.args(["volume", "rebuild", "--yes"]);
    command
}

#[track_caller]
fn assert_refused(command: &mut Command, reason: &str) {
    let said = format!("{:#}", capture(command.stdin(Stdio::null())).expect_err(reason));
    assert!(said.contains(reason), "{said}");
}

/// Only one survivor has the last commits, the slot and the setting, and it is gone before the next server starts.
#[test]
fn a_rebuild_has_the_last_commit_after_the_loss_of_the_writer_a_zone_and_one_more_node() {
    for zone in 0..if is_share() { 1 } else { 3 } {
        let mut cluster = start("rebuild");
        let node = |offset: usize| (2 * zone + offset) % 6;
        let (mut client, link_worker) = (cluster.connect(), cluster.link_worker());
        (4..6).for_each(|offset| cluster.kill_node(node(offset)));
        sql::execute(
            &mut client,
            "SELECT pg_create_physical_replication_slot('kept', true)",
        );
        sql::execute(&mut client, "ALTER SYSTEM SET work_mem = '9MB'");
        (1..=20).for_each(|n| sql::execute(&mut client, &format!("INSERT INTO a VALUES ({n})")));
        kill(link_worker, Signal::STOP);
        cluster.burn_compute();
        (0..3).for_each(|offset| cluster.wipe_node(node(offset)));
        cluster.start_node(node(4));
        assert_refused(&mut rebuild(&cluster), "fewer than three");
        cluster.start_node(node(5));

        capture(&mut rebuild(&cluster)).expect("quorumctl volume rebuild");
        (3..5).for_each(|offset| cluster.kill_node(node(offset)));
        cluster.create_compute();
        cluster.start_server();
        let mut client = cluster.connect();
        sql::execute(&mut client, "INSERT INTO a VALUES (21)");
        assert_eq!(sql::value(&mut client, "SELECT count(*) FROM a"), "21");
        assert_eq!(sql::value(&mut client, "SHOW work_mem"), "9MB");
        assert_eq!(
            sql::value(&mut client, "SELECT slot_name FROM pg_replication_slots"),
            "kept"
        );
    }
}

/// The first rebuild is killed, and two more run together. Then the lost nodes and the old writer come back.
#[test]
fn repeated_rebuilds_leave_one_volume_without_the_old_writer_and_the_lost_nodes() {
    let mut cluster = start("rebuild-return");
    let (mut client, link_worker) = (cluster.connect(), cluster.link_worker());
    sql::execute(&mut client, "INSERT INTO a VALUES (1)");
    assert_refused(&mut rebuild(&cluster), "needs no rebuild");
    kill(link_worker, Signal::STOP);
    (0..3).for_each(|node| cluster.kill_node(node));
    assert_refused(&mut rebuild(&cluster), "three spare or empty nodes");
    for zone in ["az4", "az4", "az2"] {
        cluster.add_node(zone, &[]);
    }
    assert_refused(cluster.quorumctl().args(["volume", "rebuild"]), "--yes");

    let mut first = rebuild(&cluster)
        .stderr(Stdio::null())
        .spawn()
        .expect("run quorumctl");
    wait_for("the rebuild has begun", Duration::from_secs(60), || {
        std::fs::read_to_string(cluster.nodes[3].log()).is_ok_and(|log| log.contains("promised to a rebuild"))
    });
    first.kill().expect("kill quorumctl");
    first.wait().expect("wait for quorumctl");
    for command in [(); 2].map(|()| {
        rebuild(&cluster)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
    }) {
        let output = command
            .and_then(std::process::Child::wait_with_output)
            .expect("run quorumctl");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() || said.contains("needs no rebuild"),
            "{said}"
        );
    }

    (0..3).for_each(|node| cluster.start_node(node));
    kill(link_worker, Signal::CONT);
    client
        .batch_execute("INSERT INTO a VALUES (2)")
        .expect_err("the old writer is fenced");
    cluster.burn_compute();

    // Four of the first six members answer.
    (4..9).for_each(|node| cluster.kill_node(node));
    assert!(capture(cluster.quorumctl().args(["volume", "show"])).is_err());
    assert_refused(&mut rebuild(&cluster), "fewer than three");
    (6..9).for_each(|node| cluster.start_node(node));
    cluster.create_compute();
    cluster.start_server();
    assert_eq!(sql::value(&mut cluster.connect(), "SELECT sum(n) FROM a"), "1");
}

/// A power failure has destroyed the last block of three logs. Unlike the tests of nodes alone, this one has TLS and tokens.
#[test]
fn three_lost_tails_need_no_rebuild() {
    let mut cluster = start("lost-tails");
    sql::execute(
        &mut cluster.connect(),
        "INSERT INTO a SELECT generate_series(1, 500)",
    );
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster.wait_until_caught_up();
    for node in 0..3 {
        cluster.stop_node(node);
        let path = cluster.nodes[node].segment_dir().join("log/0000000000000001.log");
        let mut log = std::fs::read(&path).expect("read the log");
        let end = log.iter().rposition(|byte| *byte != 0).expect("a frame");
        log[end - 4096..].fill(0);
        std::fs::write(path, log).expect("write the log");
    }
    (0..3).for_each(|node| cluster.start_node(node));
    cluster.start_server();
    assert_eq!(
        sql::value(&mut cluster.connect(), "SELECT count(*) FROM a"),
        "500"
    );
}
