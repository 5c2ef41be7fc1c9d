//! Relations and databases whose transactions have died with their server.

use std::time::Duration;

use deployment::Settings;
use pg_quorum_tests::cluster::{Cluster, Plan, parse_lsn};
use pg_quorum_tests::replica::{self, wait_until};
use pg_quorum_tests::{sql, wait_for};

const COUNT: &str = "SELECT count(*) FROM quorum.orphans()";
const DROP: &str = "SELECT count(*) FROM quorum.drop_orphans()";

fn start(name: &str) -> Cluster {
    let settings = Settings::default()
        .with("max_prepared_transactions", 2)
        .with("allow_in_place_tablespaces", "on");
    let cluster = Cluster::start_with(
        name,
        Plan {
            settings,
            ..Plan::default()
        },
    );
    sql::execute(&mut cluster.connect(), "CREATE EXTENSION pg_quorum");
    cluster
}

#[test]
fn what_a_crash_has_left_is_listed_and_dropped_for_good() {
    let mut cluster = start("orphans");
    let [mut client, mut dying, mut creating] = [(); 3].map(|()| cluster.connect());
    sql::execute(&mut client, "CREATE TABLESPACE other LOCATION ''");
    sql::execute(&mut client, "CREATE UNLOGGED TABLE unlogged (a int PRIMARY KEY)");
    sql::execute(
        &mut client,
        "BEGIN; CREATE TABLE prepared AS SELECT 1; PREPARE TRANSACTION 'p'",
    );
    sql::execute(
        &mut dying,
        "BEGIN;
         CREATE TABLE big AS SELECT generate_series(1, 10000);
         CREATE TABLE elsewhere TABLESPACE other AS SELECT 'with an empty TOAST table'::text;
         CREATE UNLOGGED TABLE dead_unlogged (a int PRIMARY KEY);
         REINDEX INDEX pg_shdescription_o_c_index",
    );
    let path = sql::value(&mut dying, "SELECT pg_relation_filepath('big')");
    sql::execute(&mut client, "CREATE TABLE mark ()");
    // Without a quorum, CREATE DATABASE is held back in the middle. The next start adopts the log of the other nodes.
    let end = parse_lsn(&sql::value(&mut client, "SELECT pg_current_wal_lsn()")).expect("an LSN");
    (3..6).for_each(|node| cluster.kill_node(node));
    let creation = std::thread::spawn(move || creating.batch_execute("CREATE DATABASE dead OID 50000"));
    wait_for("three nodes have a part of it", Duration::from_secs(60), || {
        cluster.status()[..3].iter().all(|node| node.scl > end + 100_000)
    });
    cluster.server.kill_everything().expect("kill the server");
    (3..6).for_each(|node| cluster.start_node(node));
    assert!(creation.join().expect("no panic").is_err());
    cluster.start_server();
    let standby = cluster.create_replica();
    standby.start().expect("start the replica");

    let mut client = cluster.connect();
    let kinds = "SELECT string_agg(left(kind, 1), '' ORDER BY kind) FROM quorum.orphans()";
    assert_eq!(sql::value(&mut client, kinds), "drrrrr");
    assert!(replica::connect(&standby).batch_execute(DROP).is_err());
    assert_eq!(sql::value(&mut client, DROP), "6");
    wait_for("the replica drops them", Duration::from_secs(60), || {
        !standby.pgdata.join(&path).exists() && !standby.pgdata.join("base/50000").exists()
    });
    standby.kill_everything().expect("kill the replica");
    sql::execute(&mut client, "DROP TABLESPACE other");

    cluster.restart_without_cache();
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, COUNT), "0");
    assert!(!cluster.server.pgdata.join(path).exists());
    sql::execute(&mut client, "COMMIT PREPARED 'p'");
    sql::execute(&mut client, "INSERT INTO unlogged TABLE prepared");
    assert_eq!(sql::value(&mut client, "TABLE unlogged"), "1");
}

#[test]
fn files_of_running_transactions_are_not_orphans() {
    let cluster = start("no-orphans");
    let [mut client, mut other] = [(); 2].map(|()| cluster.connect());
    sql::execute(
        &mut other,
        "BEGIN; CREATE TABLE t AS SELECT generate_series(1, 1000) a",
    );
    assert_eq!(sql::value(&mut client, DROP), "0");
    // The new file of a mapped catalog is known only to its own session until the commit.
    sql::execute(&mut other, "REINDEX INDEX pg_shdescription_o_c_index");
    std::thread::scope(|scope| {
        let dropped = scope.spawn(|| sql::value(&mut client, DROP));
        wait_until(&mut other, "SELECT bool_or(NOT granted) FROM pg_locks");
        sql::execute(&mut other, "COMMIT");
        assert_eq!(dropped.join().expect("no panic"), "0");
    });
    assert!(client.batch_execute(&format!("DROP TABLE t; {DROP}")).is_err());

    sql::execute(&mut other, "CREATE TABLESPACE other LOCATION ''");
    std::thread::scope(|scope| {
        let ddl = scope.spawn(|| {
            let statements = [
                "ALTER TABLE t SET TABLESPACE other",
                "CREATE INDEX CONCURRENTLY ON t (a)",
                "VACUUM FULL t, pg_class, pg_database",
                "BEGIN; TRUNCATE t; ROLLBACK",
                "ALTER TABLE t SET TABLESPACE pg_default",
            ];
            statements
                .repeat(4)
                .iter()
                .for_each(|statement| sql::execute(&mut other, statement));
        });
        while !ddl.is_finished() {
            sql::execute(&mut client, DROP);
        }
    });
    cluster.restart_without_cache();
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, "SELECT sum(a) FROM t"), "500500");
    let empty = "SELECT count(*) FROM pg_class WHERE relkind = 'i' AND pg_relation_size(oid) = 0";
    assert_eq!(sql::value(&mut client, empty), "0");
}
