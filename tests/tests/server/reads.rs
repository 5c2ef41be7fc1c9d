//! Pages that are not local: scans request them in advance, and a late answer never brings back an old page.

use std::time::{Duration, Instant};

use deployment::Settings;
use pg_quorum_tests::checks::check_everything;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::{background, replica, sql, wait_for};
use postgres::Client;

/// Starts a server with some 1500 pages of `t`, and an index on a column of which each value is on every few pages.
fn cluster(name: &str) -> Cluster {
    let settings = Settings::default()
        .with("shared_buffers", "1MB")
        .with("autovacuum", "off");
    let plan = Plan {
        settings,
        ..Plan::default()
    };
    let cluster = Cluster::start_with(name, plan);
    sql::execute(
        &mut cluster.connect(),
        "CREATE EXTENSION pg_quorum; \
         CREATE TABLE filler AS SELECT g, repeat('x', 500) AS x FROM generate_series(1, 5000) g; \
         CREATE INDEX ON filler (g); \
         CREATE TABLE t AS SELECT g AS a, g % 50 AS b, repeat('x', 500) AS x FROM generate_series(1, 20000) g; \
         CREATE INDEX t_b ON t (b)",
    );
    sql::execute(&mut cluster.connect(), "VACUUM ANALYZE t");
    cluster
}

/// Pushes everything out of the buffers, then out of the cache. A sequential scan would use only its own ring of
/// buffers.
fn evict(client: &mut Client) {
    sql::execute(
        client,
        "SET enable_seqscan = off; SELECT count(x) FROM filler WHERE g > 0; RESET enable_seqscan",
    );
    sql::value(client, "SELECT quorum.drop_cache()");
}

/// Returns a column of `quorum.stat`.
fn stat(client: &mut Client, column: &str) -> u64 {
    let query = format!("SELECT {column} FROM quorum.stat");
    sql::value(client, &query).parse().expect("a number")
}

const WHOLE: &str = "SELECT count(*) || ' ' || sum(a) || ' ' || sum(length(x)) FROM t";
const WHOLE_IS: &str = "20000 200010000 10000000";

#[test]
fn scans_ask_ahead_and_read_what_is_there() {
    let cluster = cluster("reads-ahead");
    let mut client = cluster.connect();
    evict(&mut client);
    let (ahead, in_flight) = (
        stat(&mut client, "pages_read_ahead"),
        stat(&mut client, "misses_in_flight"),
    );
    assert_eq!(sql::value(&mut client, WHOLE), WHOLE_IS);
    let ahead = stat(&mut client, "pages_read_ahead") - ahead;
    let in_flight = stat(&mut client, "misses_in_flight") - in_flight;
    assert!(
        ahead > 1000 && in_flight > 30,
        "{ahead} pages ahead, {in_flight} waits"
    );

    evict(&mut client);
    sql::execute(
        &mut client,
        "SET enable_seqscan = off; SET enable_indexscan = off; SET effective_io_concurrency = 32",
    );
    let prefetched = stat(&mut client, "pages_prefetched");
    let some = sql::value(&mut client, "SELECT count(*) || ' ' || sum(a) FROM t WHERE b = 7");
    assert_eq!(some, "400 3992800");
    let prefetched = stat(&mut client, "pages_prefetched") - prefetched;
    assert!(prefetched > 200, "{prefetched} pages prefetched");

    evict(&mut client);
    sql::execute(
        &mut client,
        "RESET enable_seqscan; SET max_parallel_workers_per_gather = 2; SET parallel_setup_cost = 0; \
         SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0",
    );
    let ahead = stat(&mut client, "pages_read_ahead");
    assert_eq!(sql::value(&mut client, WHOLE), WHOLE_IS);
    assert!(stat(&mut client, "pages_read_ahead") > ahead);
    check_everything(&cluster.server);
}

