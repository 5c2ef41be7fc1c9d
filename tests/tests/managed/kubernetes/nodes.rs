//! Storage nodes that are upgraded, move, lose their disks, or outlive their certificates.

use std::time::{Duration, Instant};

use deployment::{Signal, kill};
use pg_quorum_tests::kubernetes::text;
use pg_quorum_tests::wait_for;
use serde_json::{Value, json};

use crate::kubernetes::installation::{Installation, TIMEOUT, name_of, on_new_cluster};
use crate::kubernetes::kubelet::Transition::{Ready, Terminating};
use crate::kubernetes::workload::Workload;

/// Waits until the chart's pods and two computes run images with this tag.
pub fn wait_for_tag(cluster: &Installation, tag: &str) {
    let is_new = |pod: &&Value| text(&pod["spec"]["containers"][0]["image"]).ends_with(tag);
    for (component, count) in [("operator", 1), ("gateway", 2), ("node", 6), ("compute", 2)] {
        for wanted in 1..=count {
            wait_for(&format!("{wanted} new pods of {component}"), TIMEOUT, || {
                cluster.pods(component).iter().filter(is_new).count() >= wanted
            });
        }
        cluster.wait_for_pods(component, count);
    }
}

/// Freezes the nodes of the third zone during `work`, so that each of the other four is needed.
fn without_a_zone(cluster: &Installation, work: impl FnOnce()) {
    let nodes =
        ["pg-quorum-node-c-0", "pg-quorum-node-c-1"].map(|pod| cluster.kubelet.process(pod).expect(pod));
    nodes.iter().for_each(|node| kill(*node, Signal::STOP));
    work();
    nodes.iter().for_each(|node| kill(*node, Signal::CONT));
}

#[test]
fn an_upgrade_replaces_one_node_at_a_time_then_the_replica_then_the_writer() {
    on_new_cluster(|cluster| {
        cluster.install(json!({}));
        let workload = Workload::start(&cluster.apply("shop", json!({"replicas": {"min": 1, "max": 1}})));
        cluster.wait_for_status("shop", "replicas", 1);
        let writer = cluster.writer("shop");
        let mut old_computes = cluster.wait_for_pods("compute", 2);
        old_computes.sort_by_key(|pod| name_of(pod) == writer);
        cluster.wait_for_pods("node", 6);
        cluster.kubelet.history.lock().clear();

        without_a_zone(cluster, || {
            cluster.step("upgrade while two nodes do not vote");
            cluster.deploy(json!({"image": {"tag": "next"}}));
            wait_for("the new operator waits", TIMEOUT, || {
                cluster.pods("operator").iter().any(|pod| {
                    let log = std::fs::read_to_string(cluster.kubelet.log(pod)).unwrap_or_default();
                    text(&pod["spec"]["containers"][0]["image"]).ends_with("next")
                        && log.contains("waiting for pg-quorum-node-c")
                })
            });
            workload.wait_for_commits();
            let history = cluster.kubelet.history.lock().clone();
            assert!(
                !history
                    .iter()
                    .any(|(pod, step)| pod.contains("-node-") && *step == Terminating),
                "{history:?}"
            );
        });
        cluster.step("all nodes vote again");
        wait_for_tag(cluster, "next");
        cluster.wait_for_status("shop", "replicas", 1);
        workload.finish();

        let history = cluster.kubelet.history.lock().clone();
        let (mut absent_node, mut replaced_nodes, mut stopped_computes) = (None, 0, Vec::new());
        for (pod, transition) in &history {
            match transition {
                Terminating if pod.contains("-node-") => {
                    assert_eq!(absent_node.replace(pod), None, "{history:?}")
                }
                Ready if absent_node == Some(pod) => {
                    (absent_node, replaced_nodes) = (None, replaced_nodes + 1)
                }
                Terminating if pod.contains("-compute-") => {
                    stopped_computes.push((replaced_nodes, pod.as_str()))
                }
                Terminating | Ready => {}
            }
        }
        let expected = Vec::from_iter(old_computes.iter().map(|pod| (6, name_of(pod))));
        assert_eq!(stopped_computes[..2], expected, "{history:?}");
    });
}

