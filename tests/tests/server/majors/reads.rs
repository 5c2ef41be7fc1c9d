//! Reads of ranges of blocks, with every `io_method`.

use std::os::unix::fs::FileExt;

use deployment::{Settings, ShutdownMode, Signal, kill};
use pg_quorum_tests::checks::check_amcheck;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::eviction::cache;
use pg_quorum_tests::replica::counter;
use pg_quorum_tests::sql::{backend_pid, cancel};
use pg_quorum_tests::{is_full, sql};
use postgres::Client;
use postgres::error::SqlState;

use crate::majors::{number, start, wait_for_process};

const TABLE: &str = "CREATE TABLE t AS SELECT g AS a, g % 50 AS b, 0 AS v, repeat('x', 500) AS x FROM generate_series(1, 10000) g; \
                     CREATE INDEX ON t (b)";
const WHOLE: &str = "SELECT sum(a) FROM t";
const WHOLE_IS: u64 = 50_005_000;
const SCATTERED: &str = "BEGIN; SET LOCAL enable_seqscan = off; SET LOCAL enable_indexscan = off; \
                         SET LOCAL effective_io_concurrency = 16; SELECT sum(a) FROM t WHERE b = 7; COMMIT";
const SCATTERED_IS: u64 = 996_400;

#[test]
fn reads_are_right_with_the_default_io_method() {
    check_reads(&start_with_table());
}

mod needs_postgres_18 {
    use super::*;

    #[test]
    fn sync_and_worker_read_the_right_pages_from_the_same_directory() {
        let cluster = start_with_table();
        check_io_method(&cluster, ShutdownMode::Immediate, "sync");
        check_io_method(&cluster, ShutdownMode::Fast, "worker");
        reads_in_flight_keep_their_chunk(&cluster);
    }

    mod needs_io_uring {
        use super::*;

        #[test]
        fn io_uring_and_sync_read_the_right_pages_from_the_same_directory() {
            let cluster = start_with_table();
            check_io_method(&cluster, ShutdownMode::Fast, "io_uring");
            check_io_method(&cluster, ShutdownMode::Immediate, "sync");
        }
    }
}

fn start_with_table() -> Cluster {
    // Read streams look ahead only as far as a process's share of the buffers allows.
    let settings = Settings::default()
        .with("shared_buffers", "11MB")
        .with("max_connections", 8)
        .with("max_wal_senders", 1);
    let (cluster, mut client) = start("io-methods", &settings);
    sql::execute(&mut client, TABLE);
    sql::execute(
        &mut client,
        "INSERT INTO filler SELECT g, x FROM filler, generate_series(1, 2)",
    );
    cluster
}

fn check_io_method(cluster: &Cluster, stop: ShutdownMode, method: &str) {
    cluster.server.stop(stop).expect("pg_ctl stop");
    cluster
        .server
        .configure(&Settings::default().with("io_method", method))
        .expect("write postgresql.conf");
    cluster.start_server();
    assert!(
        cluster
            .server_log()
            .contains(&format!("local pages are read with io_method = {method}"))
    );
    check_reads(cluster);
}

fn check_reads(cluster: &Cluster) {
    let mut client = cluster.connect();
    scattered_pages_are_requested_ahead(&mut client);
    scans_are_right_while_the_cache_is_dropped(cluster, &mut client);
    lost_writes_are_noticed(cluster, &mut client);
    a_wait_for_storage_is_canceled(cluster, &mut client);
    check_amcheck(&cluster.server);
}

fn scattered_pages_are_requested_ahead(client: &mut Client) {
    move_to_nodes(client);
    let (before, requests) = (
        counter(client, "pages_prefetched"),
        counter(client, "page_requests"),
    );
    assert_eq!(number(client, SCATTERED), SCATTERED_IS);
    let ahead = counter(client, "pages_prefetched") - before;
    assert!(ahead > 100, "{ahead} of 200 pages were requested ahead");
    let requests = counter(client, "page_requests") - requests;
    assert!(requests < 150, "{requests} requests for 200 pages");
}

/// A page that is punched out under a read would be all zeros, and pass for an empty one.
fn scans_are_right_while_the_cache_is_dropped(cluster: &Cluster, client: &mut Client) {
    move_to_nodes(client);
    let before = cache(client, "pages_refetched");
    let losses = lost_writes(cluster);
    let readers = [cluster.connect(), cluster.connect()].map(|mut reader| {
        std::thread::spawn(move || {
            for _ in 0..if is_full() { 500 } else { 6 } {
                assert_eq!(number(&mut reader, WHOLE), WHOLE_IS);
                assert_eq!(number(&mut reader, SCATTERED), SCATTERED_IS);
            }
        })
    });
    while !readers.iter().all(std::thread::JoinHandle::is_finished) {
        sql::execute(client, "SELECT quorum.drop_cache('t'), pg_sleep(random() / 20)");
    }
    for reader in readers {
        reader.join().expect("a reader");
    }
    assert!(cache(client, "pages_refetched") > before);
    assert_eq!(lost_writes(cluster), losses);
}

