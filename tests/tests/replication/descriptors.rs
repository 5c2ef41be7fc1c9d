//! Changes of role under the usual limit of open files. PostgreSQL 18 runs with `io_uring`, which opens a ring for each
//! possible process at every crash restart.

use std::time::Duration;

use deployment::{Binaries, Server, Settings, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::{sql, wait_for};
use postgres::{Client, NoTls};
use types::PgMajor;

const FAILOVERS: usize = 10;

/// Starts a server with a hard limit of 1024 descriptors. Returns its postmaster.
fn start_limited(server: &Server) -> u32 {
    let mut start = server.account.command("prlimit");
    start
        .arg("--nofile=1024:1024")
        .arg(server.binaries.postgres("pg_ctl"));
    start.args(["start", "--wait", "--timeout=300", "--pgdata"]);
    capture(start.arg(&server.pgdata).arg("--log").arg(&server.log)).expect("pg_ctl start");
    server.postmaster().expect("the server runs")
}

fn wait_until(server: &Server, condition: &str) {
    wait_for(condition, Duration::from_secs(120), || {
        assert!(server.postmaster().is_some(), "see {}", server.log.display());
        let query = format!("SELECT {condition}");
        let row = Client::connect(&server.uri(), NoTls).and_then(|mut client| client.query_one(&query, &[]));
        row.is_ok_and(|row| row.get(0))
    });
}

fn descriptors(process: u32) -> usize {
    std::fs::read_dir(format!("/proc/{process}/fd"))
        .expect("list the open files")
        .count()
}

#[test]
fn ten_failovers_in_a_row_leak_no_descriptor() {
    let has_rings = Binaries::locate().major >= PgMajor::V18;
    let mut settings = Settings::default()
        .with("max_connections", 200)
        .with("pg_quorum.lease", "5s");
    if has_rings {
        settings = settings.with("io_method", "io_uring");
    }
    let mut cluster = Cluster::nodes_only(
        "descriptors",
        Plan {
            settings,
            ..Plan::default()
        },
    );
    cluster.make_cluster();
    let follows = Settings::default().with("primary_conninfo", cluster.server.uri());
    cluster.server.configure(&follows).expect("write postgresql.conf");
    let first = start_limited(&cluster.server);
    wait_until(&cluster.server, "true");
    sql::execute(
        &mut cluster.connect(),
        "CREATE EXTENSION pg_quorum; CREATE TABLE t (a int)",
    );
    let mut replica = cluster.create_successor(1);
    let before = [first, start_limited(&replica)].map(|postmaster| (postmaster, descriptors(postmaster)));
    assert!(
        before.iter().all(|(_, count)| (*count > 200) == has_rings),
        "{before:?}"
    );
    for round in 1..=FAILOVERS {
        wait_until(
            &cluster.server,
            "count(*) = 1 FROM quorum.replicas WHERE state = 'streaming'",
        );
        replica = cluster.fail_over_to(replica);
        wait_until(&cluster.server, "NOT pg_is_in_recovery()");
        sql::execute(&mut cluster.connect(), "INSERT INTO t VALUES (1)");
        wait_until(&replica, &format!("count(*) = {round} FROM t"));
    }
    for (postmaster, before) in before {
        // A connection may just be arriving.
        let after = descriptors(postmaster);
        assert!(after <= before + 2, "{before} descriptors have become {after}");
    }
}
