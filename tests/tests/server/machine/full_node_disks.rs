//! Disks of storage nodes that are full, and nodes that are away while the others write.

use std::path::Path;
use std::time::Duration;

use deployment::{ShutdownMode, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::{is_full, sql, wait_for};
use postgres::Client;
use postgres::error::SqlState;

const DISK_MEGABYTES: u64 = 384;

/// Starts a cluster in which every node has a disk of its own, and the server is elsewhere.
fn start_on_small_disks(name: &str, plan: Plan) -> (Cluster, Vec<LoopDisk>) {
    let mut cluster = Cluster::stopped(name, plan);
    let account = cluster.server.account.clone();
    let mount = |path: &Path| LoopDisk::mount(&account, path, DISK_MEGABYTES);
    let disks = cluster.nodes.iter().map(|node| mount(&node.directory)).collect();
    for index in 0..cluster.nodes.len() {
        cluster.start_node(index);
    }
    cluster.make_cluster();
    cluster.start_server();
    (cluster, disks)
}

fn stop_nodes(cluster: &mut Cluster) {
    for index in 0..cluster.nodes.len() {
        cluster.stop_node(index);
    }
}

/// Unrelated files fill the disks of all nodes, and the server is restarted while they are full. Then there is room
/// again. No node is restarted.
#[test]
fn a_server_that_starts_while_all_nodes_disks_are_full_works_when_they_have_room() {
    let (mut cluster, disks) = start_on_small_disks("full-node-disks", Plan::default());
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let load = ledger.start(&cluster.server, 2);
    load.wait_for_progress(200, Duration::from_secs(60));
    disks.iter().for_each(|disk| disk.fill(0));
    let mut before = load.acknowledged();
    wait_for("commits wait", Duration::from_secs(60), || {
        std::thread::sleep(Duration::from_secs(1));
        std::mem::replace(&mut before, load.acknowledged()) == load.acknowledged()
    });
    cluster.server.kill_everything().expect("kill the server");
    ledger.finish(load);
    let server = cluster.server.clone();
    let start = std::thread::spawn(move || server.start());
    std::thread::sleep(Duration::from_secs(5));
    disks.iter().for_each(LoopDisk::free);
    if let Err(error) = start.join().expect("the start does not panic") {
        eprintln!("the start on full disks: {error:#}");
        cluster.start_server();
    }
    ledger.check(&mut cluster.connect());
    let load = ledger.start(&cluster.server, 2);
    load.wait_for_progress(100, Duration::from_secs(60));
    ledger.finish(load);
    cluster.wait_until_caught_up();
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    stop_nodes(&mut cluster);
}

/// More WAL than the disks can hold, but for few pages: the log must be turned into pages in time, and must not be kept
/// for the dead node.
#[test]
fn nodes_write_more_log_than_their_disks_hold_while_one_of_them_is_dead() {
    let plan = Plan {
        node_flags: vec![
            "--log-retention-bytes=1000000".into(),
            "--kept-log=80000000".into(),
        ],
        ..Plan::default()
    };
    let (mut cluster, _disks) = start_on_small_disks("dead-member", plan);
    cluster.kill_node(5);
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE TABLE t (round int)");
    let megabytes = DISK_MEGABYTES * 5 / 4;
    for round in 0..megabytes / 8 {
        let message = "select count(pg_logical_emit_message(true, 'x', repeat('x', 1000000))) from generate_series(1, 8)";
        sql::execute(&mut client, &format!("insert into t values ({round}); {message}"));
    }
    cluster.start_node(5);
    sql::execute(&mut client, "insert into t values (-1)");
    let rows = sql::value(&mut client, "select count(*)::text from t");
    assert_eq!(rows, (megabytes / 8 + 1).to_string());
    drop(client);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    stop_nodes(&mut cluster);
}

/// One table fills the disks of all nodes.
#[test]
fn what_frees_space_gets_through_on_full_nodes_and_the_space_comes_back() {
    let (mut cluster, disks) = start_on_small_disks("no-way-out", Plan::default());
    let mut client = cluster.connect();
    let load = |table, megabytes| {
        format!("INSERT INTO {table} SELECT gen_random_bytes(1000) FROM generate_series(1, {megabytes}000)")
    };
    for statement in [
        "CREATE EXTENSION pgcrypto; CREATE TABLE big (a bytea); CREATE TABLE kept (a bytea); CREATE TABLE small AS SELECT 1",
        "CREATE EXTENSION pg_quorum",
        "CREATE DATABASE other",
        "SELECT pg_create_physical_replication_slot('slot', true)",
        &load("kept", 5),
    ] {
        sql::execute(&mut client, statement);
    }
    disks.iter().for_each(|disk| disk.fill(180 << 20));
    let assert_is_refused = |client: &mut Client, statement: &str| {
        let error = client.batch_execute(statement).expect_err(statement);
        assert_eq!(
            error.code(),
            Some(&SqlState::DISK_FULL),
            "{}",
            sql::message(&error)
        );
    };
    sql::execute(&mut client, "SET statement_timeout = '90s'");
    assert_is_refused(&mut client, &load("big", 200));

    cluster.server.kill_everything().expect("kill the server");
    cluster.start_server();
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM kept"), "5000");
    let before: Vec<_> = disks.iter().map(LoopDisk::free_bytes).collect();
    if is_full() {
        assert_is_refused(&mut client, "TRUNCATE small; INSERT INTO small VALUES (2)");
        assert_is_refused(&mut client, "CREATE TABLE refused ()");
    }
    for statement in [
        "SELECT pg_drop_replication_slot('slot')",
        "TRUNCATE small",
        "DROP DATABASE other",
        "DROP TABLE big",
    ] {
        sql::execute(&mut client, statement);
    }
    wait_for("the space is back", Duration::from_secs(60), || {
        disks
            .iter()
            .zip(&before)
            .all(|(disk, before)| disk.free_bytes() > before + (10 << 20))
    });
    sql::execute(&mut client, &load("kept", 1));

    // Deleting a volume needs no space at all.
    let volume = sql::value(&mut client, "SELECT volume FROM quorum.volume");
    drop(client);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    for disk in &disks {
        disk.free();
        disk.fill(0);
    }
    capture(
        cluster
            .quorumctl()
            .args(["--volume", &volume, "volume", "delete", "--yes"]),
    )
    .expect("delete the volume");
    wait_for("the volume's space is back", Duration::from_secs(60), || {
        disks.iter().all(|disk| disk.free_bytes() > 10 << 20)
    });
    stop_nodes(&mut cluster);
}
