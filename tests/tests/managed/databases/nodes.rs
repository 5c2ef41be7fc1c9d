//! An operator's work on the nodes of several databases, and mistakes in their settings.

use std::fs;
use std::process::Command;

use api::State;
use pg_quorum_tests::service::{Options, Service};

use crate::gateway::assert_contains;
use crate::http_api::http::Http;

/// Returns whether the command has succeeded, and both its outputs.
fn run(mut quorumctl: Command, line: &str) -> (bool, String) {
    let output = quorumctl.args(line.split(' ')).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.success(), text)
}

fn with_a_nodes_certificate(service: &Service) -> Command {
    let mut command = Command::new(service.supervisor.binaries.quorumctl());
    command.current_dir(service.cluster.layout.pki());
    command.args(["--tls-ca=ca.pem", "--tls-cert=node.pem", "--tls-key=node.key"]);
    command.args(["--nodes", &service.cluster.addresses().join(",")]);
    command
}

#[test]
fn a_node_with_several_databases_is_drained() {
    let mut service = Service::start("database-drain");
    let databases = ["awake", "asleep"].map(|name| service.create(name, &[]));
    for database in &databases {
        service.psql(&database.uri, "CREATE TABLE t AS SELECT 7");
        // This issues its token.
        service.quorumctl_for(database.volume);
    }
    service.run(&["set", "asleep", "--sleep-after", "1ms", "--ignore", "autovacuum"]);
    service.wait_for_state("asleep", State::Sleeping);
    service.cluster.add_node("az1", &[]);

    let (is_ok, text) = run(service.cluster.quorumctl(), "node drain az1-2");
    assert!(
        !is_ok && text.contains("needs a storage node's certificate"),
        "{text}"
    );
    let (is_ok, text) = run(with_a_nodes_certificate(&service), "node drain az1-2");
    assert!(
        !is_ok && text.matches("with your own certificate").count() == 2,
        "{text}"
    );
    let (is_ok, text) = run(service.cluster.quorumctl(), "node drain az1-2");
    assert!(
        is_ok && text.matches("moved from az1-2 to az1-3").count() == 2,
        "{text}"
    );
    let (is_ok, text) = run(with_a_nodes_certificate(&service), "node drain az1-2 --undo");
    assert!(is_ok && text.contains("takes new segments again"), "{text}");

    service.run(&["set", "asleep", "--sleep-after", "1h"]);
    [1, 2, 3]
        .into_iter()
        .for_each(|node| service.cluster.kill_node(node));
    for database in &databases {
        assert_eq!(service.psql(&database.uri, "TABLE t"), "7");
    }
}

#[test]
fn the_doctor_names_a_node_without_a_token_key_and_calls_no_copy_lost() {
    let mut service = Service::nodes_only("database-open-node", Options::default());
    // A node gets the key only if the cluster has a token.
    let token = service.cluster.layout.pki().join("compute.token");
    fs::rename(&token, token.with_extension("away")).unwrap();
    service.cluster.wipe_node(3);
    fs::rename(token.with_extension("away"), &token).unwrap();
    service.start_supervisor();
    service.create("shop", &[]);

    let (is_ok, text) = run(service.cluster.quorumctl(), "doctor");
    assert!(!is_ok && !text.contains("of 6 copies"), "{text}");
    assert_contains(&text, "skipped volumes");
    assert_contains(&text, "az2-2 needs no tokens");
    assert_eq!(text.matches("needs no tokens").count(), 1, "{text}");
    let findings = Http::admin(&service).get("/v1/doctor");
    assert_contains(&findings.body, "az2-2 needs no tokens");
}

#[test]
fn a_database_that_depends_on_one_zone_says_so() {
    let mut service = Service::nodes_only("database-zones", Options::default());
    service.cluster.nodes[5].az = "az1".to_owned();
    service.cluster.wipe_node(5);
    service.start_supervisor();
    let (is_ok, text) = run(service.quorumctl(), "database create shop");
    assert!(is_ok, "{text}");
    for said in [text, service.show("shop").warnings.concat()] {
        assert_contains(&said, "the loss of zone az1 would stop commits");
    }
}
