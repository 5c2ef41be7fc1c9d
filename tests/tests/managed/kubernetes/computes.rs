//! The pods of one database. Each check is a function whose name is its claim.

use std::process::Command;
use std::time::Duration;

use pg_quorum_tests::kubernetes::{ip, list, run_with_input, text};
use pg_quorum_tests::service::connect;
use pg_quorum_tests::sql::value;
use pg_quorum_tests::wait_for;
use serde_json::{Value, json};

use crate::kubernetes::installation::{Installation, TIMEOUT, name_of, on_new_cluster};
use crate::kubernetes::workload::Workload;
use crate::patching::window;
use crate::pooling::Clients;

const NAME: &str = "shop";
/// How often to run `quorumctl`.
const SHOW_INTERVAL: Duration = Duration::from_secs(1);

fn change(cluster: &Installation, spec: Value) {
    cluster.step(&format!("change {spec}"));
    let patch = format!("--patch={}", json!({"spec": spec}));
    cluster
        .plane
        .kubectl(&["patch", "database", NAME, "--type=merge", &patch]);
}

fn container(pod: &Value) -> &Value {
    &pod["spec"]["containers"][0]
}

fn wait_for_only_pod(cluster: &Installation, what: &str, condition: impl Fn(&Value) -> bool) {
    wait_for(
        what,
        TIMEOUT,
        || matches!(&cluster.pods("compute")[..], [pod] if condition(pod)),
    );
}

/// Returns the pod that answers at a URI.
fn pod_at(cluster: &Installation, uri: &str) -> Value {
    let address = cluster.psql(uri, "SELECT host(inet_server_addr())");
    let mut pods = cluster.pods("compute").into_iter();
    pods.find(|pod| pod["status"]["podIP"] == address)
        .expect("the server has a pod")
}

fn wait_for_warning(cluster: &Installation, expected: &str) {
    wait_for(expected, TIMEOUT, || {
        std::thread::sleep(SHOW_INTERVAL);
        let database = cluster.quorumctl(&format!("show {NAME}"));
        list(&database["warnings"])
            .iter()
            .any(|warning| text(warning).contains(expected))
    });
}

fn a_pod_has_the_charts_parameters_and_no_token_for_kubernetes(cluster: &Installation, uri: &str) {
    let query = "SELECT current_setting('pg_quorum.lease'), current_setting('pg_quorum.cache_size'),
        pg_stat_file('/var/run/secrets/kubernetes.io/serviceaccount/token', true) IS NULL";
    assert_eq!(cluster.psql(uri, query), "5s|10GB|t");
    let log = cluster.quorumctl(&format!("logs {NAME}")).to_string();
    assert!(log.contains("ready to accept connections"), "{log}");
}

fn a_new_policy_resizes_the_pod_in_place(cluster: &Installation, uri: &str) {
    let before = pod_at(cluster, uri);
    change(
        cluster,
        json!({"cpu": {"min": 1, "max": 1}, "memory": {"min": "1Gi", "max": "5Gi"}}),
    );
    let disk = text(&container(&before)["resources"]["requests"]["ephemeral-storage"]);
    let expected = json!({"requests": {"cpu": "1", "memory": "1Gi", "ephemeral-storage": disk}, "limits": {"memory": "5Gi"}});
    wait_for_only_pod(cluster, "a resize", |pod| container(pod)["resources"] == expected);
    change(cluster, json!({"cpu": null}));
    wait_for_only_pod(cluster, "the request follows the low use", |pod| {
        container(pod)["resources"]["requests"]["cpu"] != "1"
    });
    assert_eq!(pod_at(cluster, uri)["metadata"]["uid"], before["metadata"]["uid"]);
}

fn the_writer_stays_until_a_replica_with_the_new_image_can_start(cluster: &Installation, uri: &str) {
    let before = pod_at(cluster, uri);
    let image = format!("{}-derived", text(&container(&before)["image"]));
    change(cluster, json!({"maintenanceWindow": window(12)}));
    cluster
        .plane
        .kubectl(&["wait", "--for=condition=Applied", "qdb/shop"]);
    let mut pooled = connect(&cluster.secret(NAME, "pooled-uri"));
    change(
        cluster,
        json!({"image": image, "cpu": {"min": 1024, "max": 1024}}),
    );
    wait_for_warning(cluster, "in the maintenance window");
    assert_eq!(cluster.pods("compute").len(), 1);
    change(cluster, json!({"maintenanceWindow": window(0)}));
    wait_for_warning(cluster, "Insufficient cpu");
    assert_eq!(pod_at(cluster, uri)["metadata"]["uid"], before["metadata"]["uid"]);
    change(cluster, json!({"cpu": null}));
    wait_for_only_pod(cluster, "the new image", |pod| container(pod)["image"] == image);
    assert_ne!(
        before["status"]["podIP"],
        value(&mut pooled, "SELECT host(inet_server_addr())")
    );
    let events = cluster.quorumctl(&format!("events {NAME}")).to_string();
    assert!(events.contains("image or template is outdated"), "{events}");
    assert_eq!(cluster.quorumctl(&format!("top {NAME}"))["notes"], json!([]));
    // The larger memory gives this, which no failover can change. So a restart follows in the open window.
    wait_for("the new limit of connections", TIMEOUT, || {
        cluster.try_psql(uri, "SHOW max_connections").as_deref() == Ok("512")
    });
}

