//! A release that is applied as rendered manifests, without Helm's view of the cluster.

use deployment::{Signal, kill};
use pg_quorum_tests::kubernetes::{HOST, NAMESPACE, has_condition};
use pg_quorum_tests::s3::S3Server;
use pg_quorum_tests::service::connect;
use pg_quorum_tests::wait_for;
use serde_json::{Value, json};

use crate::kubernetes::installation::{Installation, TIMEOUT, name_of, on_new_cluster, resource};
use crate::kubernetes::resources::refused;
use crate::kubernetes::workload::Workload;

fn try_sync(cluster: &Installation, values: Value) -> Result<String, String> {
    cluster.step(&format!("sync {values}"));
    let manifests = cluster.try_helm(&["template"], values)?;
    let apply = ["apply", "--server-side", "--force-conflicts", "--filename=-"];
    cluster.plane.try_run("kubectl", &apply, &manifests)
}

fn assert_refused(cluster: &Installation, values: Value, reason: &str) {
    let error = try_sync(cluster, values).expect_err(reason);
    assert!(error.contains(reason), "{error}");
}

fn wait_for_budget(cluster: &Installation, available: u32, evictions: u32) {
    let path = format!("/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/pg-quorum-storage");
    wait_for(
        &format!("a budget of {available} and {evictions}"),
        TIMEOUT,
        || {
            let budget = cluster.plane.api.get(&path).unwrap_or_default();
            budget["spec"]["minAvailable"] == available && budget["status"]["disruptionsAllowed"] == evictions
        },
    );
}

#[test]
fn nodes_are_removed_only_when_they_are_empty() {
    on_new_cluster(|cluster| {
        try_sync(cluster, json!({"nodes": {"perZone": 3}})).unwrap();
        cluster.wait_for_pods("node", 9);
        cluster.wait_for_pods("gateway", 2);
        // New databases prefer the emptier nodes.
        let workload = Workload::start(&cluster.apply("shop", json!({})));
        let sleeper = cluster.apply(
            "sleeper",
            json!({"sleepAfter": "1s", "shares": 2, "withoutArchive": true}),
        );
        cluster.psql(&sleeper, "CREATE TABLE t AS SELECT 1 AS a");
        cluster.wait_for_status("sleeper", "state", "Sleeping");

        assert_refused(cluster, json!({}), "Set nodes.shrinkTo first");
        assert_refused(
            cluster,
            json!({"nodes": {"perZone": 3}, "zones": ["az2", "az1", "az3"]}),
            "cannot change the zone az1 to az2",
        );
        let scale = ["scale", "statefulset/pg-quorum-node-a", "--replicas=0"];
        assert!(
            cluster
                .plane
                .try_run("kubectl", &scale, "")
                .unwrap_err()
                .contains("nodes.shrinkTo")
        );
        // What kubectl has applied of the refused revisions must not keep a new pod from getting ready.
        assert_refused(cluster, json!({}), "Set nodes.shrinkTo first");
        cluster.plane.kubectl(&["delete", "pod", "pg-quorum-node-a-2"]);
        let pods = cluster.wait_for_pods("node", 9);
        assert!(
            cluster.wait_for_pods("operator", 1)[0]
                .to_string()
                .contains("--nodes=pg-quorum-node-c-2")
        );

        try_sync(cluster, json!({"nodes": {"perZone": 3, "shrinkTo": 2}})).unwrap();
        cluster.wait_for_log("operator", "emptying pg-quorum-node-");
        cluster.wait_for_log("operator", "nodes.perZone can be lowered to 2");

        cluster.step("a silent spare blocks no drain, and a silent node with copies blocks all");
        wait_for_budget(cluster, 8, 1);
        let [spare, needed] =
            ["pg-quorum-node-a-2", "pg-quorum-node-a-1"].map(|pod| cluster.kubelet.process(pod).unwrap());
        kill(spare, Signal::STOP);
        wait_for_budget(cluster, 7, 1);
        kill(needed, Signal::STOP);
        wait_for_budget(cluster, 7, 0);
        let silent = cluster
            .pods("node")
            .into_iter()
            .find(|pod| name_of(pod) == "pg-quorum-node-a-1")
            .unwrap();
        assert!(has_condition(&silent, "ContainersReady") && !has_condition(&silent, "Ready"));
        [spare, needed]
            .into_iter()
            .for_each(|pid| kill(pid, Signal::CONT));
        wait_for_budget(cluster, 8, 1);

        try_sync(cluster, json!({})).unwrap();
        let uid = |pod: &Value| pod["metadata"]["uid"].clone();
        assert!(
            cluster
                .wait_for_pods("node", 6)
                .iter()
                .all(|pod| pods.iter().any(|old| uid(old) == uid(pod)))
        );
        wait_for_budget(cluster, 5, 1);
        workload.finish();
        assert_eq!(cluster.psql(&sleeper, "TABLE t"), "1");
    });
}

