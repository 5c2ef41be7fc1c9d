//! A new writer keeps the pages that it had cached as a replica, unless the log has changed them.

use std::path::Path;
use std::time::Duration;

use deployment::{Account, Server, Settings};
use pg_quorum_tests::cluster::Plan;
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::replica::{content, counter};
use pg_quorum_tests::scratch::Scratch;
use pg_quorum_tests::{sql, wait_for};

use crate::failovers::group::{Group, PATIENCE, is_true, log, start, wait_until};

const PAGES: u64 = 500;
/// Rows with `a` from 1 on, one for each page of a table.
const ROWS: &str = "SELECT a, repeat('x', 900) AS b FROM generate_series(1, 500) a";
const SUM: u64 = PAGES * (PAGES + 1) / 2;

fn start_group(name: &str, priority: u16, initdb: &[&'static str]) -> Group {
    let settings = Settings::default()
        .with("autovacuum", "off")
        .with("pg_quorum.takeover_cache_time", "5s");
    let plan = Plan {
        settings,
        initdb: initdb.to_vec(),
        ..Plan::default()
    };
    Group::start_with(name, &[priority], plan)
}

/// Runs statements one at a time.
fn run(uri: &str, statements: &str) {
    let mut client = sql::connect(uri);
    for statement in statements.split("; ") {
        sql::execute(&mut client, statement);
    }
}

fn create_table(uri: &str, name: &str) {
    run(
        uri,
        &format!("CREATE TABLE {name} WITH (fillfactor = 10) AS {ROWS}"),
    );
}

fn sum(uri: &str, table: &str) -> u64 {
    let sum = sql::value(&mut sql::connect(uri), &format!("SELECT sum(a) FROM {table}"));
    sum.parse().expect("a number")
}

/// Checks a table's sum, and that fewer than a fifth of its pages are fetched for it. The counter includes catalogs and maps.
#[track_caller]
fn assert_is_cached(writer: &Server, table: &str, expected: u64) {
    let mut client = sql::connect(&writer.uri());
    sql::execute(&mut client, &format!("EXPLAIN SELECT sum(a) FROM {table}"));
    let before = counter(&mut client, "pages_fetched");
    assert_eq!(sum(&writer.uri(), table), expected);
    let fetched = counter(&mut client, "pages_fetched") - before;
    assert!(fetched < PAGES / 5, "{fetched} pages were fetched for {table}");
}

/// Returns how many pages the server's last takeover has kept.
fn kept_pages(writer: &Server) -> u64 {
    let log = log(writer);
    let (before, _) = log
        .rsplit_once(" of the replica's pages are kept")
        .expect("a takeover");
    let (_, number) = before.rsplit_once(' ').expect("a line of the log");
    number.parse().expect("a number")
}

fn hand_over(group: &mut Group) -> Server {
    group
        .order(&group.replicas[0].name())
        .expect("quorumctl failover");
    group.wait_for_successor();
    group.cluster.server.clone()
}

#[test]
fn a_planned_takeover_keeps_the_local_files_and_the_changed_buffers() {
    let mut group = start_group("cache-planned", 0, &["--data-checksums"]);
    let (first, second) = (group.cluster.server.uri(), group.replicas[0].uri());
    let tables = ["early", "late", "hot"];
    tables.iter().for_each(|table| create_table(&first, table));
    group.wait_until_all_follow();
    assert_eq!(tables.map(|table| sum(&second, table)), [SUM; 3]);
    // Redo changes these pages in the buffers, where they have no valid checksum.
    run(&first, "UPDATE hot SET a = a + 1");
    group.wait_until_all_follow();
    let writer = hand_over(&mut group);
    assert_is_cached(&writer, "early", SUM);
    assert_is_cached(&writer, "hot", SUM + PAGES);

    // The nodes must be able to replay what the writer does to such pages.
    run(&second, "UPDATE hot SET a = a - 1; VACUUM hot");
    group.wait_until_all_follow();
    run(
        &first,
        "ALTER SYSTEM SET pg_quorum.takeover_cache_time = 0; SELECT pg_reload_conf()",
    );
    assert_eq!(tables.map(|table| sum(&first, table)), [SUM; 3]);
    // No buffer is copied. A restartpoint writes one table to its file, and the other one stays outdated there.
    run(&second, "UPDATE hot SET a = a + 1; CHECKPOINT");
    group.wait_until_all_follow();
    run(&first, "CHECKPOINT");
    run(&second, "UPDATE late SET a = a + 1");
    group.wait_until_all_follow();
    let writer = hand_over(&mut group);
    assert_is_cached(&writer, "early", SUM);
    assert_is_cached(&writer, "hot", SUM + PAGES);
    assert_eq!(sum(&first, "late"), SUM + PAGES);

    group.wait_until_all_follow();
    run(
        &second,
        "ALTER SYSTEM SET pg_quorum.min_free_space = '1000TB'; SELECT pg_reload_conf()",
    );
    assert_eq!(sum(&second, "early"), SUM);
    wait_until(&group.replicas[0], "cached = 0 FROM quorum.cache");
    assert!(kept_pages(&hand_over(&mut group)) < PAGES / 5);
    assert_eq!(sum(&second, "early"), SUM);
}

/// No buffer is copied, so only the files can have the pages.
#[test]
fn a_takeover_keeps_the_files_of_tablespaces_on_every_disk() {
    let account = Account::for_servers().expect("an account");
    let scratch = Scratch::new(&account, "cache-tablespaces-disk");
    let disk = LoopDisk::mount(&account, &scratch.path().join("disk"), 200);
    let mut group = start_group("cache-tablespaces", 0, &[]);
    let (first, second) = (group.cluster.server.uri(), group.replicas[0].uri());
    let near = group.cluster.layout.root.join("near");
    account.create_dir(&near).expect("create a directory");
    let spaces = [
        ("near", near.as_path()),
        ("far", disk.path()),
        ("inside", Path::new("")),
    ];
    for (name, location) in spaces {
        let location = location.display();
        run(
            &first,
            &format!(
                "SET allow_in_place_tablespaces = on; CREATE TABLESPACE {name} LOCATION '{location}'; \
            CREATE TABLE {name} WITH (fillfactor = 10) TABLESPACE {name} AS {ROWS}"
            ),
        );
    }
    // The first replica has replayed the creation of the tablespaces. The second one finds them at its attach.
    for (round, (writer, replica)) in [(&first, &second), (&second, &first)].into_iter().enumerate() {
        group.wait_until_all_follow();
        run(
            replica,
            "ALTER SYSTEM SET pg_quorum.takeover_cache_time = 0; SELECT pg_reload_conf()",
        );
        let expected = SUM + round as u64;
        assert_eq!(spaces.map(|(table, _)| sum(replica, table)), [expected; 3]);
        // The replica notes the disks of new tablespaces once a second.
        std::thread::sleep(Duration::from_secs(3));
        for (table, _) in spaces {
            run(
                writer,
                &format!("UPDATE {table} SET a = a + 1 WHERE a >= {PAGES}"),
            );
        }
        let successor = hand_over(&mut group);
        for (table, _) in spaces {
            assert_is_cached(&successor, table, expected + 1);
        }
        let location = "SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'far'";
        assert_eq!(
            Path::new(&sql::value(&mut group.cluster.connect(), location)),
            disk.path()
        );
    }
}

#[test]
fn a_lagging_replica_keeps_no_page_that_has_changed_after_its_position() {
    let mut group = start_group("cache-lagging", 1, &[]);
    let (writer, replica) = (group.cluster.server.clone(), group.replicas[0].clone());
    let mut ledger = Ledger::prepare(&writer, 1);
    for table in ["same", "few", "regrown", "shorter", "dropped", "unread", "moved"] {
        create_table(&writer.uri(), table);
    }
    run(
        &writer.uri(),
        "SET allow_in_place_tablespaces = on; CREATE TABLESPACE other LOCATION ''; ALTER TABLE moved SET TABLESPACE other",
    );
    let create_database = "CREATE DATABASE reused OID 70000 STRATEGY WAL_LOG";
    run(
        &writer.database_uri("template1"),
        "CREATE TABLE copied AS SELECT 1 AS a",
    );
    run(
        &writer.uri(),
        &format!("CREATE SEQUENCE s; CREATE INDEX ON few (a); VACUUM few; {create_database}"),
    );
    run(&writer.database_uri("reused"), "UPDATE copied SET a = 2");
    group.wait_until_all_follow();
    let by_index = "SET enable_seqscan = off; SET enable_bitmapscan = off; SELECT count(a) FROM few";
    let mut reader = sql::connect(&replica.uri());
    content(&mut reader);
    sql::execute(&mut reader, &format!("TABLE s; {by_index}"));
    assert_eq!(sum(&replica.database_uri("reused"), "copied"), 2);

    let load = ledger.start(&writer, 2);
    load.wait_for_progress(100, PATIENCE);
    sql::execute(&mut reader, "SELECT pg_wal_replay_pause()");
    wait_until(&replica, "pg_get_wal_replay_pause_state() = 'paused'");
    run(
        &writer.uri(),
        "SELECT setval('s', 70); DELETE FROM few WHERE a IN (1, 300); DROP TABLE dropped; \
         UPDATE unread SET a = 1; DELETE FROM regrown; DELETE FROM shorter WHERE a > 10",
    );
    // Transactions of the load may still see the rows.
    wait_for("the tables are truncated", PATIENCE, || {
        run(&writer.uri(), "VACUUM regrown, shorter");
        is_true(
            &writer,
            "pg_relation_size('regrown') + pg_relation_size('shorter') = 10 * 8192",
        )
    });
    run(
        &writer.uri(),
        &format!("INSERT INTO regrown SELECT 2, b FROM same; DROP DATABASE reused; {create_database}"),
    );
    load.wait_for_progress(20, PATIENCE);
    writer.kill_everything().expect("kill the writer");
    ledger.finish(load);
    group.wait_for_successor();

    let mut client = group.cluster.connect();
    assert_is_cached(&replica, "same", SUM);
    assert_is_cached(&replica, "moved", SUM);
    assert_is_cached(&replica, "few", SUM - 301);
    assert_eq!(sql::value(&mut client, by_index), "498");
    assert_eq!(sql::value(&mut client, "SELECT nextval('s')"), "71");
    assert_eq!(sum(&replica.uri(), "regrown"), 2 * PAGES);
    assert_eq!(sum(&replica.uri(), "shorter"), 55);
    assert_eq!(sum(&replica.database_uri("reused"), "copied"), 1);
    ledger.check(&mut group.cluster.connect());

    // Pages that nobody has asked about are still as of the replica's position after a checkpoint and a crash.
    sql::execute(&mut client, "CHECKPOINT");
    replica.kill_everything().expect("kill the new writer");
    start(&replica);
    assert_eq!(sum(&replica.uri(), "unread"), PAGES);
}