fn lost_writes(cluster: &Cluster) -> usize {
    cluster
        .server_log()
        .matches("the file system has lost block")
        .count()
}

/// Leaves all pages of `t` in its file only.
fn move_to_file(client: &mut Client) {
    sql::execute(
        client,
        "CHECKPOINT; SELECT pg_prewarm('t', 'read'); SELECT pg_prewarm('filler') FROM generate_series(1, 6)",
    );
}

fn move_to_nodes(client: &mut Client) {
    move_to_file(client);
    sql::execute(client, "SELECT quorum.drop_cache('t')");
}

fn lost_writes_are_noticed(cluster: &Cluster, client: &mut Client) {
    let path = cluster
        .server
        .pgdata
        .join(sql::value(client, "SELECT pg_relation_filepath('t')"));
    let (sum, losses) = (number(client, "SELECT sum(v) FROM t"), lost_writes(cluster));
    move_to_file(client);
    let older = std::fs::read(&path).expect("read the table's file");
    sql::execute(client, "UPDATE t SET v = v + 1 WHERE a % 500 = 1");
    move_to_file(client);
    let file = std::fs::File::options()
        .write(true)
        .open(&path)
        .expect("open the table's file");
    file.write_all_at(&older, 0).expect("write the older pages");
    assert_eq!(number(client, "SELECT sum(v) FROM t"), sum + 20);
    assert_eq!(number(client, WHOLE), WHOLE_IS);
    assert!(lost_writes(cluster) > losses);
}

/// PostgreSQL 18 holds off interrupts around the call in which the session waits.
fn a_wait_for_storage_is_canceled(cluster: &Cluster, observer: &mut Client) {
    for (query, expected) in [(WHOLE, WHOLE_IS), (SCATTERED, SCATTERED_IS)] {
        let mut session = cluster.connect();
        let pid = backend_pid(&mut session);
        let is_waiting = format!("pid = {pid} AND wait_event = 'DataFileRead'");
        wait_for_process(observer, &format!("true OR {is_waiting}"));
        move_to_nodes(observer);
        (0..6).for_each(|node| cluster.pause_node(node));
        let error = std::thread::scope(|scope| {
            let running = scope.spawn(|| session.batch_execute(query).expect_err("canceled"));
            wait_for_process(observer, &is_waiting);
            cancel(pid);
            running.join().expect("the session")
        });
        (0..6).for_each(|node| cluster.resume_node(node));
        assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED), "{error:?}");
        sql::execute(&mut session, "ROLLBACK");
        assert_eq!(number(&mut session, query), expected);
    }
}

/// The I/O workers are stopped between the start of a read and its system call.
fn reads_in_flight_keep_their_chunk(cluster: &Cluster) {
    let (mut observer, mut session) = (cluster.connect(), cluster.connect());
    let workers = sql::value(
        &mut observer,
        "SELECT string_agg(pid::text, ' ') FROM pg_stat_activity WHERE backend_type = 'io worker'",
    );
    let signal = |signal| {
        workers
            .split(' ')
            .for_each(|pid| kill(pid.parse().expect("a process ID"), signal))
    };
    let is_waiting = "wait_event = 'AioIoCompletion'";
    let drop_table = "SELECT quorum.drop_cache('t')";
    // Both sessions load their catalogs while the workers run.
    wait_for_process(&mut observer, &format!("true OR {is_waiting}"));
    number(&mut observer, drop_table);
    sql::execute(&mut session, &format!("SET synchronize_seqscans = off; {WHOLE}"));
    move_to_file(&mut observer);
    let pages = number(&mut observer, "SELECT pg_relation_size('t') / 8192");
    signal(Signal::STOP);
    let scan = std::thread::spawn(move || number(&mut session, WHOLE));
    wait_for_process(&mut observer, is_waiting);
    let dropped = number(&mut observer, drop_table);
    signal(Signal::CONT);
    assert_eq!(scan.join().expect("the session"), WHOLE_IS);
    let kept = number(&mut observer, drop_table) - dropped;
    assert_eq!(
        kept, 128,
        "of {pages} pages, {dropped} were dropped during the read"
    );
}
