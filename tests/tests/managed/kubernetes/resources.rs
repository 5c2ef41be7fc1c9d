//! The two ways to write a `Database`: kubectl, and the HTTP API.

use std::io::{Write, read_to_string};
use std::net::TcpStream;

use pg_quorum_tests::kubernetes::{NAMESPACE, has_condition, list, text};
use pg_quorum_tests::wait_for;
use serde_json::{Value, json};

use crate::kubernetes::installation::{Installation, TIMEOUT, on_new_cluster, resource};

#[test]
fn invalid_resources_are_refused_with_reasons_and_the_http_api_writes_valid_ones() {
    on_new_cluster(|cluster| {
        cluster.install(json!({}));
        the_api_server_refuses(cluster);
        the_operator_refuses(cluster);
        the_http_api_writes_resources(cluster);
    });
}

fn the_api_server_refuses(cluster: &Installation) {
    cluster.step("refusals of the API server");
    for (name, spec, reason) in [
        ("shop-ro", json!({}), "reserved for readers"),
        ("a.b", json!({}), "invalid name"),
        (&"x".repeat(41), json!({}), "40"),
        ("shop", json!({"replica": 1}), "unknown field"),
        ("shop", json!({"postgres": 9}), "spec.postgres"),
        ("shop", json!({"cpu": {"min": 2, "max": "500m"}}), "min <= max"),
        (
            "shop",
            json!({"memory": {"min": "2Gi", "max": "1Gi"}}),
            "min <= max",
        ),
        ("shop", json!({"replicas": {"min": 2, "max": 1}}), "min <= max"),
        ("shop", json!({"sleepAfter": "soon"}), "a duration such as"),
        (
            "shop",
            json!({"allowedNetworks": ["office"]}),
            "a network such as",
        ),
        ("shop", json!({"parameters": {"a b": "1"}}), "expected names"),
        (
            "shop",
            json!({"parameters": {"jit": "on\nfsync=off"}}),
            "spec.parameters",
        ),
        (
            "shop",
            json!({"source": {"database": "shop"}}),
            "a copy of itself",
        ),
        (
            "shop",
            json!({"source": {"database": "a", "time": "noon"}}),
            "spec.source.time",
        ),
        ("shop", json!({"deletionPolicy": "Keep"}), "Retain"),
    ] {
        let message = cluster.plane.try_apply(&resource(name, spec)).expect_err(reason);
        assert!(message.contains(reason), "expected {reason:?} in: {message}");
    }
    let at_the_limits = json!({
        "cpu": {"min": "50m", "max": 1024}, "memory": {"min": "64Mi", "max": "16Ti"}, "sleepAfter": "never",
        "scaleUpAfter": "8760h", "allowedNetworks": ["10.0.0.0/8", "::1"], "ignoredActivities": ["cron_job"],
    });
    for spec in [Value::Null, at_the_limits] {
        let arguments = ["create", "--dry-run=server", "--filename=-"];
        cluster
            .plane
            .try_run("kubectl", &arguments, &resource("shop", spec).to_string())
            .unwrap();
    }
}

/// Applies a resource, waits until a condition gives this reason, and returns the resource.
pub fn refused(cluster: &Installation, name: &str, spec: Value, reason: &str) -> Value {
    cluster.plane.apply(&resource(name, spec));
    let explains =
        |condition: &Value| condition["status"] == "False" && text(&condition["message"]).contains(reason);
    cluster.wait_until(name, reason, |database| {
        list(&database["status"]["conditions"]).iter().any(explains)
    })
}

pub fn wait_for_event(cluster: &Installation, name: &str, part: &str) {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/events?fieldSelector=involvedObject.name={name}");
    wait_for(&format!("an event with {part:?}"), TIMEOUT, || {
        cluster
            .plane
            .api
            .get(&path)
            .is_some_and(|events| events.to_string().contains(part))
    });
}

pub fn wait_for_metric(cluster: &Installation, line: &str) {
    wait_for(line, TIMEOUT, || {
        let mut socket =
            TcpStream::connect((text(&cluster.pods("operator")[0]["status"]["podIP"]), 7181)).unwrap();
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        read_to_string(socket)
            .unwrap()
            .contains(&format!("\npg_quorum_operator_{line}\n"))
    });
}