#[test]
fn writers_and_replicas_fetch_each_page_once_and_many_at_a_time() {
    let settings = Settings::default()
        .with("shared_buffers", "32MB")
        .with("max_connections", 8)
        .with("max_wal_senders", 2)
        .with("autovacuum", "off");
    let plan = Plan {
        settings,
        initdb: vec!["--data-checksums"],
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("reads-batched", plan);
    // A row on each page. Every tenth is in the index, in another order.
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE t WITH (fillfactor = 10) AS SELECT a, hashint4(a) AS k, repeat('x', 500) AS x FROM generate_series(1, 5000) a; \
         CREATE INDEX ON t (k) WHERE a % 10 = 0; CREATE EXTENSION pg_quorum",
    );
    sql::execute(&mut cluster.connect(), "VACUUM ANALYZE t");
    let some =
        |order: &str| format!("SELECT sum(a) FROM (SELECT a FROM t WHERE a % 10 = 0 ORDER BY k {order}) s");
    let by_index = "SET enable_seqscan = off; SET enable_bitmapscan = off";
    let all = "SELECT sum(a) FROM t WHERE a % 5 = 0 AND a % 2 = 0";
    let cases = [
        ("", all.to_owned(), 5000),
        (
            "SET max_parallel_workers_per_gather = 2; SET parallel_setup_cost = 0",
            all.to_owned(),
            5000,
        ),
        (
            "SET enable_seqscan = off; SET enable_indexscan = off",
            some(""),
            500,
        ),
        (by_index, some("ASC"), 500),
        (by_index, some("DESC"), 500),
    ];
    let replica = cluster.create_replica();
    replica.start().expect("start the replica");
    for server in [&replica, &cluster.server] {
        for (settings, query, pages) in &cases {
            server.stop(deployment::ShutdownMode::Fast).expect("pg_ctl stop");
            server.start().expect("pg_ctl start");
            let mut client = replica::connect(server);
            sql::execute(
                &mut client,
                &format!(
                    "SET max_parallel_workers_per_gather = 0; {settings}; EXPLAIN {query}; TABLE quorum.stat; SELECT quorum.drop_cache('t')"
                ),
            );
            let counters =
                |client: &mut Client| ["pages_fetched", "page_requests"].map(|name| stat(client, name));
            let before = counters(&mut client);
            assert_eq!(sql::value(&mut client, query), "1252500");
            let after = counters(&mut client);
            let (fetched, requests) = (after[0] - before[0], after[1] - before[1]);
            let found = format!(
                "{}: {fetched} pages in {requests} requests: {settings}; {query}",
                server.name()
            );
            println!("{found}");
            assert!(
                (pages * 9 / 10..pages * 3 / 2).contains(&fetched) && requests < pages / 3,
                "{found}"
            );
        }
    }
}

#[test]
fn a_wait_for_pages_that_never_come_is_cancelled_at_once() {
    let cluster = cluster("reads-cancel");
    let mut client = cluster.connect();
    let pid = sql::backend_pid(&mut client);
    evict(&mut client);
    // Makes the catalogs and the plan local again.
    sql::value(&mut client, "SELECT count(*) FROM t WHERE a < 0 AND b < 0");
    sql::value(&mut client, "SELECT quorum.drop_cache('t')");
    let mut observer = cluster.connect();
    let waits =
        format!("SELECT count(*) FROM pg_stat_activity WHERE pid = {pid} AND wait_event = 'DataFileRead'");
    sql::value(&mut observer, &waits); // its catalogs
    for node in 0..cluster.nodes.len() {
        cluster.pause_node(node);
    }
    let (error, took) = std::thread::scope(|scope| {
        let query = scope.spawn(|| client.simple_query(WHOLE).expect_err("cancelled"));
        wait_for("the query waits for a page", Duration::from_secs(30), || {
            sql::value(&mut observer, &waits) == "1"
        });
        std::thread::sleep(Duration::from_millis(500));
        let since = Instant::now();
        sql::cancel(pid);
        (query.join().expect("the session"), since.elapsed())
    });
    for node in 0..cluster.nodes.len() {
        cluster.resume_node(node);
    }
    assert!(sql::message(&error).contains("canceling statement"), "{error:?}");
    assert!(took < Duration::from_secs(3), "cancelled after {took:?}");
    assert_eq!(sql::value(&mut client, WHOLE), WHOLE_IS);
}

