//! The life of databases: creation, copies, sleep and deletion.

use std::time::Duration;

use pg_quorum_tests::kubernetes::{HOST, NAMESPACE, has_condition, text};
use pg_quorum_tests::s3::{S3Server, SECRET};
use pg_quorum_tests::service::connect;
use pg_quorum_tests::{is_full, wait_for};
use serde_json::{Value, json};

use crate::kubernetes::audit::{Audit, Request};
use crate::kubernetes::installation::{RELEASE, TIMEOUT, name_of, on_new_cluster, resource};
use crate::kubernetes::workload::Workload;

const ROWS: &str = "SELECT string_agg(a::text, ',' ORDER BY a) FROM t";

fn sleepy(mut spec: Value) -> Value {
    spec["sleepAfter"] = "2s".into();
    spec["ignoredActivities"] = json!(["autovacuum"]);
    spec
}

#[test]
fn a_database_gives_a_uri_branches_restores_sleeps_and_wakes() {
    on_new_cluster(|cluster| {
        let s3 = S3Server::start_at(&deployment::seaweedfs().expect("SeaweedFS is installed"), HOST);
        cluster.install(json!({"archive": cluster.archive_in(&s3, NAMESPACE)}));
        let machines = Vec::from_iter(
            cluster
                .pods("node")
                .iter()
                .map(|pod| pod["spec"]["nodeName"].clone()),
        );
        assert_eq!(
            machines,
            [1, 1, 2, 2, 3, 3].map(|zone| format!("machine-az{zone}"))
        );

        let uri = cluster.apply("shop", json!({}));
        std::fs::write(
            cluster.plane.directory().join("shop.crt"),
            cluster.secret("shop", "ca.crt"),
        )
        .unwrap();
        let verified = uri.replace("sslmode=require", "sslmode=verify-full&sslrootcert=shop.crt");
        cluster.psql(&verified, "CREATE TABLE t AS SELECT 1 AS a");
        let ledger = Workload::start(&uri).finish();

        cluster.step("rotate the secrets, and limit the local disk");
        let key = || cluster.psql(&uri, "SELECT pg_read_file('../gateway.key')");
        let before = key();
        cluster.apply("shop", json!({"rotation": "1", "localDisk": "1Gi"}));
        assert_ne!(key(), before);
        assert_eq!(
            cluster.quorumctl("show shop")["lifecycle"]["local_disk_bytes"],
            1 << 30
        );
        assert_eq!(cluster.psql(&uri, "SHOW pg_quorum.direct_clients"), "none");
        assert_eq!(
            cluster.psql(&cluster.secret("shop", "owner-uri"), "SELECT current_user"),
            "owner"
        );

        let staging = cluster.apply("staging", sleepy(json!({"source": {"database": "shop"}})));
        ledger.check(&mut connect(&staging));
        cluster.psql(&staging, "INSERT INTO t VALUES (2)");
        assert_ne!(
            cluster.secret("staging", "password"),
            cluster.secret("shop", "password")
        );

        let time = cluster.psql(&uri, "SELECT to_json(now()) #>> '{}'");
        cluster.psql(&uri, "INSERT INTO t VALUES (3)");
        let past = cluster.apply(
            "past",
            sleepy(json!({"source": {"database": "shop", "time": time}})),
        );
        ledger.check(&mut connect(&past));

        cluster.apply("shop", sleepy(json!({"parameters": {"work_mem": "9MB"}})));
        cluster.wait_for_status("shop", "state", "Sleeping");
        cluster.wait_for_pods("compute", 0);
        println!("{}", cluster.plane.kubectl(&["get", "databases"]));
        cluster.step("wake all three");
        assert_eq!(
            [&past, &staging, &uri].map(|uri| cluster.psql(uri, ROWS)),
            ["1", "1,2", "1,3"]
        );
        assert_eq!(cluster.psql(&uri, "SHOW work_mem"), "9MB");
        ledger.check(&mut connect(&uri));

        cluster.step("restore in place, once");
        let restore = json!({"operation": {"action": {"restore": {"time": time, "keep_ms": 0}}}});
        cluster.apply("shop", restore.clone());
        cluster.await_operation("shop", "restore");
        assert_eq!(
            cluster.psql(&uri, &format!("INSERT INTO t VALUES (4); {ROWS}")),
            "1,4"
        );
        cluster.plane.kubectl(&["delete", "database/shop"]);
        assert_eq!(cluster.apply("shop", restore), uri);
        assert_eq!(cluster.psql(&uri, ROWS), "1,4");

        cluster.step("import into a new resource");
        let password = cluster.secret("shop", "password");
        cluster.plane.kubectl(&[
            "create",
            "secret",
            "generic",
            "source",
            &format!("--from-literal=password={password}"),
        ]);
        let import = json!({"import": {"from": uri.replace(&format!(":{password}"), "")}});
        let copy = cluster.apply(
            "copy",
            json!({"operation": {"action": import, "passwordSecret": "source"}}),
        );
        assert_eq!(cluster.psql(&copy, ROWS), "1,4");
        ledger.check(&mut connect(&copy));

        cluster.step("undelete");
        cluster.quorumctl("delete copy --yes");
        assert_eq!(
            cluster.apply("copy", json!({"operation": {"action": {"undelete": {}}}})),
            copy
        );
        ledger.check(&mut connect(&copy));
        let without_key = archive::Archive::at(
            &"s3://backups/pg".parse().unwrap(),
            Some(&s3.credentials(SECRET)),
            None,
        );
        let refusal = tokio::runtime::Runtime::new().unwrap().block_on(async {
            let archive = without_key.unwrap();
            archive
                .open(archive.volumes().await.unwrap()[0].volume)
                .await
                .unwrap_err()
        });
        assert!(refusal.to_string().contains("is encrypted"), "{refusal}");
    });
}

