//! An upgrade, and machines that are drained or die, beside a database with shares, a replica and a follower.

use std::process::Command;

use deployment::{Binaries, Release, capture, workspace_root};
use pg_quorum_tests::kubernetes::{HOST, NAMESPACE, has_condition, text};
use pg_quorum_tests::s3::S3Server;
use pg_quorum_tests::service::connect;
use pg_quorum_tests::wait_for;
use serde_json::{Value, json};

use crate::kubernetes::installation::{Installation, RELEASE, TIMEOUT, name_of, on_new_cluster, resource};
use crate::kubernetes::workload::Workload;
use crate::pooling::Clients;

/// The namespace of the second region.
const WEST: &str = "west";

fn nodes_of(namespace: &str) -> Value {
    let pods = ["a-0", "a-1", "b-0", "b-1", "c-0", "c-1"];
    json!(pods.map(|pod| format!("pg-quorum-node-{pod}.pg-quorum-nodes.{namespace}.svc.cluster.local:7101")))
}

fn machine_of(pod: &Value) -> &str {
    text(&pod["spec"]["nodeName"])
}

/// Waits until each region has its six nodes, and the first one all its other pods.
fn settle(cluster: &Installation) {
    cluster.wait_for_installation(2);
    cluster.wait_for_pods("compute", 2);
    cluster.wait_for_status("shop", "replicas", 1);
    wait_for("the nodes of both regions are ready", TIMEOUT, || {
        let pods = cluster.kubelet.pods.lock();
        let is_ready =
            |pod: &&Value| has_condition(pod, "Ready") && pod["metadata"]["deletionTimestamp"].is_null();
        pods.values()
            .filter(|pod| name_of(pod).contains("-node-"))
            .filter(is_ready)
            .count()
            == 12
    });
}

/// Installs the chart and the programs of the last release.
fn install_the_release(cluster: &Installation, archive: &Value) {
    cluster.step("install the last release");
    let unpack = r#"git archive "$0" packaging/helm | tar -xC "$1""#;
    let mut shell = Command::new("sh");
    shell
        .args(["-c", unpack, Release::LATEST.commit])
        .arg(cluster.plane.directory());
    capture(shell.current_dir(workspace_root())).unwrap();
    let computes = json!({"postgres": [Release::MAJOR], "parameters": {"pg_quorum.lease": "5s"}});
    let values = json!({"zones": ["az1", "az2", "az3"], "computes": computes, "archive": archive});
    let install = ["install", RELEASE, "packaging/helm/pg-quorum", "--values=-"];
    cluster
        .plane
        .try_run("helm", &install, &values.to_string())
        .unwrap();
    cluster.wait_for_installation(1);
}

