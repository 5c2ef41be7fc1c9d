//! Relations, databases and tablespaces that come, change their length, and go.

use pg_quorum_tests::replica::counter;
use pg_quorum_tests::sql;
use postgres::{Client, NoTls};

use crate::recovery::pair::{Pair, assert_contains};

#[test]
fn records_that_are_passed_over_leave_nothing_stale() {
    let pair = Pair::start("passed-over");
    growth_is_seen_and_a_drop_leaves_no_buffer(&pair);
    an_index_only_scan_sees_no_deleted_row(&pair);
    a_cached_meta_page_causes_no_fetches(&pair);
    pages_that_were_fetched_ahead_follow_later_changes(&pair);
}

fn growth_is_seen_and_a_drop_leaves_no_buffer(pair: &Pair) {
    pair.write("CREATE EXTENSION pg_buffercache");
    let mut reader = pair.reader();
    for rows in ["5000", "10000"] {
        pair.write("INSERT INTO t SELECT generate_series(1, 5000)");
        pair.catch_up();
        assert_eq!(sql::value(&mut reader, "SELECT count(*) FROM t"), rows);
    }
    let file = pair.on_writer("SELECT pg_relation_filenode('t')");
    let buffers = format!("SELECT count(*) FROM pg_buffercache WHERE relfilenode = {file}");
    assert_ne!(pair.read(&buffers), "0");
    pair.write("DROP TABLE t");
    assert_eq!(pair.read(&buffers), "0");
}

/// The replica has cached the index and the visibility map, but no page of the table.
fn an_index_only_scan_sees_no_deleted_row(pair: &Pair) {
    pair.write("CREATE TABLE v AS SELECT generate_series(1, 5000) AS a; CREATE INDEX ON v (a); VACUUM v");
    let count = "SET enable_seqscan = off; SET enable_bitmapscan = off; SELECT count(a) FROM v";
    assert_eq!(pair.read(count), "5000");
    let cached = "SELECT count(*) FROM pg_buffercache WHERE relfilenode = pg_relation_filenode('v') AND relforknumber = 0";
    assert_eq!(pair.read(cached), "0");
    pair.write("DELETE FROM v WHERE a % 100 = 0");
    assert_eq!(pair.read(count), "4950");
}

fn a_cached_meta_page_causes_no_fetches(pair: &Pair) {
    pair.write("CREATE TABLE h AS SELECT generate_series(1, 20000) AS a; CREATE INDEX ON h USING hash (a)");
    let lookup = "SET enable_seqscan = off; SELECT count(*) FROM h WHERE a = 7";
    assert_eq!(pair.read(lookup), "1");
    let before = counter(&mut pair.reader(), "pages_fetched_by_redo");
    pair.write("INSERT INTO h SELECT generate_series(1, 200)");
    assert_eq!(pair.read(lookup), "2");
    let fetched = counter(&mut pair.reader(), "pages_fetched_by_redo") - before;
    assert!(fetched < 20, "redo has fetched {fetched} pages");
}

/// A scan holds pages in its own memory, where redo does not find them.
fn pages_that_were_fetched_ahead_follow_later_changes(pair: &Pair) {
    pair.write("CREATE TABLE ahead AS SELECT generate_series(1, 3000) AS a");
    pair.catch_up();
    let mut reader = pair.reader();
    sql::execute(&mut reader, "BEGIN; DECLARE c CURSOR FOR TABLE ahead; MOVE 500 c");
    pair.write("DELETE FROM ahead WHERE a > 1000");
    pair.catch_up();
    sql::execute(&mut reader, "MOVE ALL c; COMMIT");
    assert_eq!(pair.read("SELECT count(*) FROM ahead"), "1000");
}

#[test]
fn databases_and_tablespaces_come_and_go() {
    let pair = Pair::start("databases");
    pair.write_in(
        "template1",
        "CREATE TABLE t AS SELECT 1 AS a FROM generate_series(1, 2000)",
    );
    for strategy in ["FILE_COPY", "WAL_LOG"] {
        reused_file_names_have_no_old_pages(&pair, strategy);
        dropped_tablespaces_are_no_obstacle(&pair, strategy);
    }
    an_invalid_database_is_refused(&pair);
}

/// 032, 034. The second call creates the same files as the first one.
fn reused_file_names_have_no_old_pages(pair: &Pair, strategy: &str) {
    let sum = || pair.read_in("reused", "SELECT sum(a) FROM t");
    pair.write(&format!(
        "DROP DATABASE IF EXISTS reused; CREATE DATABASE reused OID 70000 STRATEGY {strategy}"
    ));
    pair.write_in("template1", &format!("CREATE TABLE after_{strategy} ()"));
    assert_eq!(sum(), "2000");
    pair.restart_replica();
    assert_eq!(sum(), "2000");
    let has_later_table = format!("SELECT to_regclass('after_{strategy}') IS NOT NULL");
    assert_eq!(pair.read_in("template1", &has_later_table), "t");
    assert_eq!(pair.read_in("reused", &has_later_table), "f");
    pair.create_tablespace("away");
    for (tablespace, expected) in [("away", "4000"), ("pg_default", "6000")] {
        pair.write(&format!("ALTER DATABASE reused SET TABLESPACE {tablespace}"));
        pair.write_in("reused", "UPDATE t SET a = a + 1; VACUUM FULL pg_class");
        assert_eq!(sum(), expected);
    }
    pair.write("DROP TABLESPACE away");
    pair.restart_replica();
    assert_eq!(sum(), "6000");
}

/// 033. Both servers are on one machine, and neither may remove the other's files.
fn dropped_tablespaces_are_no_obstacle(pair: &Pair, strategy: &str) {
    pair.create_tablespace("brief");
    pair.write(&format!(
        "CREATE DATABASE brief TABLESPACE brief STRATEGY {strategy}"
    ));
    pair.write_in(
        "brief",
        "CREATE UNLOGGED TABLE only_local AS SELECT 1; CHECKPOINT",
    );
    pair.restart_replica();
    assert_eq!(pair.read_in("brief", "SELECT sum(a) FROM t"), "2000");
    let mut writer = sql::connect(&pair.cluster.server.database_uri("brief"));
    assert_eq!(sql::value(&mut writer, "TABLE only_local"), "1");
    drop(writer);
    pair.write(&format!(
        "CREATE DATABASE copied TEMPLATE brief TABLESPACE pg_default STRATEGY {strategy}; DROP DATABASE brief; DROP TABLESPACE brief"
    ));
    assert_eq!(pair.read_in("copied", "SELECT sum(a) FROM t"), "2000");
    pair.restart_replica();
    assert_eq!(pair.read_in("copied", "SELECT sum(a) FROM t"), "2000");
    pair.write("DROP DATABASE copied");
}

/// 037. An interrupted DROP DATABASE leaves this mark.
fn an_invalid_database_is_refused(pair: &Pair) {
    pair.write("UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'reused'");
    pair.catch_up();
    let refusal = Client::connect(&pair.replica.database_uri("reused"), NoTls).err();
    assert_contains(&sql::message(&refusal.expect("no session")), "invalid database");
    pair.write("DROP DATABASE reused");
    pair.catch_up();
    assert!(!pair.replica.pgdata.join("base/70000").exists());
}
