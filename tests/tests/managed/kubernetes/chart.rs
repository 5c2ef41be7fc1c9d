//! Mistakes and maintenance of a release. The steps share one cluster, because each start of one is expensive.

use std::io::{Read, Write};
use std::net::TcpStream;

use pg_quorum_tests::kubernetes::{has_condition, text};
use pg_quorum_tests::service::{connect, without_tls};
use pg_quorum_tests::wait_for;
use postgres::NoTls;
use postgres::error::SqlState;
use serde_json::{Value, json};

use crate::kubernetes::installation::{Installation, RELEASE, TIMEOUT, name_of, on_new_cluster};
use crate::kubernetes::kubelet::Transition;

const NODES: &str = "--selector=app.kubernetes.io/component=node";
/// The Service leads half of them to the other gateway.
const CANCELS: usize = 4;

#[test]
fn a_release_survives_mistakes_and_maintenance() {
    on_new_cluster(|cluster| {
        cluster.install(json!({}));
        let releases = cluster.plane.helm(&["list", "--output=json"]);
        assert!(
            releases.contains(concat!(r#""app_version":""#, env!("CARGO_PKG_VERSION"))),
            "{releases}"
        );
        invalid_values_are_refused_with_their_reason(cluster);
        alerts_and_dashboard_are_valid(cluster);
        the_optional_values_give_valid_objects(cluster);
        let uri = cluster.apply("shop", json!({"sleepAfter": "1s"}));
        cluster.psql(&uri, "CREATE TABLE t (a int)");
        a_bad_setting_reaches_one_node_which_catches_up_after_a_rollback(cluster, &uri);
        a_lost_claim_is_replaced(cluster);
        disks_grow_without_a_restart(cluster);

        cluster.apply("shop", json!({"sleepAfter": "never"}));
        cluster.psql(&uri, "INSERT INTO t VALUES (2)");
        cluster.scale_operator(0);
        gateways_restart_and_cancel_without_the_operator(cluster, &uri);
        a_second_node_is_not_evicted_until_the_first_is_known_to_vote(cluster);
        missing_keys_are_not_replaced_with_new_ones(cluster);
        cluster.wait_for_pods("node", 6);
        cluster.wait_for_pods("gateway", 2);
        deleted_keys_are_restored_and_a_removed_token_is_replaced(cluster);
        assert_eq!(cluster.secret("shop", "uri"), uri);
        assert_eq!(cluster.psql(&uri, "SELECT sum(a) FROM t"), "3");
        databases_are_adopted_after_a_loss_of_all_keys(cluster);
        assert_eq!(
            cluster.psql(&cluster.secret("shop", "uri"), "SELECT sum(a) FROM t"),
            "3"
        );
        the_operator_knows_the_other_regions(cluster);
    });
}

fn the_operator_knows_the_other_regions(cluster: &Installation) {
    cluster.step("name two regions");
    let regions = json!({"east": ["127.0.0.1:1", "127.0.0.1:2"], "west": ["127.0.0.1:3"]});
    cluster.deploy(json!({"regions": regions}));
    wait_for("a choice of regions", TIMEOUT, || {
        let refusal = cluster.try_quorumctl("follow blog").unwrap_err();
        refusal.contains("--region: east, west")
    });
}

fn ready_nodes(cluster: &Installation) -> Vec<Value> {
    cluster
        .wait_for_pods("node", 6)
        .iter()
        .map(|pod| pod["metadata"]["uid"].clone())
        .collect()
}

fn invalid_values_are_refused_with_their_reason(cluster: &Installation) {
    cluster.step("try invalid values");
    for (values, reason) in [
        (json!({"zones": []}), "use values-trial.yaml"),
        (json!({"zones": ["az1", "az2", "az2"]}), "are equal"),
        (
            json!({"zones": ["az1", "az2", "az4"]}),
            "cannot change the zone az3",
        ),
        (json!({"gateway": {"replica": 3}}), "'replica' not allowed"),
        (json!({"nodes": {"perZone": 1}}), "/nodes/perZone"),
        (
            json!({"nodes": {"settings": {"data": "/tmp"}}}),
            "'data' not allowed",
        ),
        (json!({"nodes": {"storage": {"size": "200Gi"}}}), "nodes.expandTo"),
        (json!({"nodes": {"expandTo": "50Gi"}}), "cannot shrink"),
        (json!({"nodes": {"shrinkTo": 3}}), "invalid nodes.shrinkTo"),
        (json!({"archive": {"secret": "archive"}}), "missing archive.url"),
    ] {
        let error = cluster.try_deploy(values).expect_err(reason);
        assert!(error.contains(reason), "{error}");
    }
    let spare = "data-pg-quorum-node-b-2";
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    cluster.plane.apply(&json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": spare}, "spec": spec}));
    let error = cluster.try_deploy(json!({})).unwrap_err();
    assert!(error.contains("cannot lower nodes.perZone"), "{error}");
    cluster.plane.kubectl(&["delete", "pvc", spare]);
}

fn the_optional_values_give_valid_objects(cluster: &Installation) {
    let digest = format!("sha256:{}", "0".repeat(64));
    let values = json!({
        "anyUser": true,
        "image": {"digests": {"node": digest}},
        "networkPolicy": {"enabled": true},
        "nodes": {"resources": {"limits": {"memory": "3Gi"}}, "settings": {"max_segment_bytes": "1TB"}, "podLabels": {"team": "a"}},
        "gateway": {"service": {"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.0/8"]}},
        "computes": {"cacheClassName": "fast"},
    });
    let manifests = cluster.try_helm(&["template"], values).unwrap();
    let apply = [
        "apply",
        "--server-side",
        "--force-conflicts",
        "--dry-run=server",
        "--filename=-",
    ];
    cluster.plane.try_run("kubectl", &apply, &manifests).unwrap();
    for part in [
        &digest,
        "--memory-bytes=2147483648",
        "--max-segment-bytes=1TB",
        "team: a",
        "10.0.0.0/8",
        "kind: NetworkPolicy",
        "Prune=false",
        r#"\"ephemeral\""#,
    ] {
        assert!(manifests.contains(part), "{part}");
    }
    assert!(!manifests.contains("runAsUser"));
}

fn alerts_and_dashboard_are_valid(cluster: &Installation) {
    let chart = deployment::workspace_root().join("packaging/helm/pg-quorum");
    let values = "--set=trial=true,monitoring.enabled=true,monitoring.dashboard=true";
    let yaml = cluster.plane.helm(&[
        "template",
        &chart.to_string_lossy(),
        values,
        "--show-only=templates/monitoring.yaml",
    ]);
    // This only converts to JSON: the cluster lacks the Prometheus Operator's definitions.
    let converted = cluster
        .plane
        .try_run(
            "kubectl",
            &["label", "--local", "--filename=-", "--output=json", "a=b"],
            &yaml,
        )
        .unwrap();
    let objects: Vec<Value> = serde_json::Deserializer::from_str(&converted)
        .into_iter()
        .map(Result::unwrap)
        .collect();
    let find = |kind: &str| objects.iter().find(|object| object["kind"] == kind).expect(kind);

    let rules = find("PrometheusRule")["spec"].to_string();
    assert!(rules.contains("PgQuorumCopiesMissing") && rules.contains("PgQuorumOperatorDown"));
    cluster
        .plane
        .try_run(
            &deployment::promtool().to_string_lossy(),
            &["check", "rules", "/dev/stdin"],
            &rules,
        )
        .unwrap();
    let dashboard = std::fs::read_to_string(chart.join("files/dashboard.json")).unwrap();
    assert_eq!(find("ConfigMap")["data"]["pg-quorum.json"], dashboard);
}

/// The node misses a whole epoch, which no peer can start for it.
fn a_bad_setting_reaches_one_node_which_catches_up_after_a_rollback(cluster: &Installation, uri: &str) {
    cluster.step("deploy a bad setting, write, and roll back");
    let before = ready_nodes(cluster);
    cluster.deploy(json!({"nodes": {"settings": {"kept_log": "plenty"}}}));
    cluster.wait_for_log("node", "plenty");
    cluster.wait_for_pods("compute", 0);
    cluster.psql(uri, "INSERT INTO t VALUES (1)");
    cluster.wait_for_pods("compute", 0);
    cluster.kubelet.history.lock().clear();

    cluster.plane.helm(&["rollback", RELEASE]);
    assert_eq!(ready_nodes(cluster)[1..], before[1..]);
    cluster.wait_for_log("operator", "(shop) is catching up");
    let history = cluster.kubelet.history.lock().clone();
    assert!(
        history
            .iter()
            .all(|(pod, step)| !pod.contains("-compute-") || *step != Transition::Ready),
        "{history:?}"
    );
}

fn a_lost_claim_is_replaced(cluster: &Installation) {
    cluster.step("remove a claim's persistent volume");
    let plane = &cluster.plane;
    let disk = || {
        plane.kubectl(&[
            "get",
            "pvc/data-pg-quorum-node-b-1",
            "--output=jsonpath={.spec.volumeName}",
        ])
    };
    let lost = disk();
    plane.kubectl(&["delete", "pv", &lost, "--wait=false"]);
    plane.kubectl(&[
        "patch",
        "pv",
        &lost,
        r#"--patch={"metadata": {"finalizers": null}}"#,
    ]);
    cluster.delete_pods("pg-quorum-node-b-1", &[]);
    cluster.wait_for_pods("node", 6);
    assert_ne!(disk(), lost);
    let segments = plane
        .directory()
        .join(format!("volumes/{}/data/segments", disk()));
    assert_ne!(segments.read_dir().unwrap().count(), 0);
}

/// The rest of an expansion needs a storage driver.
fn disks_grow_without_a_restart(cluster: &Installation) {
    cluster.step("change the size of the disks");
    let before = ready_nodes(cluster);
    cluster.deploy(json!({"nodes": {"expandTo": "200Gi"}}));
    let is_large = "--for=jsonpath={.spec.resources.requests.storage}=200Gi";
    cluster
        .plane
        .kubectl(&["wait", "pvc", NODES, is_large, "--timeout=4m"]);
    assert_eq!(ready_nodes(cluster), before);
}

fn readiness(gateway: &Value) -> Option<String> {
    let mut probe = TcpStream::connect((text(&gateway["status"]["podIP"]), 7433)).ok()?;
    probe.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    probe.read_to_string(&mut answer).ok()?;
    answer.split(' ').nth(1).map(str::to_owned)
}

fn gateways_restart_and_cancel_without_the_operator(cluster: &Installation, uri: &str) {
    cluster.step("restart the gateways without the operator");
    for gateway in cluster.pods("gateway") {
        cluster.kubelet.kill(name_of(&gateway)).expect("the gateway runs");
    }
    wait_for("the gateways have restarted", TIMEOUT, || {
        cluster
            .pods("gateway")
            .iter()
            .all(|pod| pod["status"]["containerStatuses"][0]["restartCount"] == 1)
    });
    let gateways = cluster.wait_for_pods("gateway", 2);
    wait_for("the Service works", TIMEOUT, || {
        cluster.try_psql(uri, "SELECT").is_ok()
    });

    let [mut client, mut observer] = [(); 2].map(|()| connect(&without_tls(uri)));
    let (token, sleeping) = (
        client.cancel_token(),
        "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
    );
    for _ in 0..CANCELS {
        std::thread::scope(|scope| {
            let query = scope.spawn(|| client.batch_execute("SELECT pg_sleep(60)"));
            wait_for("the query runs", TIMEOUT, || {
                observer.execute(sleeping, &[]).unwrap() == 1
            });
            token.cancel_query(NoTls).unwrap();
            assert_eq!(
                query.join().unwrap().unwrap_err().code(),
                Some(&SqlState::QUERY_CANCELED)
            );
        });
    }

    cluster.plane.kubectl(&["delete", "pod", name_of(&gateways[0])]);
    wait_for("a new gateway is not ready without routes", TIMEOUT, || {
        cluster
            .pods("gateway")
            .iter()
            .filter_map(readiness)
            .any(|status| status == "503")
    });
    assert_eq!(cluster.psql(uri, "SELECT 1"), "1");
}

fn a_second_node_is_not_evicted_until_the_first_is_known_to_vote(cluster: &Installation) {
    cluster.step("evict two nodes without the operator");
    let before = ready_nodes(cluster);
    cluster.try_evict("pg-quorum-node-a-0").unwrap();
    wait_for("the node runs again", TIMEOUT, || {
        cluster
            .pods("node")
            .iter()
            .any(|pod| !before.contains(&pod["metadata"]["uid"]) && has_condition(pod, "ContainersReady"))
    });
    let error = cluster.try_evict("pg-quorum-node-c-0").unwrap_err();
    assert!(error.contains("disruption budget"), "{error}");
}

fn missing_keys_are_not_replaced_with_new_ones(cluster: &Installation) {
    cluster.step("start the operator without its keys");
    let plane = &cluster.plane;
    let backup = plane.kubectl(&["get", "secret/pg-quorum-keys", "--output=yaml"]);
    plane.kubectl(&["delete", "secret/pg-quorum-keys"]);
    plane.kubectl(&["scale", "deployment/pg-quorum-operator", "--replicas=1"]);
    cluster.wait_for_log("operator", "is missing, but the claim");
    plane
        .try_run("kubectl", &["create", "--filename=-"], &backup)
        .unwrap();
    cluster.wait_for_pods("operator", 1);
}

fn deleted_keys_are_restored_and_a_removed_token_is_replaced(cluster: &Installation) {
    cluster.step("delete the keys beside the operator, and then a token");
    let plane = &cluster.plane;
    let read = || {
        (
            plane.secret("pg-quorum-keys", "supervisor.secret"),
            plane.secret("pg-quorum-admin", "admin.token"),
        )
    };
    let (secret, token) = read();
    for name in ["kept", "revoked"] {
        cluster.quorumctl(&format!("token create {name} --role=view --databases=*"));
    }
    cluster.quorumctl("token revoke revoked");
    plane.kubectl(&["delete", "secret/pg-quorum-keys"]);
    wait_for("the keys are back", TIMEOUT, || read().0.is_some());
    plane.kubectl(&[
        "patch",
        "secret/pg-quorum-keys",
        r#"--patch={"data": {"supervisor.admin.token": null}}"#,
    ]);
    wait_for("a new token works", TIMEOUT, || {
        read().1 != token && cluster.try_quorumctl("list").is_ok()
    });
    assert_eq!(read().0, secret);

    cluster.step("replace the operator, which keeps the API's tokens");
    cluster.wait_for_log("operator", "DELETE /v1/tokens/{token}");
    plane.kubectl(&[
        "delete",
        "pods",
        "--selector=app.kubernetes.io/component=operator",
    ]);
    wait_for("the next operator has the tokens", TIMEOUT, || {
        let listed = cluster.try_quorumctl("token list");
        listed.is_ok_and(|all| all[0]["name"] == "kept" && all[1].is_null())
    });
}

/// Follows the manual.
fn databases_are_adopted_after_a_loss_of_all_keys(cluster: &Installation) {
    cluster.step("continue without the keys");
    let (plane, all) = (&cluster.plane, "--selector=app.kubernetes.io/name=pg-quorum");
    let old_uri = cluster.secret("shop", "uri");
    cluster.scale_operator(0);
    plane.kubectl(&["annotate", "pvc", all, "pg-quorum.internal/used-"]);
    plane.kubectl(&["delete", "secret", "--selector=app.kubernetes.io/component=keys"]);
    cluster.delete_pods(all, &["--now"]);
    cluster.scale_operator(1);
    cluster.wait_for_pods("node", 6);
    cluster.quorumctl("adopt shop");
    wait_for("the old password works", TIMEOUT, || {
        cluster.try_psql(&old_uri, "SELECT").is_ok()
    });
    let access = cluster.quorumctl("reset-password shop");
    wait_for("the Secret has the new URI", TIMEOUT, || {
        access["uri"] == cluster.secret("shop", "uri")
    });
}