#[test]
fn an_old_revision_repeats_nothing_and_a_lost_cluster_returns_from_its_bucket() {
    on_new_cluster(|cluster| {
        let (plane, s3) = (
            &cluster.plane,
            S3Server::start_at(&deployment::seaweedfs().unwrap(), HOST),
        );
        let install = || {
            try_sync(cluster, json!({"archive": cluster.archive_in(&s3, NAMESPACE)})).unwrap();
            cluster.wait_for_installation(1);
        };
        install();
        let uri = cluster.apply("shop", json!({"shares": 2}));
        cluster.psql(&uri, "CREATE TABLE t (a int)");
        let revisions = [1, 2].map(|number| {
            let time = cluster.psql(&uri, "SELECT to_json(now()) #>> '{}'");
            let volume = cluster.quorumctl("show shop")["volume"].clone();
            let spec =
                json!({"shares": 2, "operation": {"action": {"restore": {"time": time, "keep_ms": 0}}}});
            cluster.apply("shop", spec.clone());
            cluster.wait_until("shop", "another volume", |it| it["status"]["volume"] != volume);
            cluster.await_operation("shop", "restore");
            cluster.psql(&uri, &format!("INSERT INTO t VALUES ({number})"));
            spec
        });
        let assert_is_unchanged = || {
            let before = cluster.quorumctl("show shop")["lifecycle"]["operation"]["id"].clone();
            for spec in &revisions {
                cluster.apply("shop", spec.clone());
            }
            assert_eq!(
                cluster.quorumctl("show shop")["lifecycle"]["operation"]["id"],
                before
            );
            assert_eq!(cluster.psql(&uri, "SELECT sum(a) FROM t"), "3");
        };
        assert_is_unchanged();

        let preview = |expiry: Option<&str>| json!({"source": {"database": "shop"}, "expiresAfter": expiry});
        for (expiry, is_set) in [(Some("1h"), true), (None, false)] {
            cluster.apply("preview", preview(expiry));
            assert_eq!(
                cluster.quorumctl("show preview")["lifecycle"]["expires_at_ms"].is_u64(),
                is_set
            );
        }
        refused(
            cluster,
            "preview",
            preview(Some("1h")),
            "has had this value before",
        );
        assert!(cluster.try_quorumctl("set preview --expires 400d").is_err());
        assert!(cluster.quorumctl("show preview")["lifecycle"]["expires_at_ms"].is_null());
        cluster.quorumctl("set preview --expires 2h");
        cluster.wait_until("preview", "an expiry", |it| {
            it["spec"]["expiresAfter"] == "2h" && it["status"]["expiresAt"].is_string()
        });
        plane.apply(&resource("preview", preview(Some("3s"))));
        wait_for("the preview expires", TIMEOUT, || {
            cluster.databases.lock().len() == 1
        });

        let ledger = Workload::start(&uri).finish();
        // It gives the archive the last commit.
        cluster.quorumctl("drill shop");
        assert_eq!(Vec::from_iter(cluster.forbidden_requests()), [""; 0]);
        cluster.step("lose everything but the keys and the bucket");
        let keys = cluster.keys();
        plane.kubectl(&["delete", "namespace", NAMESPACE, "--timeout=4m"]);
        plane.kubectl(&["delete", "crd", "databases.pg-quorum.internal"]);
        plane.kubectl(&["create", "namespace", NAMESPACE]);
        plane
            .try_run("kubectl", &["create", "--filename=-"], &keys)
            .unwrap();
        install();
        refused(cluster, "shop", revisions[1].clone(), "undelete shop");
        cluster.quorumctl("rebuild --all");
        assert_eq!(cluster.apply("shop", revisions[1].clone()), uri);
        ledger.check(&mut connect(&uri));
        assert_is_unchanged();
    });
}
