//! Writers that wake up, nodes without a quorum, and replicas that cannot take the volume.

use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use deployment::{Settings, Signal, descendants, kill, uri_of_all};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::{sql, wait_for};
use postgres::error::SqlState;
use postgres::{Client, NoTls};

use crate::failovers::group::{Group, PATIENCE, log, psql, start, wait_until};

fn assert_is_refusal(error: &postgres::Error) {
    assert_eq!(
        error.code(),
        Some(&SqlState::CANNOT_CONNECT_NOW),
        "{}",
        sql::message(error)
    );
}

/// The link worker wakes last, so nothing in the server knows of the failover when the sessions go on. Both servers are on one
/// machine, and have the same location for a tablespace.
#[test]
fn a_woken_writer_acknowledges_nothing_and_answers_nothing_old() {
    let mut group = Group::start("woken-writer", &[1]);
    let location = group.cluster.layout.root.join("space");
    group
        .cluster
        .server
        .account
        .create_dir(&location)
        .expect("create a directory");
    let (mut reader, mut committer) = (group.cluster.connect(), group.cluster.connect());
    sql::execute(
        &mut reader,
        &format!("CREATE TABLESPACE space LOCATION '{}'", location.display()),
    );
    sql::execute(&mut reader, "ALTER TABLE t SET TABLESPACE space");
    // This shortens its wait for a lease that never comes.
    sql::execute(&mut reader, "SET pg_quorum.stale_reads_timeout = '5s'");
    assert_eq!(sql::value(&mut reader, "SELECT a FROM t"), "0");
    let file = sql::value(&mut reader, "SELECT pg_relation_filepath('t')");
    sql::execute(&mut committer, "BEGIN; INSERT INTO t VALUES (100)");
    let link_worker = group.cluster.link_worker();
    group.cluster.server.signal_everything(Signal::STOP);
    let former = group.wait_for_successor();
    sql::execute(&mut group.cluster.connect(), "UPDATE t SET a = 1");
    assert!(group.cluster.server.pgdata.join(&file).exists());
    assert!(
        !former.pgdata.join(&file).exists(),
        "the former writer reaches its successor's files"
    );

    let postmaster = former.postmaster().expect("the former writer is there");
    let others = descendants(postmaster)
        .into_iter()
        .filter(|process| *process != link_worker);
    others
        .chain([postmaster])
        .for_each(|process| kill(process, Signal::CONT));
    let commit = std::thread::spawn(move || committer.batch_execute("COMMIT"));
    assert_is_refusal(
        &reader
            .batch_execute("SELECT a FROM t")
            .expect_err("an old answer"),
    );
    assert_is_refusal(
        &Client::connect(&former.uri(), NoTls)
            .err()
            .expect("no new session"),
    );
    let both = uri_of_all([&former, &group.cluster.server], "read-write") + "&connect_timeout=60";
    assert_eq!(
        psql(&former, &both, "SELECT a FROM t").expect("libpq tries the next host"),
        "1"
    );

    kill(link_worker, Signal::CONT);
    assert!(commit.join().expect("the client").is_err(), "acknowledged");
    group.wait_until_all_follow();
    assert_eq!(former.postmaster(), Some(postmaster));
    for server in group.servers() {
        assert_eq!(
            sql::value(&mut sql::connect(&server.uri()), "SELECT sum(a) FROM t"),
            "1"
        );
    }
}

/// A frozen server accepts TCP connections and closes none, as a dead machine behind a proxy would.
#[test]
fn the_other_replica_follows_and_keeps_its_sessions_while_the_former_writer_is_frozen() {
    let mut group = Group::start("following", &[1, 0]);
    let mut reader = sql::connect(&group.replicas[1].uri());
    group.cluster.server.signal_everything(Signal::STOP);
    group.wait_for_successor();
    sql::execute(&mut group.cluster.connect(), "UPDATE t SET a = 1");
    wait_until(
        &group.cluster.server,
        "count(*) = 1 FROM pg_stat_replication WHERE state = 'streaming'",
    );
    wait_for("the replica shows the commit", PATIENCE, || {
        sql::value(&mut reader, "SELECT a FROM t") == "1"
    });
}

