//! The effect of one session that writes a lot on the commits of the others.
//!
//! A commit is durable when all WAL before it is. Next to one `INSERT ... SELECT` of nine million rows, which ran half
//! a gigabyte ahead of the nodes, the insert of a single row took seven seconds.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pg_quorum_tests::cluster::{Cluster, parse_lsn};
use pg_quorum_tests::{c_library, sql, wait_for};
use postgres::Client;
use postgres::error::SqlState;

/// More than a session can write before it is held back, even on a machine that is busy with other things, but less
/// than any of the statements here writes.
const MOST_BYTES: u64 = 16 << 20;

fn inserted(client: &mut Client) -> u64 {
    let position = sql::value(client, "SELECT pg_current_wal_insert_lsn()");
    parse_lsn(&position).expect("a position")
}

fn counter(client: &mut Client, name: &str) -> u64 {
    let value = sql::value(client, &format!("SELECT {name} FROM quorum.stat"));
    value.parse().expect("a number")
}

#[test]
fn whoever_writes_much_waits_for_the_quorum_and_can_be_cancelled() {
    let cluster = Cluster::start("load-held-back");
    let mut observer = cluster.connect();
    sql::execute(
        &mut observer,
        "CREATE TABLE t AS SELECT g AS id, 0 AS value, ARRAY[g, g + 1, g + 2] AS numbers, point(g % 1000, g) AS place \
         FROM generate_series(1, 300000) g; \
         CREATE TABLE empty (id int, text text); \
         CREATE MATERIALIZED VIEW v AS SELECT g AS id, md5(g::text) AS text FROM generate_series(1, 300000) g WITH NO DATA",
    );
    let file = cluster.layout.computes().join("rows");
    sql::execute(
        &mut observer,
        &format!(
            "COPY (SELECT g, md5(g::text) FROM generate_series(1, 300000) g) TO '{}'",
            file.display()
        ),
    );
    [0, 2, 4].into_iter().for_each(|index| cluster.pause_node(index));
    let copy = format!("COPY empty FROM '{}'", file.display());
    for statement in [
        "INSERT INTO empty SELECT g, md5(g::text) FROM generate_series(1, 300000) g",
        &copy,
        "CREATE TABLE made AS SELECT g AS id, md5(g::text) AS text FROM generate_series(1, 300000) g",
        "REFRESH MATERIALIZED VIEW v",
        "UPDATE t SET value = value + 1",
        "DO 'BEGIN FOR i IN 1..300000 LOOP UPDATE t SET value = i WHERE ctid = ''(0,1)''; \
             INSERT INTO empty VALUES (i, repeat(''x'', 100)); END LOOP; END'",
        "SELECT count(pg_logical_emit_message(true, '', repeat('x', 500))) FROM generate_series(1, 100000)",
        "CREATE INDEX ON t (id, numbers)",
        "CREATE INDEX ON t USING gin (numbers)",
        "CREATE INDEX ON t USING gist (place)",
    ] {
        let mut session = cluster.connect();
        sql::execute(&mut session, "SET statement_timeout = '2s'; BEGIN");
        let before = inserted(&mut observer);
        let began = Instant::now();
        let outcome = session.batch_execute(statement);
        let written = inserted(&mut observer) - before;
        println!("{written} bytes in {:?}: {statement}", began.elapsed());
        let error = outcome.expect_err("without a quorum the statement does not end");
        assert_eq!(
            error.code(),
            Some(&SqlState::QUERY_CANCELED),
            "{statement}: {error}"
        );
        assert!(began.elapsed() < Duration::from_secs(10), "{statement}");
        assert!(written < MOST_BYTES, "{written} bytes: {statement}");
    }
    [0, 2, 4].into_iter().for_each(|index| cluster.resume_node(index));
    sql::execute(&mut observer, "INSERT INTO empty VALUES (1, 'a row')");
    assert_eq!(sql::value(&mut observer, "SELECT count(*) FROM empty"), "1");
}

/// Pauses three nodes, and fills the queue with the records of a transaction that stays open.
fn fill_the_queue(cluster: &Cluster) {
    [0, 2, 4].into_iter().for_each(|index| cluster.pause_node(index));
    let load = "SET statement_timeout = '2s'; \
                SELECT count(pg_logical_emit_message(true, '', repeat('x', 500))) FROM generate_series(1, 100000)";
    let error = cluster
        .connect()
        .batch_execute(load)
        .expect_err("the load is held back");
    assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED), "{error}");
}

#[test]
fn a_session_is_not_held_back_for_what_it_has_committed() {
    let cluster = Cluster::start("load-small-session");
    let mut session = cluster.connect();
    sql::execute(&mut session, "CREATE TABLE events (text text)");
    let insert = "INSERT INTO events VALUES (repeat('x', 1000))";
    (0..100).for_each(|_| sql::execute(&mut session, insert));
    sql::execute(&mut session, "SET statement_timeout = '10s'; BEGIN");
    sql::execute(&mut session, insert);
    fill_the_queue(&cluster);
    sql::execute(&mut session, insert);
    assert_eq!(sql::value(&mut session, "SELECT count(*) FROM events"), "102");
    [0, 2, 4].into_iter().for_each(|index| cluster.resume_node(index));
}