/// After its subtransaction has rolled back, a session holds no lock on the table whose pages it has requested. Others
/// may change the file before the answer arrives.
#[test]
fn what_is_on_its_way_is_not_installed_over_a_truncated_file() {
    let cluster = cluster("reads-truncated");
    let (mut client, mut other) = (cluster.connect(), cluster.connect());
    let ask_ahead = |client: &mut Client, other: &mut Client| {
        evict(other);
        let before = stat(other, "pages_read_ahead");
        sql::execute(
            client,
            "BEGIN; SAVEPOINT s; DECLARE c CURSOR FOR SELECT a FROM t; FETCH 60 FROM c; ROLLBACK TO s",
        );
        assert!(stat(other, "pages_read_ahead") > before);
    };
    sql::execute(&mut other, "DELETE FROM t WHERE a > 150");
    ask_ahead(&mut client, &mut other);
    sql::execute(&mut other, "VACUUM t");
    let size: u64 = sql::value(&mut other, "SELECT pg_relation_size('t')")
        .parse()
        .expect("a number");
    assert!(size < 20 * 8192, "truncated to {size} bytes");
    sql::execute(
        &mut other,
        "INSERT INTO t SELECT g, 1, repeat('y', 400) FROM generate_series(10001, 12000) g",
    );
    evict(&mut other);
    let now = "SELECT count(*) || ' ' || sum(a) || ' ' || sum(length(x)) FROM t";
    assert_eq!(sql::value(&mut client, now), "2150 22012325 875000");
    sql::execute(&mut client, "COMMIT");

    ask_ahead(&mut client, &mut other);
    sql::execute(
        &mut other,
        "TRUNCATE t; INSERT INTO t SELECT g, 1, repeat('z', 500) FROM generate_series(1, 3000) g",
    );
    assert_eq!(sql::value(&mut client, now), "3000 4501500 1500000");
    sql::execute(&mut client, "COMMIT");

    ask_ahead(&mut client, &mut other);
    sql::execute(
        &mut other,
        "DROP TABLE t; CREATE TABLE t AS SELECT 1 AS a, 'new' AS x",
    );
    assert_eq!(sql::value(&mut client, now), "1 1 3");
    sql::execute(&mut client, "COMMIT");
    check_everything(&cluster.server);
}

/// Pages that transactions and sessions have requested, but do not need when they end, are abandoned. There are 64
/// slots, and a later scan must get its share of them.
#[test]
fn requests_that_nobody_waits_for_give_their_places_back() {
    const SCAN_BEGINS: &str = "BEGIN; DECLARE c CURSOR FOR SELECT a FROM t; FETCH 600 FROM c";
    const ROUNDS: u64 = 25;
    let cluster = cluster("reads-given-up");
    let mut client = cluster.connect();
    let before = stat(&mut client, "pages_read_ahead");
    for round in 0..ROUNDS {
        evict(&mut client);
        let mut session = cluster.connect();
        sql::execute(&mut session, SCAN_BEGINS);
        if round % 2 == 0 {
            sql::execute(&mut session, "ROLLBACK");
        } else {
            sql::value(
                &mut client,
                "SELECT count(pg_terminate_backend(pid, 10000)) FROM pg_stat_activity \
                 WHERE state = 'idle in transaction'",
            );
        }
    }
    let asked = stat(&mut client, "pages_read_ahead") - before;
    assert!(asked > ROUNDS * 64, "{asked} pages in {ROUNDS} rounds");
    evict(&mut client);
    let before = stat(&mut client, "pages_read_ahead");
    assert_eq!(sql::value(&mut client, WHOLE), WHOLE_IS);
    let ahead = stat(&mut client, "pages_read_ahead") - before;
    assert!(ahead > 1000, "{ahead} pages ahead");
}