fn the_operator_refuses(cluster: &Installation) {
    assert!(!has_condition(
        &refused(
            cluster,
            "orphan",
            json!({"source": {"database": "absent"}}),
            "absent"
        ),
        "Ready"
    ));
    let message = cluster
        .plane
        .try_apply(&resource("orphan", json!({})))
        .expect_err("another source");
    assert!(message.contains("source is immutable"), "{message}");

    let spec = json!({"parameters": {"work_mem": "9MB"}});
    cluster.plane.kubectl(&[
        "create",
        "secret",
        "generic",
        "shop-app",
        "--from-literal=uri=mine",
    ]);
    refused(cluster, "shop", spec.clone(), "is not the operator's");
    assert_eq!(cluster.secret("shop", "uri"), "mine");
    cluster.plane.kubectl(&["delete", "secret/shop-app"]);
    let uri = cluster.apply("shop", spec);
    cluster.plane.kubectl(&["delete", "secret/shop-app"]);
    wait_for("the Secret is restored", TIMEOUT, || {
        cluster.plane.secret("shop-app", "uri").as_ref() == Some(&uri)
    });

    assert!(has_condition(
        &refused(
            cluster,
            "shop",
            json!({"parameters": {"work_mem": "plenty"}}),
            "plenty"
        ),
        "Ready"
    ));
    wait_for_event(cluster, "shop", "plenty");
    wait_for_metric(cluster, r#"database_applied{database="shop"} 0"#);
    assert_eq!(cluster.psql(&uri, "SHOW work_mem"), "9MB");
    println!("{}", cluster.plane.kubectl(&["get", "qdb", "--output=wide"]));
    cluster.apply("shop", json!({"parameters": {"max_connections": "77"}}));
    assert_eq!(
        cluster.psql(&uri, "SHOW work_mem; SHOW max_connections"),
        "8MB\n77"
    );
    cluster.plane.apply(&resource("shop", json!({"stopped": true})));
    cluster.wait_for_pods("compute", 0);
}

fn the_http_api_writes_resources(cluster: &Installation) {
    cluster.step("the HTTP API");
    let spec = |name, field| {
        cluster.plane.kubectl(&[
            "get",
            "database",
            name,
            &format!("--output=jsonpath={{.spec.{field}}}"),
        ])
    };
    let created = cluster.quorumctl("create blog --sleep-after 7m");
    assert_eq!(spec("blog", "sleepAfter"), "7m");
    cluster.psql(text(&created["uri"]), "CREATE TABLE t AS SELECT 1 AS a");
    assert!(
        cluster
            .quorumctl("logs blog")
            .to_string()
            .contains("ready to accept connections")
    );

    cluster.quorumctl("set blog work_mem=11MB");
    assert!(
        cluster
            .try_quorumctl("set blog work_mem=plenty")
            .unwrap_err()
            .contains("plenty")
    );
    assert_eq!(spec("blog", "parameters.work_mem"), "11MB");

    let renewed = cluster.quorumctl("reset-password blog");
    assert_ne!(renewed["uri"], created["uri"]);
    wait_for("the Secret has the new password", TIMEOUT, || {
        cluster.plane.secret("blog-app", "uri").as_deref() == renewed["uri"].as_str()
    });

    assert!(
        cluster
            .try_quorumctl("branch blog draft --time 2001-01-01T00:00:00Z")
            .unwrap_err()
            .contains("cannot go back")
    );
    assert!(
        cluster
            .plane
            .try_kubectl(&["get", "database/draft"])
            .unwrap_err()
            .contains("NotFound")
    );
    let branch = cluster.quorumctl("branch blog draft");
    assert_eq!(spec("draft", "source.database"), "blog");
    cluster.quorumctl("stop blog");
    assert_eq!(spec("blog", "stopped"), "true");
    let stopped = cluster.wait_for_status("blog", "state", "Stopped");
    let is_stored = || {
        cluster
            .stored_volumes()
            .contains(text(&stopped["status"]["volume"]))
    };
    assert!(is_stored());
    cluster.quorumctl("delete blog --yes");
    assert!(
        cluster
            .plane
            .try_kubectl(&["get", "database/blog"])
            .unwrap_err()
            .contains("NotFound")
    );
    wait_for("the volume is deleted", TIMEOUT, || !is_stored());
    assert_eq!(cluster.psql(text(&branch["uri"]), "TABLE t"), "1");
}
