//! Clusters whose pages are in every share, and the checks that read these pages from the nodes.

use std::fs::File;
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use deployment::{Server, Settings, capture};
use pg_quorum_tests::checks::check_amcheck;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ledger::{Ledger, Load};
use pg_quorum_tests::members::membership;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::{sql, wait_for};
use postgres::Client;
use serde_json::Value;

pub const TIMEOUT: Duration = Duration::from_secs(300);
/// The number of tables in a prepared cluster. Each is in one share.
const PARTS: u32 = 24;

/// Returns the plan of a cluster without tokens.
pub fn plan(nodes_per_zone: usize, node_flags: &str) -> Plan {
    Plan {
        further_nodes_per_zone: nodes_per_zone - 2,
        node_flags: node_flags.split_whitespace().map(str::to_owned).collect(),
        settings: Settings::default()
            .with("pg_quorum.lease", "10s")
            .with("allow_in_place_tablespaces", "on"),
        plain: true,
        ..Plan::default()
    }
}

/// Starts a cluster, and fills it for [`check`].
pub fn start(name: &str, shares: usize, plan: Plan) -> (Cluster, Ledger) {
    let cluster = Cluster::start_with_shares(name, shares, plan);
    let ledger = prepare(&cluster);
    (cluster, ledger)
}

pub fn prepare(cluster: &Cluster) -> Ledger {
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE EXTENSION pg_quorum");
    create_parts(&mut client, 0..PARTS, 20);
    Ledger::prepare(&cluster.server, 1)
}

/// Returns an expression for 1792 incompressible bytes that depend on the part and on the column `id`.
fn noise(part: u32) -> String {
    format!(
        "(SELECT string_agg(sha512(concat_ws(' ', {part}, id, i)::bytea), '') FROM generate_series(1, 28) i)"
    )
}

/// Creates tables with four rows in a page.
pub fn create_parts(client: &mut Client, parts: Range<u32>, rows: u32) {
    for part in parts {
        let statements = format!(
            "CREATE TABLE part_{part} (id int PRIMARY KEY, noise bytea);
             INSERT INTO part_{part} SELECT id, {} FROM generate_series(1, {rows}) id",
            noise(part)
        );
        sql::execute(client, &statements);
    }
}

pub fn check_parts(client: &mut Client, parts: Range<u32>, rows: u32) {
    for part in parts {
        let query = format!("SELECT count(*) FROM part_{part} WHERE noise = {}", noise(part));
        assert_eq!(sql::value(client, &query), rows.to_string(), "part {part}");
    }
}

/// Checks the tables of [`prepare`] that no load changes.
pub fn check_prepared_parts(client: &mut Client) {
    check_parts(client, 0..PARTS, 20);
}

pub fn check(server: &Server, ledger: &Ledger) {
    let mut client = sql::connect(&server.uri());
    ledger.check(&mut client);
    check_prepared_parts(&mut client);
    check_amcheck(server);
}

/// Replaces the server with one that has no local pages.
pub fn start_elsewhere(cluster: &mut Cluster) {
    cluster.burn_compute();
    cluster.create_compute();
    cluster.start_server();
}

pub fn start_load(cluster: &Cluster, ledger: &mut Ledger) -> Load {
    let load = ledger.start(&cluster.server, 2);
    load.throttle(Duration::from_millis(30));
    load.wait_for_progress(20, TIMEOUT);
    load
}

/// Ends a load whose clients must not have noticed anything.
pub fn finish(ledger: &mut Ledger, load: Load) {
    load.wait_for_progress(20, TIMEOUT);
    let unknown = ledger.unknown.len();
    let failed = ledger.failed.len();
    ledger.finish(load);
    assert_eq!(ledger.failed.get(failed), None);
    assert_eq!(ledger.unknown.len(), unknown, "connections broke");
}

fn command(cluster: &Cluster, arguments: &str) -> Command {
    let mut command = cluster.quorumctl();
    command.args(arguments.split_whitespace());
    command
}

#[track_caller]
pub fn quorumctl(cluster: &Cluster, arguments: &str) -> String {
    capture(&mut command(cluster, arguments)).expect(arguments)
}

#[track_caller]
pub fn assert_fails(cluster: &Cluster, arguments: &str, reason: &str) {
    let error = capture(&mut command(cluster, arguments)).expect_err(arguments);
    assert!(format!("{error:#}").contains(reason), "{error:#}");
}

/// Returns what a command prints, whatever its exit status.
#[track_caller]
pub fn json(cluster: &Cluster, arguments: &str) -> Value {
    let output = command(cluster, arguments).arg("--json").output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{arguments}: {output:?}"))
}

/// Returns one value for each share of the only volume, such as its `bytes`.
pub fn of_shares(cluster: &Cluster, key: &str) -> Vec<u64> {
    let shown = json(cluster, "volume show");
    let shares = shown["shares"].as_array().unwrap().iter();
    shares.map(|share| share[key].as_u64().unwrap()).collect()
}

/// Waits until the server's view has this many shares, each served by this many zones.
pub fn wait_for_shares(server: &Server, shares: usize, zones: usize) {
    let mut client = sql::connect(&server.uri());
    let query = format!(
        "SELECT count(*) = {shares} AND bool_and(serving_zones = {zones} AND cardinality(serving) = {zones} \
                AND cardinality(holders) = 3 AND bytes > 0) FROM quorum.shares"
    );
    wait_for(&query, TIMEOUT, || sql::value(&mut client, &query) == "t");
}

/// Returns the node in a zone that holds a share such as `2/4`, and whether its member votes.
pub fn holder(cluster: &Cluster, az: &str, share: &str) -> (usize, bool) {
    let membership = membership(&cluster.server);
    let mut holders = membership.holders(share.parse().unwrap());
    let member = holders.find(|member| member.az.0 == az).unwrap();
    let node = cluster.nodes.iter().position(|node| node.name == member.node.0);
    (node.unwrap(), membership.is_voter(member.segment))
}

/// A `quorumctl volume split` in the background, with its messages in `split.log`. It is killed on drop.
pub struct Split(Child);

impl Split {
    /// Returns when the first page members join.
    pub fn begin(cluster: &Cluster, shares: usize) -> Split {
        let arguments = format!("volume split --without-archive --shares {shares}");
        let log = File::create(cluster.layout.root.join("split.log")).unwrap();
        let mut split = Split(
            command(cluster, &arguments)
                .stdout(Stdio::null())
                .stderr(log)
                .spawn()
                .unwrap(),
        );
        wait_for("page members join", TIMEOUT, || {
            assert_eq!(split.0.try_wait().unwrap(), None, "the command has ended");
            !membership(&cluster.server).page_members.is_empty()
        });
        split
    }

    pub fn finish(mut self) {
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Split {
    fn drop(&mut self) {
        // These fail if it has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a server in the directory that this command of `quorumctl` creates, such as `volume export`.
pub fn start_in_new_directory(cluster: &Cluster, arguments: &str) -> Server {
    let port = free_ports(1);
    let name = format!("server-{port}");
    let server = Server {
        pgdata: cluster.layout.compute(&name),
        log: cluster.layout.compute_log(&name),
        port,
        ..cluster.server.clone()
    };
    quorumctl(cluster, &format!("{arguments} -D {}", server.pgdata.display()));
    server.trust_loopback().unwrap();
    server
        .configure(&Settings::local(port, &cluster.layout.sockets()))
        .unwrap();
    server.start().unwrap();
    server
}