fn an_evicted_writer_serves_until_its_successor_does(cluster: &Installation, uri: &str) {
    cluster.step("evict the only compute");
    let (before, pooled) = (pod_at(cluster, uri), cluster.secret(NAME, "pooled-uri"));
    let clients = Clients::start(&pooled, 4);
    cluster.try_evict(name_of(&before)).unwrap();
    wait_for_only_pod(cluster, "its successor", |pod| {
        pod["metadata"]["uid"] != before["metadata"]["uid"]
    });
    assert_eq!(clients.finish(&pooled).failed, []);
}

fn a_writer_that_is_cut_off_is_replaced_on_another_machine(cluster: &Installation, uri: &str) {
    cluster.step("cut the writer off");
    let before = pod_at(cluster, uri);
    let address = text(&before["status"]["podIP"]);
    let routes = run_with_input(Command::new("ip").args(["-json", "route", "get", address]), "").unwrap();
    let routes: Value = serde_json::from_slice(&routes).unwrap();
    ip(&format!("link set {} down", text(&routes[0]["dev"])));
    wait_for_only_pod(cluster, "a new pod", |pod| {
        pod["metadata"]["uid"] != before["metadata"]["uid"]
    });
    assert_ne!(
        pod_at(cluster, uri)["spec"]["nodeName"],
        before["spec"]["nodeName"]
    );
}

fn a_drained_writer_hands_over_to_another_zone_without_the_operator(cluster: &Installation, uri: &str) {
    change(cluster, json!({"replicas": {"min": 1, "max": 1}}));
    let (before, readers) = (pod_at(cluster, uri), cluster.secret(NAME, "reader-uri"));
    cluster.wait_for_status(NAME, "replicas", 1);
    wait_for("readers reach the replica", TIMEOUT, || {
        name_of(&pod_at(cluster, &readers)) != name_of(&before)
    });
    cluster.scale_operator(0);
    cluster.step("drain the writer's machine");
    cluster.plane.kubectl(&[
        "drain",
        text(&before["spec"]["nodeName"]),
        "--delete-emptydir-data",
        "--pod-selector=app.kubernetes.io/component=compute",
    ]);
    let log = std::fs::read_to_string(cluster.kubelet.log(&before)).unwrap();
    assert!(log.contains("handed the volume over to shop-"), "{log}");
}

#[test]
fn pods_run_in_the_regions_of_the_resource() {
    on_new_cluster(|cluster| {
        cluster.install(json!({}));
        let uri = cluster.apply(NAME, json!({"regions": ["az3", "az1"]}));
        let workload = Workload::start(&uri);
        let wait_for_places = |writer: &str, all: &[&str]| {
            wait_for(&format!("computes on {all:?}"), TIMEOUT, || {
                let pods = cluster.pods("compute");
                let mut machines =
                    Vec::from_iter(pods.iter().filter_map(|pod| pod["spec"]["nodeName"].as_str()));
                machines.sort_unstable();
                let address = cluster
                    .try_psql(&uri, "SELECT host(inet_server_addr())")
                    .unwrap_or_default();
                let is_writer =
                    |pod: &Value| pod["status"]["podIP"] == address && pod["spec"]["nodeName"] == writer;
                machines == all && pods.iter().any(is_writer)
            });
            workload.wait_for_commits();
        };
        wait_for_places("machine-az3", &["machine-az1", "machine-az3"]);
        cluster.quorumctl(&format!("set {NAME} --regions az2"));
        wait_for_places("machine-az2", &["machine-az2"]);
        cluster.wait_until(NAME, "the regions", |it| it["spec"]["regions"] == json!(["az2"]));
        change(cluster, json!({"regions": ["az4"]}));
        cluster.wait_until(NAME, "a refusal", |it| {
            it["status"].to_string().contains("each once: az1, az2, az3")
        });
        wait_for_places("machine-az2", &["machine-az2"]);
        workload.finish();
    });
}

#[test]
fn pods_are_resized_replaced_lost_and_drained_without_losing_a_commit() {
    on_new_cluster(|cluster| {
        cluster.install(json!({"computes": {"resizeInterval": "3s"}}));
        let uri = cluster.apply(NAME, json!({}));
        let workload = Workload::start(&uri);
        for check in [
            a_pod_has_the_charts_parameters_and_no_token_for_kubernetes,
            a_new_policy_resizes_the_pod_in_place,
            the_writer_stays_until_a_replica_with_the_new_image_can_start,
            an_evicted_writer_serves_until_its_successor_does,
            a_writer_that_is_cut_off_is_replaced_on_another_machine,
            a_drained_writer_hands_over_to_another_zone_without_the_operator,
        ] {
            check(cluster, &uri);
            workload.wait_for_commits();
        }
        workload.finish();
    });
}
