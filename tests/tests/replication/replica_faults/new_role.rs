//! The state of slots and workers after a change of role.

use std::process::{Command, Stdio};

use deployment::Settings;
use pg_quorum_tests::cluster::Plan;
use pg_quorum_tests::{c_library, wait_for};

use crate::failovers::group::{Group, PATIENCE, log, wait_until};
use crate::replica_faults::servers::{reload_with, restart_with, run, set, stop, value};

fn swap_roles(group: &mut Group) {
    group.order(&group.replicas[0].name()).expect("a failover");
    group.wait_for_successor();
    group.wait_until_all_follow();
}

#[test]
fn a_new_writers_own_slot_holds_nothing_back_and_serves_it_again_later() {
    let mut group = Group::start("own-slot", &[0]);
    run(
        &group.cluster.server,
        "SELECT pg_create_physical_replication_slot(name, true) FROM unnest('{own,other}'::name[]) name",
    );
    reload_with(
        &group.replicas[0],
        &[("primary_slot_name", "own"), ("hot_standby_feedback", "on")],
    );
    let is_used = "active AND xmin IS NOT NULL FROM pg_replication_slots WHERE slot_name = 'own'";
    wait_until(&group.cluster.server, is_used);
    run(&group.cluster.server, "CHECKPOINT");
    swap_roles(&mut group);
    let holding = "SELECT string_agg(slot_name, ',') FROM pg_replication_slots WHERE num_nonnulls(xmin, catalog_xmin, restart_lsn) > 0";
    assert_eq!(value(&group.cluster.server, holding), "other");
    swap_roles(&mut group);
    wait_until(&group.cluster.server, is_used);
}

/// The restore command holds the former writer before its redo begins.
#[test]
fn a_fast_stop_ends_while_the_former_writer_restarts_as_a_replica() {
    let group = Group::start("early-stop", &[0]);
    let former = &group.cluster.server;
    run(former, "CREATE TABLE seven AS SELECT 7");
    reload_with(former, &[("restore_command", "touch held; exec sleep 600")]);
    group.order(&group.replicas[0].name()).expect("a failover");
    wait_for("the restart is held", PATIENCE, || {
        former.pgdata.join("held").exists()
    });
    // The postmaster starts its checkpointer only after its next event.
    wait_for("the checkpointer runs", PATIENCE, || {
        assert!(postgres::Client::connect(&former.uri(), postgres::NoTls).is_err());
        let titles = deployment::descendants(former.postmaster().unwrap()).into_iter();
        titles
            .filter_map(|pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok())
            .any(|title| title.contains("checkpointer"))
    });
    stop(former);
    set(former, &[("restore_command", "")]);
    former.start().unwrap();
    wait_until(former, "pg_is_in_recovery() AND (TABLE seven) = 7");
}

#[test]
fn a_worker_that_is_never_restarted_starts_after_each_takeover() {
    let mut group = Group::start("one-shot", &[0]);
    let library = c_library::build(&group.cluster, "one_shot_worker");
    let server = group.replicas[0].clone();
    restart_with(
        &server,
        &[(
            "shared_preload_libraries",
            &format!("pg_quorum,{}", library.display()),
        )],
    );
    for runs in [1, 1, 2] {
        swap_roles(&mut group);
        wait_for("the worker has run", PATIENCE, || {
            log(&server).matches("the one-shot worker runs").count() == runs
        });
    }
}

#[test]
fn a_planned_failover_repeats_no_logical_changes() {
    let plan = Plan {
        settings: Settings::default().with("wal_level", "logical"),
        ..Plan::default()
    };
    let mut group = Group::start_with("consumed", &[0], plan);
    let writer = group.cluster.server.clone();
    for slot in ["polled", "streamed"] {
        run(
            &writer,
            &format!("SELECT pg_create_logical_replication_slot('{slot}', 'test_decoding')"),
        );
    }
    let mut consumer = Command::new(writer.binaries.postgres("pg_recvlogical"));
    consumer.args([
        "--start",
        "--no-loop",
        "--slot=streamed",
        "--file=-",
        "--dbname",
        &writer.uri(),
    ]);
    let consumer = consumer
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("run pg_recvlogical");
    wait_until(
        &writer,
        "count(*) = 2 FROM pg_stat_replication WHERE state = 'streaming'",
    );
    let inserts = |slot| {
        format!(
            "SELECT count(*) FROM pg_logical_slot_get_changes('{slot}', NULL, NULL) WHERE data ~ 'INSERT'"
        )
    };
    for _ in 0..2 {
        run(&writer, "INSERT INTO t VALUES (1)");
        assert_eq!(value(&writer, &inserts("polled")), "1");
    }
    run(&writer, "INSERT INTO t VALUES (2)");
    swap_roles(&mut group);
    let received = consumer.wait_with_output().expect("pg_recvlogical ends").stdout;
    assert_eq!(String::from_utf8_lossy(&received).matches("INSERT").count(), 3);
    assert_eq!(
        ["polled", "streamed"].map(|slot| value(&group.cluster.server, &inserts(slot))),
        ["1", "0"]
    );
}