#[test]
fn a_load_is_not_held_back_while_it_keeps_others_from_extending_its_table() {
    let cluster = Cluster::start("load-extension-lock");
    let function = "write_while_extending(regclass, int) RETURNS void";
    c_library::install(&cluster, "extension_lock", &[function]);
    let mut session = cluster.connect();
    sql::execute(&mut session, "CREATE TABLE loaded (id int)");
    let pid = sql::value(&mut session, "SELECT pg_backend_pid()");
    sql::execute(&mut session, "BEGIN; SELECT write_while_extending('loaded', 1)");
    let mut observer = cluster.connect();
    let extension_locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'extend'";
    let is_held = format!("SELECT wait_event = 'SyncRep' FROM pg_stat_activity WHERE pid = {pid}");
    fill_the_queue(&cluster);
    let load = std::thread::spawn(move || {
        sql::execute(&mut session, "SELECT write_while_extending('loaded', 200000)");
        sql::execute(&mut session, "INSERT INTO loaded VALUES (1); COMMIT");
    });
    wait_for("the load waits", Duration::from_secs(60), || {
        sql::value(&mut observer, &format!("SELECT coalesce(({is_held}), false)")) == "t"
    });
    assert_eq!(sql::value(&mut observer, extension_locks), "0");
    [0, 2, 4].into_iter().for_each(|index| cluster.resume_node(index));
    load.join().expect("the load");
}

#[test]
fn asynchronous_commits_do_not_count_as_waits() {
    let cluster = Cluster::start("load-asynchronous");
    let mut session = cluster.connect();
    sql::execute(
        &mut session,
        "CREATE EXTENSION pg_quorum; CREATE TABLE events (id int)",
    );
    let mut waits_for_commits = |level: &str| {
        sql::execute(&mut session, &format!("SET synchronous_commit = {level}"));
        let before = counter(&mut session, "commit_waits");
        (0..40).for_each(|_| sql::execute(&mut session, "INSERT INTO events VALUES (1)"));
        counter(&mut session, "commit_waits") - before
    };
    assert!(waits_for_commits("on") >= 40);
    assert!(waits_for_commits("off") < 20);
}

#[test]
fn a_load_leaves_little_for_other_commits_to_wait_for() {
    let cluster = Cluster::start("load-beside");
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "CREATE EXTENSION pg_quorum; CREATE TABLE loaded (id int, text text); CREATE TABLE events (id int)",
    );
    let is_over = AtomicBool::new(false);
    let (mut commits, mut longest_queue) = (0, 0);
    let mut loader = cluster.connect();
    sql::execute(&mut loader, "SET pg_quorum.min_bulk_rate = '1MB'");
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            sql::execute(
                &mut loader,
                "INSERT INTO loaded SELECT g, md5(g::text) FROM generate_series(1, 1500000) g",
            );
            is_over.store(true, Ordering::SeqCst);
        });
        while !is_over.load(Ordering::SeqCst) {
            let queue: u64 = sql::value(&mut client, "SELECT undurable_bytes FROM quorum.volume")
                .parse()
                .expect("a number");
            longest_queue = longest_queue.max(queue);
            sql::execute(&mut client, "INSERT INTO events VALUES (1)");
            commits += 1;
        }
        load.join().expect("the load");
    });
    println!("{commits} commits beside the load, behind {longest_queue} bytes at most");
    assert!(longest_queue < MOST_BYTES, "{longest_queue} bytes");
    assert_ne!(counter(&mut client, "bulk_rests"), 0);
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM loaded"), "1500000");
}

#[test]
fn batches_wait_for_the_commits_of_other_sessions() {
    let cluster = Cluster::start("load-gathered");
    let mut observer = cluster.connect();
    sql::execute(
        &mut observer,
        "CREATE EXTENSION pg_quorum; CREATE TABLE events (id int)",
    );
    std::thread::scope(|scope| {
        for mut client in std::iter::repeat_with(|| cluster.connect()).take(8) {
            scope.spawn(move || {
                for _ in 0..200 {
                    sql::execute(&mut client, "INSERT INTO events VALUES (1)");
                }
            });
        }
    });
    assert_ne!(counter(&mut observer, "batches_delayed"), 0);
}

#[test]
fn nodes_give_back_the_memory_that_a_load_has_taken() {
    let cluster = Cluster::start("load-memory");
    let resident = || {
        (0..6)
            .map(|node| cluster.node_memory(node, "RssAnon"))
            .sum::<u64>()
    };
    let before = resident();
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE t WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 450000) AS a",
    );
    let mut most = before;
    wait_for(
        "half of the memory is given back",
        Duration::from_secs(120),
        || {
            let now = resident();
            most = most.max(now);
            now < before.midpoint(most)
        },
    );
    println!("{before} kB before, {most} at most, {} now", resident());
}