#[test]
fn without_a_quorum_no_replica_takes_over_and_no_server_is_frozen() {
    let mut group = Group::start("no-quorum", &[1]);
    let writer = group.cluster.server.clone();
    let down = [0, 2, 4];
    down.into_iter().for_each(|node| group.cluster.kill_node(node));
    wait_for("the writer refuses connections", PATIENCE, || {
        Client::connect(&writer.uri(), NoTls)
            .inspect_err(assert_is_refusal)
            .is_err()
    });
    wait_until(&group.replicas[0], "a = 0 FROM t");
    let said = format!(
        "{:#}",
        group.order(&group.replicas[0].name()).expect_err("no quorum")
    );
    assert!(said.contains("fewer than four"), "{said}");

    // The crash restart waits for the nodes.
    kill(group.cluster.link_worker(), Signal::KILL);
    wait_for("the writer attaches", PATIENCE, || {
        log(&writer).contains("waiting for storage nodes")
    });
    let socket = group
        .cluster
        .layout
        .sockets()
        .join(format!(".s.PGSQL.{}", writer.port));
    assert!(TcpStream::connect(("127.0.0.1", writer.port)).is_err() && !socket.exists());
    // With a quorum, the replica would be right to succeed a writer that takes some seconds to attach.
    group.replicas[0].signal_everything(Signal::STOP);
    down.into_iter().for_each(|node| group.cluster.start_node(node));
    wait_until(&writer, "NOT pg_is_in_recovery()");
    group.replicas[0].signal_everything(Signal::CONT);
    let directories = sql::value(&mut group.cluster.connect(), "SHOW unix_socket_directories");
    assert_eq!(socket.exists(), !directories.is_empty());
    group.wait_until_all_follow();
    assert_eq!(group.takeovers(), 0);
}

/// The replica has taken the volume before it finds that it cannot create the files of a tablespace.
#[test]
fn a_replica_that_fails_to_take_over_goes_on_as_a_replica_and_tries_again() {
    let mut group = Group::start("failed-takeover", &[1]);
    let location = group.cluster.layout.root.join("space");
    group
        .cluster
        .server
        .account
        .create_dir(&location)
        .expect("create a directory");
    sql::execute(
        &mut group.cluster.connect(),
        &format!("CREATE TABLESPACE space LOCATION '{}'", location.display()),
    );
    let set_mode =
        |mode| std::fs::set_permissions(&location, PermissionsExt::from_mode(mode)).expect("chmod");
    set_mode(0o500);
    group.cluster.server.kill_everything().expect("kill the writer");
    let replica = group.replicas[0].clone();
    wait_for("the takeover fails", PATIENCE, || {
        log(&replica).contains("this server goes on as a replica")
    });
    set_mode(0o700);
    group.wait_for_successor();
    assert_eq!(
        log(&replica)
            .matches("ready to accept read-only connections")
            .count(),
        2
    );
    assert_eq!(sql::value(&mut group.cluster.connect(), "SELECT a FROM t"), "0");
}

/// The writer has no `primary_conninfo`, and so learns only from the nodes' answers that it may be succeeded.
#[test]
fn an_idle_writer_has_a_longer_lease_until_it_gets_a_replica() {
    // Longer than the lease with which a server starts.
    const LEASE_MS: u64 = 6000;
    let settings = Settings::default()
        .with("pg_quorum.lease", LEASE_MS)
        .with("autovacuum", "off");
    let plan = Plan {
        settings,
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("idle-writer", plan);
    sql::execute(
        &mut cluster.connect(),
        "CREATE EXTENSION pg_quorum; CREATE TABLE t AS SELECT 0 AS a",
    );
    let has_longer_lease = |cluster: &Cluster| {
        let mut nodes = cluster.status().into_iter();
        nodes.any(|node| node.lease_remaining_ms > LEASE_MS)
    };
    assert!(!has_longer_lease(&cluster));
    wait_for("the writer is idle", PATIENCE, || has_longer_lease(&cluster));

    let replica = cluster.create_successor(1);
    start(&replica);
    wait_for("the writer knows of the replica", PATIENCE, || {
        !has_longer_lease(&cluster)
    });
    let mut group = Group {
        cluster,
        replicas: vec![replica],
    };
    group.wait_until_all_follow();
    assert_eq!(group.takeovers(), 0);
    group.cluster.server.kill_everything().expect("kill the server");
    group.wait_for_successor();
    wait_until(&group.cluster.server, "a = 0 FROM t");
}
