//! The effect of one session that writes a lot on the commits of the others.
//!
//! A commit is durable when all WAL before it is. Next to one `INSERT ... SELECT` of nine million rows, which ran half
//! a gigabyte ahead of the nodes, the insert of a single row took seven seconds.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pg_quorum_tests::cluster::{Cluster, parse_lsn};
use pg_quorum_tests::{sql, wait_for};
use postgres::Client;
use postgres::error::SqlState;

/// More than a session can write before it is held back, even on a machine that is busy with other things, but less
/// than any of the statements here writes.
const MOST_BYTES: u64 = 16 << 20;

fn inserted(client: &mut Client) -> u64 {
    let position = sql::value(client, "SELECT pg_current_wal_insert_lsn()");
    parse_lsn(&position).expect("a position")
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
    assert_ne!(
        sql::value(&mut observer, "SELECT batches_delayed FROM quorum.stat"),
        "0"
    );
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
