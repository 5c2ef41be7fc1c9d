//! Problems with a failover are known before it.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use deployment::{Settings, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};

use crate::failovers::group::{Group, TAKES_OVER, is_true, log, start, wait_until};
use crate::replica_faults::servers::{assert_contains, reload_with, restart_with, run, stop, wait_for_log};

/// Checks that an order for the first replica is refused, and that all reports have these reasons.
fn check_unfit(group: &Group, reasons: &[&str]) {
    let name = group.replicas[0].name();
    let refusal = format!("{:#}", group.order(&name).expect_err("an unfit replica"));
    assert_eq!(group.takeovers(), 0);
    let check = group
        .cluster
        .quorumctl()
        .args(["failover", "--check", "--to", &name])
        .output()
        .expect("run quorumctl");
    assert_eq!(check.status.code(), Some(1));
    let list = capture(group.cluster.quorumctl().args(["replica", "list"])).expect("replica list");
    for reason in reasons {
        for text in [&refusal, &list, &*String::from_utf8_lossy(&check.stdout)] {
            assert_contains(text, reason);
        }
        wait_until(
            &group.cluster.server,
            &format!("NOT fit AND obstacles::text ~ '{reason}' FROM quorum.replicas WHERE name = '{name}'"),
        );
    }
}

#[test]
fn a_replica_whose_takeover_would_fail_is_unfit_until_that_is_corrected() {
    let plan = Plan {
        settings: Settings::default().with("wal_level", "logical"),
        ..Plan::default()
    };
    let group = Group::start_with("unfit", &[1], plan);
    let (writer, replica) = (&group.cluster.server, &group.replicas[0]);
    let location = group.cluster.layout.root.join("space");
    writer.account.create_dir(&location).expect("create a directory");
    run(
        writer,
        &format!("CREATE TABLESPACE space LOCATION '{}'", location.display()),
    );
    run(
        writer,
        "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')",
    );
    let set_mode =
        |mode| std::fs::set_permissions(&location, PermissionsExt::from_mode(mode)).expect("chmod");
    set_mode(0o500);
    restart_with(
        replica,
        &[("wal_level", "replica"), ("max_replication_slots", "0")],
    );
    check_unfit(&group, &["wal_level", "max_replication_slots", "tablespace"]);
    let mut pg_ctl = replica.account.command(replica.binaries.postgres("pg_ctl"));
    capture(pg_ctl.args(["promote", "--no-wait", "-D"]).arg(&replica.pgdata)).expect("pg_ctl promote");
    wait_for_log(replica, "the promotion is refused");

    set_mode(0o700);
    restart_with(
        replica,
        &[("wal_level", "logical"), ("max_replication_slots", "10")],
    );
    wait_until(
        writer,
        &format!(
            "fit AND version = '{}' FROM quorum.replicas",
            env!("CARGO_PKG_VERSION")
        ),
    );
    capture(group.cluster.quorumctl().args(["failover", "--check"])).expect("a fit successor");
    assert_eq!(group.takeovers(), 0);
    capture(
        group
            .cluster
            .quorumctl()
            .args(["failover", "--wait", "2m", "--to", &replica.name()]),
    )
    .expect("a failover");
}

#[test]
fn a_replica_that_would_strand_the_others_is_the_last_choice() {
    let mut group = Group::start("stranding", &[9, 1]);
    let [unfit, fit] = [0, 1].map(|index| group.replicas[index].name());
    restart_with(&group.replicas[0], &[("max_connections", "150")]);
    check_unfit(&group, &["max_connections"]);
    group.cluster.server.kill_everything().expect("kill the writer");
    group.wait_for_successor();
    assert_eq!(group.cluster.server.name(), fit);
    capture(
        group
            .cluster
            .quorumctl()
            .args(["failover", "--allow-unfit", "--to", &unfit]),
    )
    .expect("a failover");
}

#[test]
fn a_stopped_writer_is_not_locked_out_by_a_replica_on_loopback() {
    let mut cluster = Cluster::start("unprepared");
    run(&cluster.server, "CREATE EXTENSION pg_quorum");
    let replica = cluster.create_successor(1);
    start(&replica);
    wait_until(&cluster.server, "state = 'streaming' FROM quorum.replicas");
    stop(&cluster.server);
    std::thread::sleep(Duration::from_secs(8));
    assert!(!log(&replica).contains(TAKES_OVER));
    start(&cluster.server);
    assert!(is_true(&cluster.server, "NOT pg_is_in_recovery()"));
    wait_until(
        &cluster.server,
        "warnings::text ~ 'primary_conninfo' FROM quorum.replicas",
    );
}

#[test]
fn remote_apply_and_a_waiting_replica_explain_themselves() {
    let group = Group::start("explanations", &[0]);
    let (writer, replica) = (&group.cluster.server, &group.replicas[0]);
    let mut psql = Command::new(writer.binaries.postgres("psql"));
    psql.args(["-X", "-c", "SET synchronous_commit = remote_apply"])
        .args(["-c", "UPDATE t SET a = 1"].repeat(2));
    let output = psql.arg(writer.uri()).output().expect("run psql");
    assert_eq!(
        String::from_utf8_lossy(&output.stderr)
            .matches("does not wait for replicas")
            .count(),
        1
    );
    for (name, value, reason) in [
        ("primary_slot_name", "missing", "slot \"missing\" does not exist"),
        (
            "primary_conninfo",
            "host=127.0.0.1 password=two words",
            "^primary_conninfo is invalid$",
        ),
        ("primary_conninfo", "", "primary_conninfo is not set"),
    ] {
        reload_with(replica, &[(name, value)]);
        wait_until(
            writer,
            &format!("state = 'waiting' AND reason ~ '{reason}' FROM quorum.replicas"),
        );
    }
}
