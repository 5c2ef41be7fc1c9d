//! Members that are lost, dead or in the way are replaced while commits go on.

use std::process::Command;
use std::time::Duration;

use deployment::{Settings, ShutdownMode, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::ledger::{Ledger, Load};
use pg_quorum_tests::members::{member_on, membership, stop_and_compare_pages, wait_until_healed};
use pg_quorum_tests::{checks, eviction, sql, wait_for};
use types::SegmentId;

const PATIENCE: Duration = Duration::from_secs(90);

fn start(name: &str, plan: Plan) -> (Cluster, Ledger, Load) {
    let cluster = Cluster::start_with(name, plan);
    sql::execute(&mut cluster.connect(), "CREATE EXTENSION pg_quorum");
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let load = ledger.start(&cluster.server, 2);
    load.wait_for_progress(50, PATIENCE);
    (cluster, ledger, load)
}

fn plan(setting: &str, value: &str) -> Plan {
    Plan {
        settings: Settings::default().with(setting, value),
        ..Plan::default()
    }
}

fn members<const N: usize>(cluster: &Cluster, nodes: [usize; N]) -> [SegmentId; N] {
    nodes.map(|node| member_on(cluster, node).expect("the node has a member"))
}

/// Ends a load whose clients must not have noticed anything.
fn finish(ledger: &mut Ledger, load: Load) {
    load.wait_for_progress(50, PATIENCE);
    ledger.finish(load);
    assert!(
        ledger.failed.is_empty() && ledger.unknown.is_empty(),
        "{:?}",
        ledger.failed.first()
    );
}

fn start_elsewhere(cluster: &mut Cluster) {
    cluster.burn_compute();
    cluster.create_compute();
    cluster.start_server();
}

fn wait_for_activity(cluster: &Cluster, text: &str) {
    let query = format!("SELECT EXISTS (SELECT FROM quorum.healing WHERE activity LIKE '%{text}%')::int");
    let mut client = cluster.connect();
    wait_for(text, PATIENCE, || sql::value(&mut client, &query) == "1");
}

fn wait_until_retired(cluster: &Cluster, node: usize) {
    wait_for("the node's segment is retired", PATIENCE, || {
        let segments = std::fs::read_dir(cluster.nodes[node].data().join("segments"));
        segments.expect("list the segments").next().is_none()
    });
}

#[test]
fn healing_two_members_never_holds_the_writer_back() {
    let plan = Plan {
        plain: true,
        ..plan("pg_quorum.max_unindexed_wal", "1MB")
    };
    let (mut cluster, mut ledger, load) = start("heal-two", plan);
    let gone = members(&cluster, [0, 3]);
    cluster.wipe_node(0);
    cluster.wipe_node(3);
    sql::execute(
        &mut cluster.connect(),
        "SET statement_timeout = '90s'; CREATE TABLE bulk AS SELECT * FROM pgbench_accounts",
    );
    wait_until_healed(&cluster.server, &gone);
    // Every commit needs both new members now.
    cluster.kill_node(1);
    cluster.kill_node(2);
    finish(&mut ledger, load);
    ledger.check(&mut cluster.connect());
    cluster.start_node(1);
    cluster.start_node(2);
    assert!(stop_and_compare_pages(&cluster) > 4000);
}

#[test]
fn a_dead_node_is_replaced_once_there_is_a_spare_with_room_in_its_zone() {
    let (mut cluster, mut ledger, load) = start("heal-spare", plan("pg_quorum.replace_after", "2s"));
    let gone = members(&cluster, [5]);
    cluster.add_node("az1", &[]);
    cluster.announce_nodes();
    cluster.kill_node(5);
    wait_for_activity(&cluster, "no spare node in zone az3");

    let _small = LoopDisk::mount(&cluster.server.account, &cluster.layout.node("az3-3"), 24);
    let small = cluster.add_node("az3", &[]);
    cluster.announce_nodes();
    wait_for_activity(&cluster, "az3-3 refused");
    cluster.kill_node(small);

    let spare = cluster.add_node("az3", &[]);
    cluster.announce_nodes();
    wait_until_healed(&cluster.server, &gone);
    assert!(member_on(&cluster, spare).is_some());
    finish(&mut ledger, load);
    // The former member still names itself in its membership.
    cluster.start_node(5);
    start_elsewhere(&mut cluster);
    ledger.check(&mut cluster.connect());
    wait_until_retired(&cluster, 5);
}

/// The new member cannot finish, because its disk takes no log.
#[test]
fn a_change_survives_its_writer_and_is_taken_back_when_the_member_returns() {
    let (mut cluster, mut ledger, load) = start("heal-revert", plan("pg_quorum.replace_after", "2s"));
    let before = members(&cluster, [0, 1, 2, 3, 4, 5]);
    let spare = cluster.add_node("az1", &["--test-disk-quota-bytes=100000"]);
    cluster.announce_nodes();
    cluster.kill_node(0);
    wait_for_activity(&cluster, "to get the log");
    load.wait_for_progress(50, PATIENCE);
    cluster.server.kill_everything().expect("kill the server");
    cluster.start_server();
    assert!(membership(&cluster.server).version > 1);
    load.wait_for_progress(50, PATIENCE);
    cluster.start_node(0);
    wait_until_healed(&cluster.server, &[]);
    assert_eq!(members(&cluster, [0, 1, 2, 3, 4, 5]), before);
    wait_until_retired(&cluster, spare);
    ledger.finish(load);
    ledger.check(&mut cluster.connect());
}

/// Neither the writer nor the replica has the new nodes in its settings.
#[test]
fn all_six_nodes_are_replaced_under_load_with_a_replica_and_a_slot() {
    let (mut cluster, mut ledger, load) = start("heal-all", plan("wal_level", "logical"));
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "SELECT pg_create_logical_replication_slot('s', 'test_decoding')",
    );
    sql::execute(&mut client, "SELECT pg_logical_emit_message(true, 'first', '')");
    let replica = cluster.create_successor(0);
    replica.start().expect("start the replica");
    let refusal = cluster
        .quorumctl()
        .args(["node", "replace", "az1-1"])
        .output()
        .expect("run quorumctl");
    assert!(
        !refusal.status.success()
            && String::from_utf8_lossy(&refusal.stdout).contains("no spare node in zone az1"),
        "{refusal:?}"
    );
    for (index, command) in (0..6).zip(["drain", "replace"].into_iter().cycle()) {
        let old = cluster.nodes[index].clone();
        let new = cluster.add_node(&old.az, &[]);
        if command == "replace" {
            cluster.kill_node(index);
        }
        capture(cluster.quorumctl().args(["node", command, &old.name])).expect("quorumctl node");
        assert!(member_on(&cluster, index).is_none() && member_on(&cluster, new).is_some());
        cluster.kill_node(index);
    }
    finish(&mut ledger, load);
    let end = sql::value(&mut client, "SELECT quorum.durable_lsn()");
    let mut reader = sql::connect(&replica.uri());
    sql::execute(
        &mut reader,
        &format!("SELECT quorum.wait_for_lsn('{end}', '90s')"),
    );
    ledger.check(&mut reader);

    cluster.fail_over_to(replica);
    let mut client = cluster.connect();
    ledger.check(&mut client);
    let decoded =
        "SELECT count(*) FROM pg_logical_slot_get_changes('s', NULL, NULL) WHERE data LIKE '%prefix: first%'";
    assert_eq!(sql::value(&mut client, decoded), "1");
    checks::check_amcheck(&cluster.server);
}

