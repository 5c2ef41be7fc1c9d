//! What operators see and order.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

use deployment::{Server, ShutdownMode, Signal, capture, kill};
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::{sql, wait_for};

use crate::failovers::group::{Group, PATIENCE, is_true, log, psql, start, wait_until};

fn promote(replica: &Server) {
    let mut pg_ctl = replica.account.command(replica.binaries.postgres("pg_ctl"));
    capture(pg_ctl.args(["promote", "--wait", "-D"]).arg(&replica.pgdata)).expect("pg_ctl promote");
}

fn scrape(address: &str) -> String {
    let mut connection = TcpStream::connect(address).expect("connect to the node");
    connection
        .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
        .expect("send a request");
    std::io::read_to_string(connection).expect("read the metrics")
}

#[test]
fn pg_ctl_promote_takes_the_volume_with_commits_that_did_not_wait() {
    let mut group = Group::start("promote", &[0]);
    let mut writer = group.cluster.connect();
    sql::execute(&mut writer, "SET synchronous_commit = off");
    let mut reader = sql::connect(&group.replicas[0].uri());
    let walwriter = group.cluster.worker("walwriter");
    // Nothing but the handover flushes the commit below.
    let wait_event = format!("SELECT wait_event FROM pg_stat_activity WHERE pid = {walwriter}");
    wait_for("the walwriter is stopped without a lock", PATIENCE, || {
        kill(walwriter, Signal::STOP);
        let is_idle = sql::value(&mut writer, &wait_event) == "WalWriterMain";
        if !is_idle {
            kill(walwriter, Signal::CONT);
        }
        is_idle
    });
    sql::execute(&mut writer, "UPDATE t SET a = 1");
    promote(&group.replicas[0]);
    kill(walwriter, Signal::CONT);
    group.wait_for_successor();
    assert!(writer.batch_execute("SELECT 1").is_err() && reader.batch_execute("SELECT 1").is_err());
    let mut writer = group.cluster.connect();
    assert_eq!(sql::value(&mut writer, "SELECT a FROM t"), "1");
    assert_eq!(
        sql::value(&mut writer, "SELECT timeline_id FROM pg_control_checkpoint()"),
        "1"
    );
    group.wait_until_all_follow();

    let said = format!("{:#}", group.order("nobody").expect_err("no such server"));
    assert!(
        said.contains("no running server is named") && said.contains("primary"),
        "{said}"
    );
    let said = group.order(&group.cluster.server.name()).expect("nothing to do");
    assert!(said.contains("is the writer"), "{said}");
    assert_eq!(group.takeovers(), 1);
}

#[test]
fn of_two_replicas_that_are_promoted_together_one_is_the_writer_in_the_end() {
    let group = Group::start("two-orders", &[0, 0]);
    sql::execute(&mut group.cluster.connect(), "UPDATE t SET a = 1");
    for replica in &group.replicas {
        let mut pg_ctl = replica.account.command(replica.binaries.postgres("pg_ctl"));
        capture(pg_ctl.args(["promote", "--no-wait", "-D"]).arg(&replica.pgdata)).expect("pg_ctl promote");
    }
    // The second order may be carried out after the first.
    let leads =
        "NOT pg_is_in_recovery() AND (SELECT count(*) = 2 FROM quorum.replicas WHERE state = 'streaming')";
    wait_for(
        "a promoted replica commits, and the others follow",
        PATIENCE,
        || {
            let commits =
                |server: &Server| psql(server, &server.uri(), "UPDATE t SET a = 2 WHERE a = 1").is_ok();
            group
                .replicas
                .iter()
                .any(|server| is_true(server, leads) && commits(server))
        },
    );
    group
        .servers()
        .for_each(|server| wait_until(server, "a = 2 FROM t"));
    let is_writer = |server: &&Server| is_true(server, "NOT pg_is_in_recovery()");
    wait_for("there is one writer", PATIENCE, || {
        group.servers().filter(is_writer).count() == 1
    });
}

