//! An operator that is killed or absent, and an absent API server.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use pg_quorum_tests::kubernetes::text;
use pg_quorum_tests::service::connect;
use pg_quorum_tests::wait_for;
use serde_json::json;

use crate::kubernetes::audit::{Audit, Request};
use crate::kubernetes::installation::{Installation, TIMEOUT, name_of, on_new_cluster};
use crate::kubernetes::nodes::wait_for_tag;
use crate::kubernetes::workload::Workload;

/// How often to kill after the same request in one step. A write that follows every start would otherwise stop all progress.
const MAX_KILLS_PER_REQUEST: u32 = 3;
const AUDIT_INTERVAL: Duration = Duration::from_millis(2);

/// Runs a step, during which the operator is killed as soon as the API server logs one of its writes.
fn with_kills<T>(cluster: &Installation, step: impl FnOnce() -> T) -> T {
    let mut audit = Audit::open(&cluster.plane);
    audit.by_ref().for_each(drop);
    std::thread::scope(|scope| {
        let (running, ended) = mpsc::channel();
        let killer = scope.spawn(move || kill_after_writes(cluster, audit, &ended));
        let outcome = step();
        drop(running);
        let kills = killer.join().expect("the killing thread");
        cluster.step(&format!("converged after {kills} kills"));
        assert!(kills > 0);
        outcome
    })
}

/// Returns the number of killed processes.
fn kill_after_writes(cluster: &Installation, mut audit: Audit, ended: &Receiver<()>) -> usize {
    let (mut counts, mut killed) = (BTreeMap::<Request, u32>::new(), Vec::new());
    while ended.recv_timeout(AUDIT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        for request in audit
            .by_ref()
            .filter(|request| request.is_write() && request.code < 300)
        {
            let count = counts.entry(request).or_default();
            *count += 1;
            if *count <= MAX_KILLS_PER_REQUEST {
                killed.extend(
                    cluster
                        .pods("operator")
                        .iter()
                        .filter_map(|pod| cluster.kubelet.kill(name_of(pod))),
                );
            }
        }
    }
    killed.dedup();
    killed.len()
}

#[test]
fn an_operator_that_is_killed_after_each_write_converges() {
    on_new_cluster(|cluster| {
        let wait_for_answer = |uri: &str, query, answer| {
            wait_for(query, TIMEOUT, || {
                cluster.try_psql(uri, query).as_deref() == Ok(answer)
            });
        };
        with_kills(cluster, || cluster.install(json!({})));
        let uri = with_kills(cluster, || cluster.apply("shop", json!({})));
        wait_for_answer(&uri, "SELECT 1", "1");
        let workload = Workload::start(&uri);

        with_kills(cluster, || {
            cluster.apply(
                "shop",
                json!({"replicas": {"min": 1, "max": 1}, "parameters": {"work_mem": "9MB"}}),
            );
            cluster.wait_for_status("shop", "replicas", 1);
            wait_for_answer(&uri, "SHOW work_mem", "9MB");
        });
        with_kills(cluster, || {
            cluster.step("upgrade");
            cluster.deploy(json!({"image": {"tag": "next"}}));
            wait_for_tag(cluster, "next");
        });
        let ledger = workload.finish();

        let spec = json!({"source": {"database": "shop"}, "deletionPolicy": "Delete"});
        let staging = with_kills(cluster, || cluster.apply("staging", spec));
        wait_for_answer(&staging, "SELECT 1", "1");
        ledger.check(&mut connect(&staging));
        assert_eq!(cluster.stored_volumes().len(), 2);
        with_kills(cluster, || {
            cluster.step("delete the branch");
            cluster.plane.kubectl(&["delete", "database/staging"]);
            wait_for("the branch is deleted", TIMEOUT, || {
                cluster.stored_volumes().len() == 1
            });
            cluster.wait_for_pods("compute", 2);
        });

        with_kills(cluster, || {
            cluster.apply(
                "shop",
                json!({"sleepAfter": "3s", "ignoredActivities": ["autovacuum"]}),
            );
            cluster.wait_for_status("shop", "state", "Sleeping");
            cluster.wait_for_pods("compute", 0);
        });
        cluster.step("wake");
        with_kills(cluster, || wait_for_answer(&uri, "SHOW work_mem", "8MB"));
        ledger.check(&mut connect(&uri));
    });
}

#[test]
fn queries_and_a_failover_need_neither_the_operator_nor_the_api_server() {
    on_new_cluster(|cluster| {
        cluster.install(json!({}));
        let uri = cluster.apply("shop", json!({"replicas": {"min": 1, "max": 1}}));
        let workload = Workload::start(&uri);
        cluster.wait_for_status("shop", "replicas", 1);
        let (writer, readers) = (cluster.writer("shop"), cluster.secret("shop", "reader-uri"));
        let replica = cluster
            .pods("compute")
            .into_iter()
            .find(|pod| name_of(pod) != writer)
            .expect("a replica");
        let is_on_replica =
            |uri| cluster.psql(uri, "SELECT host(inet_server_addr())") == text(&replica["status"]["podIP"]);

        cluster.step("remove the operator and the API server");
        cluster.scale_operator(0);
        cluster.plane.kill_api_server();
        workload.wait_for_commits();
        wait_for("readers reach the replica", TIMEOUT, || is_on_replica(&readers));

        cluster.step("kill the writer, and both gateways");
        let gateways = cluster.pods("gateway");
        for pod in gateways.iter().map(name_of).chain([writer.as_str()]) {
            cluster.kubelet.kill(pod).expect("the pod runs");
        }
        workload.wait_for_commits();
        assert!(is_on_replica(&uri));

        cluster.step("bring back the API server and the operator");
        cluster.plane.start_api_server();
        cluster.scale_operator(1);
        wait_for("the status has the new writer", TIMEOUT, || {
            cluster.writer("shop") != writer
        });
        cluster.wait_for_pods("compute", 2);
        cluster.wait_for_status("shop", "replicas", 1);
        assert!(is_on_replica(&uri), "the operator has not adopted the writer");
        workload.finish();
    });
}