#[test]
fn deleting_a_resource_or_the_chart_keeps_the_data_unless_told_otherwise() {
    on_new_cluster(|cluster| {
        cluster.install(json!({}));
        let uri = cluster.apply("shop", json!({}));
        let workload = Workload::start(&uri);

        cluster.step("delete the resource");
        cluster.plane.kubectl(&["delete", "database/shop"]);
        cluster.wait_for_pods("compute", 0);
        assert!(cluster.try_psql(&uri, "SELECT 1").is_err());
        assert_eq!(cluster.apply("shop", json!({"deletionPolicy": "Delete"})), uri);
        workload.wait_for_commits();

        cluster.step("uninstall the chart");
        cluster.plane.helm(&["uninstall", RELEASE]);
        wait_for("all pods end", TIMEOUT, || cluster.kubelet.pods.lock().is_empty());
        cluster.install(json!({}));
        workload.finish();

        cluster.step("delete the data while there is no operator");
        assert_eq!(cluster.stored_volumes().len(), 1);
        cluster.scale_operator(0);
        cluster.plane.kubectl(&["delete", "database/shop"]);
        cluster.scale_operator(1);
        wait_for("the volume is deleted", TIMEOUT, || {
            cluster.stored_volumes().is_empty()
        });
        cluster.wait_for_pods("compute", 0);
        wait_for("its Secrets are deleted", TIMEOUT, || {
            !cluster.plane.kubectl(&["get", "secrets"]).contains("shop")
        });
    });
}

/// There are 200 at full length, and otherwise 3. The operator still renews its Lease.
#[test]
fn sleeping_databases_cause_no_writes_and_take_little_memory() {
    /// Longer than each of the operator's intervals.
    const OBSERVATION: Duration = Duration::from_secs(35);
    const MAX_MEMORY_BYTES: u64 = 100_000_000;
    on_new_cluster(|cluster| {
        let count = if is_full() { 200 } else { 3 };
        // One small machine cannot keep the segments of all new databases open for ten minutes.
        cluster.install(json!({"nodes": {"settings": {"close_after_ms": "3s"}}}));
        cluster.psql(
            &cluster.apply("shop", sleepy(json!({}))),
            "CREATE TABLE t AS SELECT 1 AS a",
        );
        cluster.wait_for_status("shop", "state", "Sleeping");
        let path = format!("/apis/pg-quorum.internal/v1alpha1/namespaces/{NAMESPACE}/databases");
        for number in 1..count {
            let spec = sleepy(json!({"source": {"database": "shop"}}));
            cluster
                .plane
                .api
                .create(&path, &resource(&format!("branch-{number}"), spec));
        }
        let sleeps = |database: &&Value| {
            has_condition(database, "Ready") && text(&database["status"]["state"]) == "Sleeping"
        };
        for wanted in 1..=count {
            wait_for(&format!("{wanted} databases sleep"), TIMEOUT, || {
                cluster.databases.lock().values().filter(sleeps).count() >= wanted
            });
        }
        cluster.wait_for_pods("compute", 0);
        cluster.wait_for_pods("node", 6);

        let mut audit = Audit::open(&cluster.plane);
        let mut observe = |duration| {
            std::thread::sleep(duration);
            audit.by_ref().partition::<Vec<_>, _>(Request::is_write)
        };
        assert_ne!(observe(Duration::ZERO).0, []);
        wait_for("the last writes end", TIMEOUT, || {
            observe(Duration::from_secs(5)).0.is_empty()
        });
        let (writes, others) = observe(OBSERVATION);
        assert_eq!(writes, []);

        let operator = &cluster.pods("operator")[0];
        assert_eq!(operator["status"]["containerStatuses"][0]["restartCount"], 0);
        let tini = cluster
            .kubelet
            .process(name_of(operator))
            .expect("the operator runs");
        let [resident, anonymous, peak] = ["VmRSS:", "RssAnon:", "VmHWM:"]
            .map(|field| memory_bytes(deployment::descendants(tini)[0], field));
        cluster.step(&format!(
            "{count} databases sleep: 0 writes and {} other requests in {OBSERVATION:?}; the operator has {} MB ({} anonymous, peak {})",
            others.len(), resident / 1_000_000, anonymous / 1_000_000, peak / 1_000_000,
        ));
        assert!(resident < MAX_MEMORY_BYTES);
        assert_eq!(cluster.psql(&cluster.secret("branch-1", "uri"), ROWS), "1");
    });
}

fn memory_bytes(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process's status");
    let value = status.split_whitespace().skip_while(|word| *word != field).nth(1);
    value.expect(field).parse::<u64>().expect("kilobytes") << 10
}
