//! Derives the listing of a build, and compares it with those of the releases.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use deployment::{Release, Server, Settings, capture, workspace_root};
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::{replica, sql, wait_for};

use super::build::{Build, entries};
use super::listing::Listing;
use super::{catalogs, command_lines, databases, json, metrics, wire};

/// The only release that has lost anything: `withdrawn.txt` has the lines that the next one no longer offered.
const FIRST: Release = Release::FIRST;

/// Returns the earlier of the two scripts that were released as 0.1.0.
pub fn first_script() -> PathBuf {
    FIRST.fixtures().join("pg_quorum--0.1.0.sql")
}

#[test]
fn everything_that_a_release_offered_is_still_there() {
    let checkout = std::env::var_os("PG_QUORUM_TEST_INTERFACE_OF").map(PathBuf::from);
    let record = std::env::var_os("PG_QUORUM_TEST_WRITE_INTERFACE");
    let released =
        Release::ALL.map(|release| (release, Listing::read(&release.fixtures().join("interface.txt"))));
    let mut today = list(&checkout.clone().map_or_else(Build::current, Build::of_checkout));
    // This takes a second cluster, so it is left out while there is nothing to compare or record.
    let has_databases = released
        .iter()
        .any(|(_, listing)| listing.offers("command quorumctl database"));
    if checkout.is_none() && (has_databases || record.is_some()) {
        databases::list(&mut today);
    }
    if let Some(path) = record {
        today.write(path.as_ref());
    }
    let withdrawn = Listing::read(&FIRST.fixtures().join("withdrawn.txt"));
    let mut missing = Vec::new();
    for (release, listing) in released {
        for line in listing.lines() {
            let is_withdrawn = release == FIRST && withdrawn.offers(line);
            if !today.offers(line) && !is_withdrawn {
                missing.push(format!("{}: {line}", release.commit));
            }
        }
    }
    assert!(
        missing.is_empty(),
        "released, but missing or changed in this build:\n{}",
        missing.join("\n")
    );
}

#[test]
fn both_scripts_of_0_1_0_are_as_released() {
    let later_script = workspace_root().join("sql/pg_quorum--0.1.0.sql");
    for (release, script) in Release::ALL.into_iter().zip([first_script(), later_script]) {
        let released = Listing::read(&release.fixtures().join("interface.txt"));
        assert!(
            released.offers(&script_line(&script)),
            "{} was edited: write an update script instead",
            script.display()
        );
    }
}

fn script_line(script: &Path) -> String {
    let sum = capture(Command::new("sha256sum").arg(script)).unwrap();
    format!(
        "sql script {}: sha256 {}",
        script.file_name().unwrap().display(),
        &sum[..64]
    )
}

fn list(build: &Build) -> Listing {
    let mut listing = Listing::default();
    command_lines::list(build, &mut listing);
    wire::list(build, &mut listing);
    for file in entries(&build.source.join("sql")) {
        if file.extension().is_some_and(|extension| extension == "sql") {
            listing.add(script_line(&file));
        }
    }
    list_cluster(&mut build.cluster("interface"), &mut listing);
    listing
}

/// Starts the cluster, with an archive and a replica if the build has them, and lists what it reports.
fn list_cluster(cluster: &mut Cluster, listing: &mut Listing) {
    let has_archive = listing.offers("flag quorumd --archive");
    let has_replicas = listing.offers("command quorumctl replica");
    json::list(cluster, "node status (no answer)", &["node", "status"], listing);
    let endpoint = start_nodes(cluster, has_archive);
    json::list(cluster, "node status (no volume)", &["node", "status"], listing);

    cluster.make_cluster();
    // On a busy machine, a short lease may lapse for a moment, which makes the owner null.
    let lease = Settings::default().with("pg_quorum.lease", "20s");
    cluster.server.configure(&lease).unwrap();
    cluster.start_server();
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE EXTENSION pg_quorum");
    catalogs::list(&mut client, listing);

    let successor = has_replicas.then(|| start_replica(cluster, &endpoint));
    if has_archive {
        replica::wait_until(
            &mut client,
            "SELECT bool_or(oldest_restore_time <= now()) FROM quorum.archive",
        );
        wait_for_metric(&endpoint, "pg_quorum_archived_lsn");
    }
    wait_for_metric(&endpoint, "pg_quorum_peer_scl_lsn");
    metrics::list(&endpoint, listing);

    let volume = sql::value(&mut client, "SELECT volume FROM quorum.volume");
    json::list_all(cluster, &volume, listing);
    if let Some(successor) = successor {
        let arguments = ["failover", "--volume", &volume, "--to", &successor.name()];
        json::list(cluster, "failover --to", &arguments, listing);
    }
}

/// Returns the address of the first node's metrics.
fn start_nodes(cluster: &mut Cluster, has_archive: bool) -> String {
    let mut flags = Vec::new();
    if has_archive {
        let folder = cluster.layout.root.join("archive");
        cluster.server.account.create_dir(&folder).unwrap();
        flags.extend([
            format!("--archive={}", folder.display()),
            "--archive-delay=1".to_owned(),
        ]);
    }
    for node in 1..cluster.nodes.len() {
        cluster.start_node_with(node, &flags);
    }
    let endpoint = format!("127.0.0.1:{}", free_ports(1));
    flags.push(format!("--metrics={endpoint}"));
    cluster.start_node_with(0, &flags);
    endpoint
}

fn start_replica(cluster: &mut Cluster, endpoint: &str) -> Server {
    let server = cluster.create_replica();
    server.start().expect("start the replica");
    replica::wait_until(
        &mut cluster.connect(),
        "SELECT bool_or(state = 'streaming') FROM quorum.replicas",
    );
    wait_for_metric(endpoint, "pg_quorum_replica_state");
    server
}

fn wait_for_metric(endpoint: &str, name: &str) {
    wait_for(&format!("a node reports {name}"), Duration::from_secs(60), || {
        metrics::scrape(endpoint)
            .lines()
            .any(|line| line.starts_with(name))
    });
}
