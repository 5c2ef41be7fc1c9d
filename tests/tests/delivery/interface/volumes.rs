//! Nodes and a server of one's own, with an archive, a replica and a follower if the build has them.

use deployment::Settings;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::replica::wait_until;
use pg_quorum_tests::sql;

use super::build::Build;
use super::quorumctl::Mode::{Once, Report};
use super::quorumctl::{HEALTHY, Quorumctl, WITH_NODE_DOWN, WITH_RELAY};
use super::survey::Survey;
use super::{catalogs, reference};

pub fn survey(build: &Build, survey: &mut Survey) {
    let Survey {
        listing,
        metrics,
        pages,
    } = survey;
    let (cluster, mut quorumctl) = (&mut build.cluster("interface"), Quorumctl::default());
    let has_archive = listing.offers("flag quorumd --archive");
    quorumctl.list(cluster, &[(Once, "node status (no answer)", "")], listing);
    let endpoint = start_nodes(cluster, has_archive);
    quorumctl.list(cluster, &[(Report, "node status (no volume)", "")], listing);

    cluster.make_cluster();
    // On a busy machine, a short lease may lapse for a moment, which makes the owner null.
    let lease = Settings::default().with("pg_quorum.lease", "20s");
    cluster.server.configure(&lease).unwrap();
    cluster.start_server();
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE EXTENSION pg_quorum");
    catalogs::list(&mut client, listing);
    pages.extend([reference::settings(&mut client), reference::sql(&mut client)]);

    if listing.offers("command quorumctl replica") {
        let replica = cluster.create_replica();
        replica.start().expect("start the replica");
        wait_until(
            &mut client,
            "SELECT bool_or(state = 'streaming') FROM quorum.replicas",
        );
        metrics.collect(&endpoint, "pg_quorum_replica_state");
        quorumctl.0.push(("REPLICA", replica.name()));
    }
    if has_archive {
        wait_until(
            &mut client,
            "SELECT bool_or(oldest_restore_time <= now()) FROM quorum.archive",
        );
        metrics.collect(&endpoint, "pg_quorum_archived_lsn");
        let file = sql::value(&mut client, "SELECT pg_walfile_name(quorum.durable_lsn() - 1)");
        quorumctl.0.push(("WAL", file));
    }
    metrics.collect(&endpoint, "pg_quorum_peer_scl_lsn");

    quorumctl.0.extend([
        (
            "VOLUME",
            sql::value(&mut client, "SELECT volume FROM quorum.volume"),
        ),
        ("NODES", cluster.addresses().join(",")),
        ("BINDIR", cluster.server.binaries.postgres.display().to_string()),
        (
            "ARCHIVE",
            cluster.layout.root.join("archive").display().to_string(),
        ),
    ]);
    quorumctl.list_failures(cluster, listing);
    quorumctl.list(cluster, HEALTHY, listing);
    if listing.offers("command quorumctl follower") {
        let relay = quorumctl
            .command(cluster, "follower run", "--volume follower")
            .spawn();
        let _relay = Relay(relay.expect("start a relay"));
        quorumctl.list(cluster, WITH_RELAY, listing);
        metrics.collect(&endpoint, "pg_quorum_follower_lag_bytes");
    }
    quorumctl.list(
        cluster,
        &[(Once, "failover --to", "REPLICA --volume VOLUME")],
        listing,
    );
    cluster.kill_node(5);
    quorumctl.list(cluster, WITH_NODE_DOWN, listing);
}

struct Relay(std::process::Child);

impl Drop for Relay {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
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