#[test]
fn the_last_release_is_upgraded_each_machine_is_drained_and_one_dies() {
    on_new_cluster(|cluster| {
        let (plane, s3) = (
            &cluster.plane,
            S3Server::start_at(&deployment::seaweedfs().unwrap(), HOST),
        );
        cluster.kubelet.add_machines(plane, "b");
        let archive = cluster.archive_in(&s3, NAMESPACE);
        let mut values =
            json!({"operator": {"replicas": 2}, "regions": {WEST: nodes_of(WEST)}, "archive": archive});
        match Binaries::locate().major {
            Release::MAJOR => install_the_release(cluster, &archive),
            _ => cluster.install(values.clone()),
        }
        let uri = cluster.apply(
            "shop",
            json!({"shares": 2, "replicas": {"min": 1, "max": 1}, "sleepAfter": "never"}),
        );
        let workload = Workload::start(&uri);

        cluster.step("upgrade the chart and all programs");
        cluster.deploy(values.clone());
        let outdated = || {
            let pods = cluster.kubelet.pods.lock();
            pods.values()
                .filter(|pod| text(&pod["spec"]["containers"][0]["image"]).ends_with(":0.2.0"))
                .count()
        };
        for left in (0..outdated()).rev() {
            wait_for(&format!("{left} old pods are left"), TIMEOUT, || {
                outdated() <= left
            });
        }
        workload.wait_for_commits();

        cluster.step("add a region whose follower sleeps");
        plane.kubectl(&["create", "namespace", WEST]);
        plane
            .try_run(
                "kubectl",
                &["-n", WEST, "create", "--filename=-"],
                &cluster.keys(),
            )
            .unwrap();
        let west = json!({"crd": {"install": false}, "gateway": {"replicas": 1}, "nodes": {"settings": {"restore_from": [archive["url"]]}}, "regions": {"east": nodes_of(NAMESPACE)}, "archive": cluster.archive_in(&s3, WEST)});
        cluster.try_helm(&["install", "-n", WEST], west).unwrap();
        settle(cluster);
        let mut follower = resource(
            "shop",
            json!({"operation": {"action": {"follow": {}}}, "sleepAfter": "2s"}),
        );
        follower["metadata"]["namespace"] = WEST.into();
        plane.apply(&follower);
        plane.kubectl(&[
            "-n",
            WEST,
            "wait",
            "qdb/shop",
            "--for=jsonpath={.status.state}=Sleeping",
            "--timeout=4m",
        ]);

        let machines = Vec::from_iter(cluster.kubelet.machines.lock().keys().cloned());
        for machine in &machines {
            settle(cluster);
            cluster.step(&format!("drain {machine}"));
            let gateways = cluster.pods("gateway");
            let staying = gateways.iter().find(|pod| machine_of(pod) != machine).unwrap();
            let pooled = cluster
                .secret("shop", "pooled-uri")
                .replace(&cluster.secret("shop", "host"), text(&staying["status"]["podIP"]));
            let clients = Clients::start(&pooled, 4);
            plane.kubectl(&["drain", machine, "--delete-emptydir-data", "--timeout=4m"]);
            plane.kubectl(&["uncordon", machine]);
            let told = clients.finish(&pooled);
            assert_eq!(told.failed, []);
            cluster.step(&format!(
                "{} pooled transactions without an error",
                told.acknowledged.len()
            ));
        }

        settle(cluster);
        let writer = cluster.writer("shop");
        let dead = cluster
            .pods("compute")
            .into_iter()
            .find(|pod| name_of(pod) == writer)
            .unwrap();
        let dead = machine_of(&dead);
        cluster.step(&format!("the writer's {dead} dies"));
        cluster.kubelet.machines.lock().insert(dead.to_owned(), false);
        let not_ready = "--for=condition=Ready=Unknown";
        plane.kubectl(&["wait", &format!("node/{dead}"), not_ready, "--timeout=4m"]);
        workload.wait_for_commits();
        let other = cluster
            .pods("node")
            .into_iter()
            .find(|pod| machine_of(pod) != dead)
            .unwrap();
        assert!(
            cluster
                .try_evict(name_of(&other))
                .unwrap_err()
                .contains("disruption budget")
        );

        cluster.step("upgrade the operator meanwhile");
        values["operator"]["env"] = json!({"REVISION": 2});
        cluster.deploy(values);
        wait_for("a new operator leads", TIMEOUT, || {
            cluster.pods("operator").iter().any(|pod| {
                pod["metadata"]["labels"]["pg-quorum.internal/leader"] == "true"
                    && pod.to_string().contains("REVISION")
            })
        });
        wait_for("it has started another replica", TIMEOUT, || {
            let shown = cluster.try_quorumctl("show shop");
            shown.is_ok_and(|it| it["computes"].to_string().contains(r#""state":"replica""#))
        });
        cluster.step("the machine returns");
        cluster.kubelet.machines.lock().insert(dead.to_owned(), true);
        settle(cluster);
        let ledger = workload.finish();

        let far = uri
            .replace("app.shop:", "app.shop-ro:")
            .replace(&format!(".{NAMESPACE}.svc"), &format!(".{WEST}.svc"));
        let count = "SELECT count(*) FROM ledger";
        wait_for("the follower has all rows", TIMEOUT, || {
            cluster.try_psql(&far, count) == cluster.try_psql(&uri, count)
        });
        ledger.check(&mut connect(&far));
    });
}
