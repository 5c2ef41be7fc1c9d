//! The commands that work above a quota, and those that do not.

use pg_quorum_tests::checks::check_amcheck;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::{sql, wait_for};
use serde_json::Value;

use crate::limits::support::{GROW, TIMEOUT, is_refused, json, quorumctl, wait_for_quota};

fn doctors_status(cluster: &Cluster) -> Option<Value> {
    let report = json(cluster, "doctor");
    let mut findings = report["findings"].as_array().unwrap().iter();
    Some(findings.find(|finding| finding["check"] == "quota")?["status"].clone())
}

#[test]
fn a_volume_over_its_quota_starts_and_drops_a_table() {
    let mut cluster = Cluster::start("quota");
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "CREATE EXTENSION pg_quorum;
         CREATE TABLE big (id serial PRIMARY KEY, a char(500)) WITH (fillfactor = 10, autovacuum_enabled = off);
         CREATE TABLE small (id serial PRIMARY KEY, tags int[]) WITH (autovacuum_enabled = off);
         CREATE INDEX ON small USING gin (tags);
         INSERT INTO small (tags) SELECT ARRAY[generate_series(1, 2000)]",
    );
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM quorum.quota"), "0");
    assert_eq!(doctors_status(&cluster), None);
    quorumctl(&cluster, "volume set --quota 32MB");
    wait_for_quota(
        &mut client,
        "quota_bytes = 32 << 20 AND used_bytes / (SELECT sum(pg_tablespace_size(oid)) FROM pg_tablespace) BETWEEN 0.9 AND 1",
    );
    assert_eq!(doctors_status(&cluster).unwrap(), "ok");
    let mut rows = 0;
    wait_for("the quota stops the load", TIMEOUT, || {
        let is_over = is_refused(
            &mut client,
            "INSERT INTO big (a) SELECT '' FROM generate_series(1, 300)",
        );
        rows += if is_over { 0 } else { 300 };
        is_over
    });
    assert_eq!(doctors_status(&cluster).unwrap(), "problem");

    // Without a server, the quota is lowered so far that only the large table's drop helps.
    cluster.burn_compute();
    quorumctl(&cluster, "volume set --quota 28MB");
    let shown = json(&cluster, "volume show");
    assert_eq!(shown["quota_bytes"], 28 << 20);
    assert!(shown["quota_used_bytes"].as_u64() > Some(32 << 20), "{shown}");
    cluster.create_compute();
    cluster.start_server();
    let mut client = cluster.connect();
    wait_for_quota(&mut client, "exceeded AND quota_bytes = 28 << 20");
    assert_eq!(
        sql::value(&mut client, "SELECT count(*) FROM big"),
        rows.to_string()
    );
    for statement in [
        GROW,
        "CREATE INDEX ON small (id)",
        "CREATE DATABASE other",
        "SELECT lo_from_bytea(0, 'x')",
        "TRUNCATE small; INSERT INTO small DEFAULT VALUES",
    ] {
        assert!(is_refused(&mut client, statement), "{statement}");
    }
    for statement in [
        "CREATE TEMPORARY TABLE scratch AS SELECT * FROM small",
        "CREATE UNLOGGED TABLE unlogged AS SELECT id FROM small",
        "CREATE ROLE helper; ALTER ROLE helper SET work_mem = '8MB'",
        "DELETE FROM small WHERE id > 1000",
        "VACUUM ANALYZE small",
        "VACUUM FULL small",
        "TRUNCATE small RESTART IDENTITY",
        "CHECKPOINT",
    ] {
        sql::execute(&mut client, statement);
    }
    assert!(is_refused(&mut client, GROW));
    sql::execute(&mut client, "DROP TABLE big");
    wait_for_quota(&mut client, "NOT exceeded");
    sql::execute(&mut client, GROW);
    check_amcheck(&cluster.server);

    quorumctl(&cluster, "volume set --quota 1MB");
    wait_for_quota(&mut client, "exceeded");
    quorumctl(&cluster, "volume set --quota none");
    wait_for("the quota is gone", TIMEOUT, || !is_refused(&mut client, GROW));
    assert_eq!(json(&cluster, "volume show")["quota_bytes"], Value::Null);
}
