//! Servers that fill their volumes.

use std::time::Duration;

use deployment::{Server, Settings, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::{sql, wait_for};
use postgres::Client;
use postgres::error::SqlState;
use serde_json::Value;

pub const TIMEOUT: Duration = Duration::from_secs(180);
/// A statement that always extends a relation.
pub const GROW: &str = "CREATE TABLE probe AS SELECT 1; DROP TABLE probe";

/// Returns the plan of a cluster whose further volumes need no tokens.
pub fn plan(node_flags: &str) -> Plan {
    Plan {
        node_flags: node_flags.split_whitespace().map(str::to_owned).collect(),
        settings: Settings::default()
            .with("pg_quorum.lease", "10s")
            .with("autovacuum", "off"),
        plain: true,
        ..Plan::default()
    }
}

#[track_caller]
pub fn quorumctl(cluster: &Cluster, arguments: &str) -> String {
    capture(cluster.quorumctl().args(arguments.split_whitespace())).expect(arguments)
}

#[track_caller]
pub fn assert_fails(cluster: &Cluster, arguments: &str, reason: &str) {
    let error = capture(cluster.quorumctl().args(arguments.split_whitespace())).expect_err(arguments);
    assert!(format!("{error:#}").contains(reason), "{error:#}");
}

/// Returns what a command prints, whatever its exit status.
#[track_caller]
pub fn json(cluster: &Cluster, arguments: &str) -> Value {
    let output = cluster
        .quorumctl()
        .arg("--json")
        .args(arguments.split_whitespace())
        .output()
        .unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{arguments}: {output:?}"))
}

/// Starts a server for a clone of the cluster's only volume. The clone's name is `copy`.
pub fn start_clone(cluster: &Cluster) -> Server {
    let server = Server {
        pgdata: cluster.layout.compute("copy"),
        log: cluster.layout.compute_log("copy"),
        port: free_ports(1),
        ..cluster.server.clone()
    };
    quorumctl(cluster, "volume clone --name copy");
    quorumctl(
        cluster,
        &format!("--volume copy compute create -D {}", server.pgdata.display()),
    );
    server
        .configure(&Settings::local(server.port, &cluster.layout.sockets()))
        .unwrap();
    server.start().unwrap();
    server
}

/// Waits until the writer's view of its quota meets the condition.
pub fn wait_for_quota(client: &mut Client, condition: &str) {
    let query = format!("SELECT count(*) FROM quorum.quota WHERE {condition}");
    wait_for(condition, TIMEOUT, || sql::value(client, &query) == "1");
}

/// Returns whether the statement has failed with 53100. Any other error is a failure of the test.
#[track_caller]
pub fn is_refused(client: &mut Client, statement: &str) -> bool {
    let Err(error) = client.batch_execute(statement) else {
        return false;
    };
    assert_eq!(
        error.code(),
        Some(&SqlState::DISK_FULL),
        "{statement}: {}",
        sql::message(&error)
    );
    true
}