#[test]
fn a_server_starts_after_its_volume_was_healed() {
    let (mut cluster, mut ledger, load) = start("heal-tool", Plan::default());
    finish(&mut ledger, load);
    let cached = eviction::cache(&mut cluster.connect(), "cached");
    let [gone] = members(&cluster, [2]);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let heal = |cluster: &Cluster| capture(cluster.quorumctl().arg("heal")).expect("quorumctl heal");
    // The clone has a token of its own.
    capture(cluster.quorumctl().args(["volume", "clone"])).expect("quorumctl volume clone");
    cluster.wipe_node(2);
    assert_eq!(heal(&cluster).matches("healed").count(), 2);
    assert_eq!(heal(&cluster).matches("healthy").count(), 2);
    cluster.kill_node(0);
    cluster.kill_node(1);
    cluster.start_server();
    assert_ne!(members(&cluster, [2]), [gone]);
    assert!(!cluster.server_log().contains("waiting for the lease"));
    assert!(
        eviction::cache(&mut cluster.connect(), "cached") >= cached,
        "the cache was lost"
    );
    ledger.check(&mut cluster.connect());
}

/// The machine is restored from a snapshot. Its peers remember more than it has.
#[test]
fn a_rolled_back_directory_is_replaced_on_its_own_node() {
    let (mut cluster, mut ledger, load) = start("heal-rollback", Plan::default());
    let gone = members(&cluster, [4]);
    let (data, backup) = (cluster.nodes[4].data(), cluster.layout.root.join("backup"));
    cluster.stop_node(4);
    capture(Command::new("cp").arg("-a").args([&data, &backup])).expect("copy the directory");
    cluster.start_node(4);
    finish(&mut ledger, load);
    cluster.restart_without_cache();
    wait_until_healed(&cluster.server, &[]);
    ledger.check(&mut cluster.connect());
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster.stop_node(4);
    std::fs::remove_dir_all(&data).expect("remove the directory");
    std::fs::rename(&backup, &data).expect("restore the directory");
    cluster.start_node(4);
    wait_for("the node notices", PATIENCE, || {
        cluster.status()[4].state.as_deref() == Some("damaged")
    });
    cluster.start_server();
    wait_until_healed(&cluster.server, &gone);
    assert!(member_on(&cluster, 4).is_some());
}
