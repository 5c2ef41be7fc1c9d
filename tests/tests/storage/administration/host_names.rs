//! Nodes with host names stay reachable while name servers fail.

use std::fs;

use deployment::{Certificates, Settings, ShutdownMode};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::{c_library, sql};

use crate::administration::tool::outcome;

fn by_name(cluster: &Cluster, separator: &str) -> String {
    cluster
        .addresses()
        .join(separator)
        .replace("127.0.0.1", "localhost")
}

#[test]
fn the_tool_waits_for_a_slow_lookup_and_names_one_that_fails() {
    let cluster = Cluster::nodes_only("lookup-tool", Plan::default());
    let (server, resolver) = (&cluster.server, c_library::build(&cluster, "slow_resolver"));
    let certificates = Certificates::make(&cluster.layout.pki(), &server.binaries, &server.account).unwrap();
    let status = |separator| {
        let mut command = server.account.command(server.binaries.quorumctl());
        command
            .env("LD_PRELOAD", &resolver)
            .args(certificates.tool_flags());
        outcome(command.args(["--nodes", &by_name(&cluster, separator), "node", "status"]))
    };
    let switch = resolver.with_added_extension("is_slow");
    fs::write(&switch, "").unwrap();
    status(",").unwrap();
    fs::rename(switch, resolver.with_added_extension("fails")).unwrap();
    let text = status("\r\n").unwrap_err();
    assert_eq!(text.matches("name lookup of localhost").count(), 6, "{text}");
}

#[test]
fn a_server_starts_with_a_slow_name_server_and_continues_without_any() {
    let mut cluster = Cluster::nodes_only("lookup-server", Plan::default());
    cluster.make_cluster();
    let name_nodes = |cluster: &Cluster, separator| {
        let nodes = Settings::default().with("pg_quorum.nodes", by_name(cluster, separator));
        cluster.server.configure(&nodes).unwrap();
    };
    name_nodes(&cluster, ",");
    let resolver = c_library::build(&cluster, "slow_resolver");
    fs::write(resolver.with_added_extension("is_slow"), "").unwrap();
    c_library::start_with_preloaded(&cluster, "slow_resolver");
    sql::execute(&mut cluster.connect(), "CREATE TABLE t AS SELECT 1 a");

    fs::write(resolver.with_added_extension("fails"), "").unwrap();
    for node in 0..3 {
        cluster.kill_node(node);
        cluster.start_node(node);
    }
    sql::execute(&mut cluster.connect(), "INSERT INTO t VALUES (2)");
    // The attach after a crash is that of a failover.
    cluster.server.stop(ShutdownMode::Immediate).unwrap();
    name_nodes(&cluster, " ");
    c_library::start_with_preloaded(&cluster, "slow_resolver");
    sql::execute(&mut cluster.connect(), "INSERT INTO t VALUES (3)");
    assert_eq!(sql::value(&mut cluster.connect(), "SELECT sum(a) FROM t"), "6");
}
