//! An export has the volume's system identifier, and its log continues the volume's.

use deployment::{Release, Server, Settings, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::replica::{catch_up, wait_until as wait_in_session};
use pg_quorum_tests::{sql, wait_for};

use crate::failovers::group::{Group, PATIENCE, is_true, log, start, wait_until};
use crate::replica_faults::servers::{reload_with, run, set, stop, value, wait_for_log};

const ROWS: &str = "string_agg(a::text, ',' ORDER BY a)";
const FORK: &str = "INSERT INTO t VALUES (-1), (-2)";
const REFUSED: &str = "is not a server of volume";
const UNCONFIRMED: &str = "the storage nodes have not confirmed";

fn export(cluster: &Cluster, port: u16, flags: &[&str]) -> Server {
    let server = Server {
        pgdata: cluster.layout.compute("export"),
        port,
        log: cluster.layout.compute_log("export"),
        ..cluster.server.clone()
    };
    capture(
        cluster
            .quorumctl()
            .args(["volume", "export", "-D"])
            .arg(&server.pgdata)
            .args(flags),
    )
    .expect("export");
    server.trust_loopback().expect("write pg_hba.conf");
    server
        .configure(&Settings::local(port, &cluster.layout.sockets()))
        .expect("write postgresql.conf");
    start(&server);
    server
}

/// Returns a group without a running writer, whose replica has the table's page in its buffers.
fn stopped_group(name: &str) -> Group {
    let group = Group::start(name, &[0]);
    wait_until(&group.replicas[0], "a = 0 FROM t");
    stop(&group.cluster.server);
    group
}

fn wait_until_rejected(replica: &Server, reason: &str) {
    wait_for(reason, PATIENCE, || {
        let is_rejected = log(replica).contains(reason);
        assert!(
            !is_true(replica, "min(a) < 0 FROM t"),
            "the replica shows the fork's rows"
        );
        is_rejected
    });
}

fn check_volume_continues(mut group: Group) {
    let (writer, replica) = (group.cluster.server.clone(), group.replicas[0].clone());
    start(&writer);
    run(
        &writer,
        "INSERT INTO t VALUES (1); CREATE TABLE filler AS SELECT generate_series(1, 2000)",
    );
    wait_until(&replica, &format!("{ROWS} = '0,1' FROM t"));
    group.order(&replica.name()).expect("a failover");
    group.wait_for_successor();
    run(&replica, "INSERT INTO t VALUES (2)");
    for server in [&replica, &writer] {
        wait_until(server, &format!("{ROWS} = '0,1,2' FROM t"));
    }
}

#[test]
fn an_export_at_the_writers_address_is_not_followed() {
    let group = stopped_group("export-address");
    let fork = export(&group.cluster, group.cluster.server.port, &[]);
    run(&fork, FORK);
    wait_until_rejected(&group.replicas[0], REFUSED);
    wait_until(
        &group.replicas[0],
        &format!("state = 'waiting' AND reason ~ '{REFUSED}' FROM quorum.replicas"),
    );
    stop(&fork);
    check_volume_continues(group);
}

/// Unlike a clone, an adopted export has the volume's system identifier.
#[test]
fn the_writer_of_another_volume_is_not_followed() {
    let group = stopped_group("other-volume");
    let fork = export(&group.cluster, group.cluster.server.port, &[]);
    stop(&fork);
    let others = Cluster::nodes_only("other-nodes", Plan::default());
    fork.configure(&others.quorum_settings())
        .expect("write postgresql.conf");
    start(&fork);
    run(&fork, FORK);
    wait_until_rejected(&group.replicas[0], ", but of ");
}

#[test]
fn another_timeline_is_not_followed() {
    let group = stopped_group("export-timeline");
    let fork = export(&group.cluster, group.cluster.server.port, &["--standby"]);
    run(&fork, "SELECT pg_promote()");
    run(&fork, FORK);
    wait_until_rejected(&group.replicas[0], REFUSED);
    stop(&fork);
    check_volume_continues(group);
}

#[test]
fn an_exports_log_from_files_is_not_replayed() {
    let group = stopped_group("export-files");
    let (fork, replica) = (export(&group.cluster, free_ports(1), &[]), &group.replicas[0]);
    run(&fork, FORK);
    stop(&fork);
    let copy = format!("cp {}/pg_wal/%f %p", fork.pgdata.display());
    reload_with(replica, &[("restore_command", &copy)]);
    wait_until_rejected(replica, UNCONFIRMED);
    // The file stays in `pg_wal`.
    reload_with(replica, &[("restore_command", "")]);
    check_volume_continues(group);
}

#[test]
fn an_exports_log_from_a_stock_standby_is_not_replayed() {
    let group = stopped_group("export-cascade");
    let (fork, replica) = (export(&group.cluster, free_ports(1), &[]), &group.replicas[0]);
    run(&fork, FORK);
    stop(&fork);
    capture(
        fork.account
            .command("touch")
            .arg(fork.pgdata.join("standby.signal")),
    )
    .expect("touch");
    start(&fork);
    reload_with(
        replica,
        &[
            ("pg_quorum.follow_writer", "off"),
            ("primary_conninfo", &fork.uri()),
        ],
    );
    wait_until_rejected(replica, UNCONFIRMED);
    stop(&fork);
    reload_with(replica, &[("pg_quorum.follow_writer", "on")]);
    check_volume_continues(group);
}

#[test]
fn the_volumes_own_log_from_files_is_replayed_across_pages_and_segments() {
    let group = Group::start("own-files", &[0]);
    reload_with(&group.replicas[0], &[("primary_conninfo", "")]);
    wait_until(&group.replicas[0], "count(*) = 0 FROM pg_stat_wal_receiver");
    let (mut writer, mut reader) = (group.cluster.connect(), sql::connect(&group.replicas[0].uri()));
    for statement in [
        "INSERT INTO t SELECT generate_series(1, 20000)",
        "SELECT pg_switch_wal()",
        "SELECT pg_logical_emit_message(true, '', repeat('x', 17 << 20))",
    ] {
        sql::execute(&mut writer, statement);
        catch_up(&mut writer, &mut reader);
    }
    assert_eq!(sql::value(&mut reader, "SELECT count(*) FROM t"), "20001");
}

/// Checks that the replica replays a commit from its stream while no node runs.
fn check_stream_is_trusted(cluster: &mut Cluster, replica: &Server) {
    let (mut writer, mut reader) = (cluster.connect(), sql::connect(&replica.uri()));
    wait_until(replica, "latest_end_lsn IS NOT NULL FROM pg_stat_wal_receiver");
    catch_up(&mut writer, &mut reader);
    sql::execute(
        &mut reader,
        "SELECT pg_wal_replay_resume(); SELECT pg_wal_replay_pause()",
    );
    wait_in_session(&mut reader, "SELECT pg_get_wal_replay_pause_state() = 'paused'");
    let end = sql::value(&mut writer, "SELECT pg_logical_emit_message(true, '', '')");
    wait_in_session(
        &mut reader,
        &format!("SELECT pg_last_wal_receive_lsn() >= '{end}'"),
    );
    (0..6).for_each(|node| cluster.kill_node(node));
    sql::execute(&mut reader, "SELECT pg_wal_replay_resume()");
    wait_in_session(
        &mut reader,
        &format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"),
    );
}

#[test]
fn a_cascade_from_the_writer_needs_no_confirmation() {
    let mut group = Group::start("trusted-cascade", &[0]);
    let last = group.cluster.create_replica();
    set(
        &last,
        &[
            ("pg_quorum.follow_writer", "off"),
            ("primary_conninfo", &group.replicas[0].uri()),
        ],
    );
    start(&last);
    check_stream_is_trusted(&mut group.cluster, &last);
}

mod needs_earlier_releases {
    use super::*;

    #[test]
    fn a_writer_of_the_earlier_release_is_trusted_after_its_first_commit() {
        let plan = Plan {
            binaries: Some(Release::ALL[1].binaries()),
            ..Plan::default()
        };
        let mut cluster = Cluster::start_with("earlier-writer", plan);
        run(&cluster.server, "CREATE TABLE t AS SELECT 0 AS a");
        cluster.wait_until_caught_up();
        cluster.install(&deployment::Binaries::locate());
        let replica = cluster.create_replica();
        start(&replica);
        wait_for_log(&replica, "started streaming");
        wait_until(&replica, "a = 0 FROM t");
        assert_eq!(value(&replica, "SHOW recovery_target_timeline"), "current");
        check_stream_is_trusted(&mut cluster, &replica);
    }
}