#[test]
fn changed_addresses_and_a_lost_volume_heal_by_themselves() {
    on_new_cluster(|cluster| {
        cluster.install(json!({}));
        let uri = cluster.apply("shop", json!({}));
        cluster.psql(&uri, "CREATE TABLE t AS SELECT 1 AS a");
        let sleeper = cluster.apply(
            "sleeper",
            json!({"source": {"database": "shop"}, "sleepAfter": "1s"}),
        );
        let workload = Workload::start(&uri);
        cluster.wait_for_status("sleeper", "state", "Sleeping");

        cluster.step("give all nodes new addresses together");
        let addresses = || {
            Vec::from_iter(
                cluster
                    .wait_for_pods("node", 6)
                    .iter()
                    .map(|pod| pod["status"]["podIP"].clone()),
            )
        };
        let before = addresses();
        cluster.delete_pods("--selector=app.kubernetes.io/component=node", &[]);
        workload.wait_for_commits();
        assert!(addresses().iter().all(|address| !before.contains(address)));

        cluster.step("delete a node's volume and the writer's pod");
        let claim = "pvc/data-pg-quorum-node-a-0";
        let disk = || {
            cluster
                .plane
                .kubectl(&["get", claim, "--output=jsonpath={.spec.volumeName}"])
        };
        let (old_disk, writer) = (disk(), format!("pod/{}", cluster.writer("shop")));
        cluster
            .plane
            .kubectl(&["delete", claim, "pod/pg-quorum-node-a-0", &writer]);
        cluster.wait_for_pods("node", 6);
        assert_ne!(disk(), old_disk);

        cluster.step("commit with the new copies");
        without_a_zone(cluster, || {
            workload.finish();
            let answer = cluster.psql(&sleeper, "INSERT INTO t SELECT a + 1 FROM t RETURNING a");
            assert_eq!(answer, "2");
        });
    });
}

#[test]
fn certificates_and_tokens_are_renewed_without_a_restart() {
    const LIFETIME: Duration = Duration::from_secs(60);
    on_new_cluster(|cluster| {
        cluster.install(json!({"certificateLifetime": format!("{}s", LIFETIME.as_secs())}));
        let uri = cluster.apply("shop", json!({}));
        let expiry = Instant::now() + LIFETIME;
        let certificate = cluster
            .plane
            .secret("pg-quorum-node-tls", "pg-quorum-node-a-0.pem")
            .expect("a certificate");
        let is_valid = || {
            cluster
                .plane
                .try_run("openssl", &["x509", "-noout", "-checkend", "0"], &certificate)
                .is_ok()
        };
        assert!(is_valid());
        let workload = Workload::start(&uri);
        let processes = || {
            let pods = ["operator", "gateway", "node", "compute"]
                .map(|component| cluster.pods(component))
                .concat();
            Vec::from_iter(pods.iter().map(|pod| cluster.kubelet.process(name_of(pod))))
        };
        let before = processes();

        std::thread::sleep(expiry.saturating_duration_since(Instant::now()));
        wait_for("the first certificate expires", TIMEOUT, || !is_valid());
        workload.wait_for_commits();
        assert_eq!(processes(), before);

        cluster.step("make new connections, which check certificates");
        for zone in ["a", "b", "c"] {
            cluster
                .kubelet
                .kill(&format!("pg-quorum-node-{zone}-0"))
                .expect("the node runs");
        }
        let ledger = workload.finish();
        let branch = cluster.quorumctl("branch shop staging");
        std::fs::write(
            cluster.plane.directory().join("shop.crt"),
            cluster.secret("shop", "ca.crt"),
        )
        .unwrap();
        let verified =
            text(&branch["uri"]).replace("sslmode=require", "sslmode=verify-full&sslrootcert=shop.crt");
        let rows: usize = cluster
            .psql(&verified, "SELECT count(*) FROM ledger")
            .parse()
            .unwrap();
        assert!(rows >= ledger.acknowledged.len());
    });
}