#[test]
fn sql_the_tool_and_metrics_show_the_replicas() {
    let mut group = Group::start("shown-replicas", &[7]);
    let metrics = format!("127.0.0.1:{}", free_ports(1));
    group.cluster.kill_node(0);
    group
        .cluster
        .start_node_with(0, &vec!["--metrics".to_owned(), metrics.clone()]);
    let (writer, replica) = (&group.cluster.server, &group.replicas[0]);
    let mut reader = sql::connect(&replica.uri());
    sql::execute(&mut reader, "SELECT pg_wal_replay_pause()");
    wait_until(replica, "pg_get_wal_replay_pause_state() = 'paused'");
    let read_point = sql::value(&mut reader, "SELECT pg_last_wal_replay_lsn()");
    sql::execute(
        &mut group.cluster.connect(),
        "INSERT INTO t SELECT generate_series(1, 5000)",
    );
    let is_behind = format!(
        "(name, state, read_point, holds, priority, port) = ('{}', 'paused', '{read_point}', 6, 7, {}) \
         AND lag_bytes > 100000 AND lag_ms > 1000 FROM quorum.replicas",
        replica.name(),
        replica.port
    );
    wait_until(writer, &is_behind);
    wait_until(replica, &is_behind);
    let listed =
        capture(group.cluster.quorumctl().args(["--json", "replica", "list"])).expect("replica list");
    let listed: serde_json::Value = serde_json::from_str(&listed).expect("JSON");
    assert_eq!(listed[0]["name"], replica.name());
    assert_eq!(listed[0]["state"], "paused");
    let compute = &listed[0]["compute"];
    let status = group.cluster.status().remove(0);
    let (volume, segment) = status.volume.zip(status.segment).expect("a segment");
    let labels = format!(
        "node=\"az1-1\",volume=\"{volume}\",segment=\"{segment}\",replica=\"{}\",compute={compute}",
        replica.name()
    );
    wait_for("the node has the replica's metrics", PATIENCE, || {
        let text = scrape(&metrics);
        text.contains(&format!("pg_quorum_replica_priority{{{labels}}} 7"))
            && ["pg_quorum_writer_alive{", "pg_quorum_fit_successors{"]
                .iter()
                .all(|name| {
                    text.lines()
                        .any(|line| line.starts_with(name) && line.ends_with(" 1"))
                })
            && text.contains(&format!("pg_quorum_replica_state{{{labels},state=\"paused\"}} 1"))
    });
    sql::execute(&mut reader, "SELECT pg_wal_replay_resume()");
    wait_until(
        writer,
        "(state, lag_bytes, lag_ms) = ('streaming', 0, 0) FROM quorum.replicas",
    );
    replica.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    wait_until(writer, "count(*) = 0 FROM quorum.replicas");
}

#[test]
fn a_writer_keeps_the_volume_over_a_restart_and_loses_it_if_it_stays_away() {
    let mut group = Group::start("stopped-writer", &[1, 9]);
    let writer = group.cluster.server.clone();
    // A restart syncs the file system, including what other suites have written, and replicas wait only for some seconds.
    capture(Command::new("sync").arg("--file-system").arg(&writer.pgdata)).expect("sync");
    writer.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    start(&writer);
    group.wait_until_all_follow();
    assert_eq!(group.takeovers(), 0);
    let preferred = group.replicas[1].name();
    writer.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    group.wait_for_successor();
    assert_eq!(group.cluster.server.name(), preferred);
    start(&writer);
    group.wait_until_all_follow();
}

#[test]
fn a_writer_that_cannot_follow_stops_after_a_handover() {
    let mut cluster = Cluster::start("no-conninfo");
    let replica = cluster.create_replica();
    start(&replica);
    let former = cluster.fail_over_to(replica);
    assert!(is_true(&cluster.server, "NOT pg_is_in_recovery()"));
    wait_for("the former writer stops", PATIENCE, || {
        former.postmaster().is_none()
    });
    assert!(log(&former).contains("set primary_conninfo"));
}