/// A background worker with PostgreSQL's own SIGTERM handler exits wherever it is, and nothing is unwound. There are 64
/// slots for requests.
#[test]
fn workers_that_end_in_a_read_give_their_places_back() {
    const WORKERS: usize = 70;
    const AT_ONCE: usize = 4;
    let cluster = cluster("reads-of-workers");
    background::install(&cluster);
    let mut client = cluster.connect();
    let read = "SELECT run_in_worker('SELECT count(*) FROM t')";
    let end_those_that_read = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
                               WHERE backend_type = 'test worker' AND wait_event = 'DataFileRead'";
    evict(&mut client);
    // The catalog is read before the nodes stop answering, by new sessions, which have none of it in memory.
    let plan = "SELECT run_in_worker('EXPLAIN SELECT count(*) FROM t')";
    let mut sessions: Vec<_> = (0..AT_ONCE).map(|_| cluster.connect()).collect();
    sessions
        .iter_mut()
        .for_each(|session| sql::execute(session, plan));
    sql::value(&mut client, end_those_that_read);
    (0..6).for_each(|node| cluster.pause_node(node));
    let readers: Vec<_> = sessions
        .into_iter()
        .map(|mut session| {
            std::thread::spawn(move || {
                (0..WORKERS.div_ceil(AT_ONCE)).for_each(|_| sql::execute(&mut session, read));
            })
        })
        .collect();
    wait_for("all workers have ended", Duration::from_secs(60), || {
        sql::value(&mut client, end_those_that_read);
        readers.iter().all(std::thread::JoinHandle::is_finished)
    });
    readers
        .into_iter()
        .for_each(|reader| reader.join().expect("a client"));
    (0..6).for_each(|node| cluster.resume_node(node));
    sql::execute(&mut client, "SET statement_timeout = '20s'");
    assert_eq!(sql::value(&mut client, WHOLE), WHOLE_IS);
}

#[test]
fn storage_is_not_asked_ahead_for_what_only_this_server_has() {
    let cluster = cluster("reads-local");
    let mut client = cluster.connect();
    let fill = "AS SELECT g AS a, g % 50 AS b, repeat('x', 500) AS x FROM generate_series(1, 10000) g";
    sql::execute(
        &mut client,
        &format!(
            "SET temp_buffers = '800kB'; CREATE UNLOGGED TABLE u {fill}; CREATE INDEX u_b ON u (b); \
             CREATE TEMP TABLE m {fill}; CREATE INDEX m_b ON m (b)"
        ),
    );
    sql::execute(
        &mut client,
        "SET enable_seqscan = off; SET enable_indexscan = off; SET effective_io_concurrency = 32",
    );
    let evicted = |client: &mut Client, query: &str| {
        evict(client);
        sql::execute(client, "SET enable_seqscan = off"); // `evict` has reset it
        let before = stat(client, "pages_prefetched");
        let value = sql::value(client, query);
        (value, stat(client, "pages_prefetched") - before)
    };
    let some = |table: &str| format!("SELECT count(*) || ' ' || sum(a) FROM {table} WHERE b = 7");
    for table in ["u", "m"] {
        let (value, prefetched) = evicted(&mut client, &some(table));
        assert_eq!(value, "200 996400", "{table}");
        // Scans of the catalogs prefetch a few.
        assert!(prefetched < 50, "{prefetched} pages of {table}");
    }
    let (value, prefetched) = evicted(&mut client, &some("t"));
    assert_eq!(value, "400 3992800");
    assert!(prefetched > 100, "{prefetched} pages of a logged table");
}

#[test]
fn sessions_and_parallel_workers_read_through_several_page_threads() {
    let cluster = cluster("reads-threads");
    cluster.server.stop(deployment::ShutdownMode::Fast).unwrap();
    let settings = Settings::default().with("pg_quorum.page_threads", 3);
    cluster.server.configure(&settings).unwrap();
    cluster.start_server();
    let mut client = cluster.connect();
    let link = cluster.link_worker();
    let threads = std::fs::read_dir(format!("/proc/{link}/task")).unwrap().flatten();
    let names = threads.flat_map(|thread| std::fs::read_to_string(thread.path().join("comm")));
    assert_eq!(names.filter(|name| name == "pages\n").count(), 3);

    for _ in 0..3 {
        evict(&mut client);
        std::thread::scope(|scope| {
            for mut session in [(); 6].map(|()| cluster.connect()) {
                scope.spawn(move || {
                    sql::execute(
                        &mut session,
                        "SET parallel_setup_cost = 0; SET min_parallel_table_scan_size = 0",
                    );
                    assert_eq!(sql::value(&mut session, WHOLE), WHOLE_IS);
                });
            }
        });
    }
    wait_for(
        "the pages of all threads are counted",
        Duration::from_secs(30),
        || {
            sql::value(
                &mut client,
                "SELECT sum(pages_served) >= 3 * 1400 FROM quorum.segments",
            ) == "t"
        },
    );
}
