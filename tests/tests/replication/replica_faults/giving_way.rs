//! A writer that accepts no new clients gives way to a replica.

use deployment::{Signal, kill};
use pg_quorum_tests::{sql, wait_for};

use crate::failovers::group::{Group, PATIENCE, log};
use crate::replica_faults::servers::value;

#[test]
fn a_smart_stop_that_waits_for_an_idle_session_ends_in_a_failover() {
    let mut group = Group::start("smart-stop", &[1]);
    let mut idle = group.cluster.connect();
    sql::execute(&mut idle, "SET synchronous_commit = off; UPDATE t SET a = 1");
    kill(group.cluster.server.postmaster().expect("it runs"), Signal::TERM);
    let former = group.wait_for_successor();
    assert_eq!(value(&group.cluster.server, "TABLE t"), "1");
    wait_for("the former writer stops", PATIENCE, || {
        former.postmaster().is_none()
    });
    assert!(!log(&former).contains("abnormal"));
}

#[test]
fn a_frozen_postmaster_and_a_stop_that_hangs_end_in_failovers() {
    let mut group = Group::start("frozen-postmaster", &[1]);
    let postmaster = group.cluster.server.postmaster().expect("it runs");
    kill(postmaster, Signal::STOP);
    group.wait_for_successor();
    kill(postmaster, Signal::CONT);
    group.wait_until_all_follow();

    let mut stuck = group.cluster.connect();
    sql::execute(&mut stuck, "UPDATE t SET a = 1");
    let backend = sql::backend_pid(&mut stuck);
    kill(backend, Signal::STOP);
    kill(group.cluster.server.postmaster().expect("it runs"), Signal::INT);
    group.wait_for_successor();
    kill(backend, Signal::CONT);
    assert_eq!(value(&group.cluster.server, "TABLE t"), "1");
}
