//! Changes that happen while there is no operator, and the next one, which has an empty directory.

use pg_quorum_tests::kubernetes::{NAMESPACE, text};
use pg_quorum_tests::wait_for;
use serde_json::json;

use crate::kubernetes::audit::{Audit, Request};
use crate::kubernetes::installation::{Installation, TIMEOUT, on_new_cluster, resource};
use crate::kubernetes::resources::{refused, wait_for_event, wait_for_metric};

fn volume(cluster: &Installation, name: &str) -> String {
    let database = cluster.wait_until(name, "a volume", |database| {
        database["status"]["volume"].is_string()
    });
    text(&database["status"]["volume"]).to_owned()
}

#[test]
fn a_new_operator_wakes_no_sleeper_and_deletes_data_only_with_evidence() {
    on_new_cluster(|cluster| {
        cluster.install(json!({}));
        cluster.psql(
            &cluster.apply("shop", json!({"sleepAfter": "1s"})),
            "CREATE TABLE t AS SELECT 1 AS a",
        );
        let copy =
            |policy| json!({"source": {"database": "shop"}, "sleepAfter": "1s", "deletionPolicy": policy});
        let [spared, renewed] = ["spared", "renewed"].map(|name| cluster.apply(name, copy("Delete")));
        let first_volume = volume(cluster, "renewed");
        cluster.wait_for_status("shop", "state", "Sleeping");
        cluster.wait_for_pods("compute", 0);

        cluster.step("delete two resources without an operator, one after a change of mind");
        cluster.scale_operator(0);
        let mut audit = Audit::open(&cluster.plane);
        audit.by_ref().for_each(drop);
        cluster.plane.apply(&resource("spared", copy("Retain")));
        cluster
            .plane
            .kubectl(&["delete", "database/spared", "database/renewed"]);
        cluster.plane.apply(&resource("renewed", copy("Delete")));
        cluster.scale_operator(1);
        assert_ne!(cluster.apply("renewed", copy("Delete")), renewed);
        wait_for("the first volume is deleted", TIMEOUT, || {
            !cluster.stored_volumes().contains(&first_volume)
        });
        wait_for_event(cluster, "spared", "is kept for the next");
        wait_for_metric(cluster, "retained_databases 1");
        let is_needless =
            |request: &Request| request.object.contains("shop") || request.object.contains("spared-compute-");
        assert_eq!(
            Vec::from_iter(audit.filter(Request::is_write).filter(is_needless)),
            []
        );

        cluster.step("a resource that asks for other data neither gets nor deletes the retained volume");
        let other = json!({"source": {"database": "renewed"}, "deletionPolicy": "Delete"});
        refused(cluster, "spared", other, "has another source");
        cluster.plane.kubectl(&["delete", "database/spared"]);
        assert!(
            cluster
                .try_quorumctl("create spared")
                .unwrap_err()
                .contains("is retained")
        );
        assert_eq!(cluster.quorumctl("adopt spared")["uri"], spared);
        wait_for("the rows are back", TIMEOUT, || {
            cluster.try_psql(&spared, "TABLE t").as_deref() == Ok("1")
        });

        cluster.step("a deletion that the API server has forgotten");
        let second_volume = volume(cluster, "renewed");
        cluster.scale_operator(0);
        cluster.plane.kubectl(&["delete", "database/renewed"]);
        cluster.plane.kill_api_server();
        cluster.plane.start_api_server();
        cluster.scale_operator(1);
        wait_for_event(cluster, "renewed", "deletionPolicy is unknown");
        assert!(cluster.stored_volumes().contains(&second_volume));

        assert_eq!(Vec::from_iter(cluster.forbidden_requests()), [""; 0]);
        cluster.step("delete the namespace");
        cluster.plane.apply(&resource("renewed", copy("Delete")));
        cluster
            .plane
            .kubectl(&["delete", "namespace", NAMESPACE, "--timeout=4m"]);
    });
}
