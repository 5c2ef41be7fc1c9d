//! Nodes die under load: two of six change nothing, a third makes commits wait, and none of it loses anything.

use std::time::{Duration, Instant};

use deployment::{Settings, Signal, kill};
use pg_quorum_tests::checks::check_everything;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::{background, is_full, sql, wait_for};
use postgres::Client;
use postgres::error::SqlState;

fn busy() -> Duration {
    Duration::from_secs(if is_full() { 15 } else { 2 })
}

#[test]
fn two_dead_nodes_fail_no_commit_and_a_third_only_delays_them() {
    let mut cluster = Cluster::start("quorum-loss");
    let mut ledger = Ledger::prepare(&cluster.server, 2);
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE elsewhere AS SELECT g AS a, repeat('x', 500) AS b FROM generate_series(1, 20000) g",
    );
    cluster.restart_without_cache();
    let mut reader = cluster.connect();
    let load = ledger.start(&cluster.server, 8);
    std::thread::sleep(busy());

    cluster.kill_node(0);
    cluster.kill_node(3);
    wait_until_logged(&cluster, 3, "connecting");
    load.wait_for_progress(500, Duration::from_secs(60));
    std::thread::sleep(busy());

    cluster.kill_node(5);
    // Commits in flight may still have become durable. After that, nothing moves.
    let mut before = load.acknowledged();
    wait_for("commits stall", Duration::from_secs(30), || {
        std::thread::sleep(Duration::from_millis(500));
        std::mem::replace(&mut before, load.acknowledged()) == load.acknowledged()
    });
    assert_eq!(
        sql::value(&mut reader, "SELECT count(*) FROM pgbench_branches"),
        "2",
        "cached pages"
    );
    assert_eq!(
        sql::value(&mut reader, "SELECT sum(length(b)) FROM elsewhere"),
        "10000000",
        "pages at the nodes"
    );

    cluster.start_node(5);
    load.wait_for_progress(500, Duration::from_secs(60));
    cluster.start_node(0);
    cluster.start_node(3);
    wait_until_logged(&cluster, 3, "streaming");
    std::thread::sleep(busy());
    ledger.finish(load);
    assert!(
        ledger.failed.is_empty(),
        "commits failed: {:?}",
        &ledger.failed[..ledger.failed.len().min(3)]
    );
    assert!(
        ledger.unknown.is_empty(),
        "connections broke: {:?}",
        ledger.unknown
    );
    cluster.wait_until_caught_up();
    ledger.check(&mut cluster.connect());
    check_everything(&cluster.server);
}

/// Waits until the server has logged that the node is now in `state`.
fn wait_until_logged(cluster: &Cluster, node: usize, state: &str) {
    let line = format!("({}) is now {state}", cluster.nodes[node].address());
    wait_for(&line, Duration::from_secs(30), || {
        cluster.server_log().contains(&line)
    });
}

/// Pruning writes records, and evicting a dirty page requires them to be flushed. Neither waits for the quorum.
#[test]
fn reads_that_prune_and_evict_never_stop_without_a_quorum() {
    let settings = Settings::default()
        .with("shared_buffers", "1MB")
        .with("pg_quorum.cache_size", "4MB")
        .with("autovacuum", "off");
    let plan = Plan {
        settings,
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("lost-quorum-reads", plan);
    let mut reader = cluster.connect();
    sql::execute(
        &mut reader,
        "CREATE EXTENSION pg_quorum; CREATE TABLE t (value int); CREATE TABLE p (a int, b text) WITH (fillfactor = 50); \
         INSERT INTO p SELECT g, repeat('x', 300) FROM generate_series(1, 40000) g; UPDATE p SET b = b || 'y'",
    );
    [0, 2, 4].into_iter().for_each(|index| cluster.kill_node(index));
    let waiting = Waiting::begin(&cluster, &mut reader, 1);
    let until = Instant::now()
        + if is_full() {
            Duration::from_mins(5)
        } else {
            Duration::from_secs(10)
        };
    let (mut rounds, mut slowest) = (0, Duration::ZERO);
    while Instant::now() < until || rounds < 3 {
        let began = Instant::now();
        let seen = sql::value(&mut reader, "SELECT count(*) || ' ' || sum(length(b)) FROM p");
        assert_eq!(seen, "40000 12040000");
        slowest = slowest.max(began.elapsed());
        rounds += 1;
    }
    println!("{rounds} scans without a quorum, the slowest took {slowest:?}");
    assert!(slowest < Duration::from_secs(60));
    assert!(!waiting.has_ended(), "a commit was acknowledged without a quorum");
    let refetched: u64 = sql::value(&mut reader, "SELECT pages_refetched FROM quorum.cache")
        .parse()
        .expect("a number");
    assert!(refetched > 2000, "{refetched} pages were fetched again");
    let undurable: u64 = sql::value(&mut reader, "SELECT undurable_bytes FROM quorum.volume")
        .parse()
        .expect("a number");
    assert!(undurable > 0, "pruning has written records");
    [0, 2, 4].into_iter().for_each(|index| cluster.start_node(index));
    wait_for("the commit goes on", Duration::from_secs(60), || {
        waiting.has_ended()
    });
    assert_eq!(sql::value(&mut reader, "SELECT value FROM t"), "1");
    check_everything(&cluster.server);
}

/// Another server may own the volume by then, and this one would be the last to know.
#[test]
fn reads_end_some_time_after_the_quorum_and_come_back_with_it() {
    let plan = Plan {
        settings: Settings::default().with("pg_quorum.stale_reads_timeout", "6s"),
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("stale-reads", plan);
    let mut reader = cluster.connect();
    // The timeout counts from the quorum's last answer, and this commit needs one.
    let since = Instant::now();
    sql::execute(&mut reader, "CREATE TABLE t AS SELECT 7 AS a");
    let mut in_transaction = cluster.connect();
    sql::execute(&mut in_transaction, "BEGIN; DECLARE c CURSOR FOR SELECT a FROM t");
    [0, 2, 4].into_iter().for_each(|index| cluster.kill_node(index));
    let refusal = |client: &mut Client, statement: &str| {
        let error = client.batch_execute(statement).err()?;
        let error = error.as_db_error().expect("the server answers");
        Some((error.code().code().to_owned(), error.message().to_owned()))
    };
    wait_for("reads end", Duration::from_secs(30), || {
        refusal(&mut reader, "SELECT a FROM t").is_some()
    });
    assert!(
        since.elapsed() > Duration::from_secs(5),
        "the answers ended early"
    );
    for statement in ["SELECT a FROM t", "COPY t TO STDOUT", "TABLE pg_class"] {
        let (code, message) = refusal(&mut reader, statement).expect("a refusal");
        assert_eq!(code, "57P03", "{message}");
        assert!(message.contains("no write quorum of storage nodes"), "{message}");
    }
    assert!(refusal(&mut in_transaction, "FETCH c").is_some());
    sql::execute(&mut reader, "SET pg_quorum.stale_reads_timeout = 0");
    assert_eq!(sql::value(&mut reader, "SELECT a FROM t"), "7", "told otherwise");
    sql::execute(&mut reader, "RESET pg_quorum.stale_reads_timeout");
    [0, 2, 4].into_iter().for_each(|index| cluster.start_node(index));
    wait_for("reads come back", Duration::from_secs(60), || {
        refusal(&mut reader, "SELECT a FROM t").is_none()
    });
}

/// When a session is canceled, stock PostgreSQL stops waiting for a synchronous standby, raises a warning, and makes
/// the transaction visible. Here, that would show and acknowledge a transaction that a failover may take back.
#[test]
fn ending_a_session_whose_commit_waits_acknowledges_nothing_and_shows_nothing() {
    let mut cluster = Cluster::start("waiting-commit");
    sql::execute(&mut cluster.connect(), "CREATE TABLE t (a int)");
    let mut observer = cluster.connect();
    for index in [1, 2, 4] {
        cluster.kill_node(index);
    }
    let cancelled = Waiting::begin(&cluster, &mut observer, 1);
    let terminated = Waiting::begin(&cluster, &mut observer, 2);
    sql::execute(
        &mut observer,
        &format!("SELECT pg_cancel_backend({})", cancelled.pid),
    );
    sql::execute(
        &mut observer,
        &format!("SELECT pg_terminate_backend({})", terminated.pid),
    );
    kill(cancelled.pid, Signal::INT);
    let watched_since = Instant::now();
    while watched_since.elapsed() < Duration::from_secs(3) {
        assert_eq!(
            sql::value(&mut observer, "SELECT count(*) FROM t"),
            "0",
            "not durable, and visible"
        );
        assert!(!cancelled.has_ended(), "the cancelled COMMIT returned");
        assert!(!terminated.has_ended(), "the terminated COMMIT returned");
        std::thread::sleep(Duration::from_millis(100));
    }
    cluster.start_node(1);
    // Once it is durable, a COMMIT has happened. Reporting success and ending the connection are both correct.
    cancelled.thread.join().expect("the cancelled client");
    terminated.thread.join().expect("the terminated client");
    wait_for(
        "both rows are visible when they are durable",
        Duration::from_secs(30),
        || sql::value(&mut observer, "SELECT count(*) FROM t") == "2",
    );
}

/// A client whose COMMIT waits for the quorum.
struct Waiting {
    pid: u32,
    thread: std::thread::JoinHandle<()>,
}

impl Waiting {
    fn begin(cluster: &Cluster, observer: &mut Client, value: i32) -> Waiting {
        let mut client = cluster.connect();
        let pid = sql::backend_pid(&mut client);
        let thread = std::thread::spawn(move || {
            // Either outcome is correct. The test only checks when it arrives.
            let _ = client.batch_execute(&format!("INSERT INTO t VALUES ({value})"));
        });
        wait_for("the COMMIT waits for the quorum", Duration::from_secs(30), || {
            let wait = format!("SELECT coalesce(wait_event, '') FROM pg_stat_activity WHERE pid = {pid}");
            sql::value(observer, &wait) == "SyncRep"
        });
        Waiting { pid, thread }
    }

    fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }
}

/// The same wait guards COMMIT PREPARED and PREPARE TRANSACTION, and `synchronous_commit = local` does not avoid it.
/// Neither does `off` for what stock PostgreSQL flushes in any case, nor for functions that report to others what is
/// safe.
#[test]
fn no_kind_of_commit_is_acknowledged_without_a_quorum() {
    let mut cluster = Cluster::start_with(
        "commit-kinds",
        pg_quorum_tests::cluster::Plan {
            settings: deployment::Settings::default()
                .with("max_prepared_transactions", 10)
                .with("track_commit_timestamp", "on"),
            ..Default::default()
        },
    );
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "CREATE TABLE t (a int); CREATE TABLE dropped (a int); SELECT pg_replication_origin_create('upstream')",
    );
    background::install(&cluster);
    for name in ["one", "three", "five"] {
        sql::execute(
            &mut client,
            &format!("BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION '{name}'"),
        );
    }
    for index in [0, 2, 5] {
        cluster.kill_node(index);
    }
    let statements = [
        ("on", "COMMIT PREPARED 'one'"),
        ("on", "BEGIN; INSERT INTO t VALUES (2); PREPARE TRANSACTION 'two'"),
        ("local", "INSERT INTO t VALUES (3)"),
        ("off", "COMMIT PREPARED 'three'"),
        (
            "off",
            "BEGIN; INSERT INTO t VALUES (4); PREPARE TRANSACTION 'four'",
        ),
        ("off", "CREATE DATABASE d"),
        ("off", "DROP TABLE dropped"),
        (
            "off",
            "SELECT pg_replication_origin_session_setup('upstream'); \
             BEGIN; SELECT pg_replication_origin_xact_setup('0/AA00', now()); INSERT INTO t VALUES (5); COMMIT",
        ),
        ("off", "SELECT pg_replication_origin_progress('upstream', true)"),
        (
            "on",
            "SELECT pg_sleep(1); SELECT pg_xact_commit_timestamp(backend_xid) FROM pg_stat_activity",
        ),
        ("on", "SELECT pg_sleep(1); SELECT pg_last_committed_xact()"),
        ("on", "SELECT run_in_worker('INSERT INTO t VALUES (6)')"),
        ("on", "SELECT commit_prepared_in_worker('five')"),
    ];
    let can_flush_messages = cluster.server.binaries.major >= types::PgMajor::V17;
    let messages = [
        ("on", "SELECT pg_logical_emit_message(false, '', 'x'::text, true)"),
        (
            "on",
            "SELECT pg_logical_emit_message(false, '', 'x'::bytea, true)",
        ),
    ];
    let threads: Vec<_> = statements
        .into_iter()
        .chain(messages.into_iter().filter(|_| can_flush_messages))
        .map(|(level, statement)| {
            let mut client = cluster.connect();
            sql::execute(&mut client, &format!("SET synchronous_commit = {level}"));
            (
                statement,
                std::thread::spawn(move || sql::execute(&mut client, statement)),
            )
        })
        .collect();
    std::thread::sleep(Duration::from_secs(3));
    for (statement, thread) in &threads {
        assert!(
            !thread.is_finished(),
            "acknowledged without a quorum: {statement}"
        );
    }
    cluster.start_node(2);
    for (_, thread) in threads {
        thread
            .join()
            .expect("the statement succeeds once there is a quorum");
    }
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM t"), "6");
}

/// NOTIFY takes a lock that the whole cluster shares, and keeps it until its commit is durable. Sessions that wait for
/// that lock have not committed yet.
#[test]
fn a_session_that_can_still_abort_ends_when_it_is_told() {
    let mut cluster = Cluster::start("abortable");
    let mut observer = cluster.connect();
    sql::execute(&mut observer, "CREATE TABLE t (value int)");
    let mut sessions: Vec<_> = (0..3).map(|_| cluster.connect()).collect();
    (0..3).for_each(|index| cluster.kill_node(index));
    let notify = |value: i32| format!("BEGIN; INSERT INTO t VALUES ({value}); NOTIFY c; COMMIT");
    let waits_for = |observer: &mut Client, event: &str, sessions: &str| {
        wait_for(event, Duration::from_secs(30), || {
            let count = format!("SELECT count(*) FROM pg_stat_activity WHERE wait_event = '{event}'");
            sql::value(observer, &count) == sessions
        });
    };
    let mut first = cluster.connect();
    let statement = notify(0);
    let first = std::thread::spawn(move || sql::execute(&mut first, &statement));
    waits_for(&mut observer, "SyncRep", "1");
    sql::execute(&mut sessions[0], "SET lock_timeout = '1s'");
    let pids: Vec<String> = sessions
        .iter_mut()
        .map(|session| sql::value(session, "SELECT pg_backend_pid()"))
        .collect();
    let others: Vec<_> = (1..)
        .zip(sessions)
        .map(|(value, mut session)| {
            let statement = notify(value);
            std::thread::spawn(move || session.batch_execute(&statement).expect_err("it is ended"))
        })
        .collect();
    wait_for("one has run out of time", Duration::from_secs(30), || {
        others[0].is_finished()
    });
    waits_for(&mut observer, "object", "2");
    sql::execute(&mut observer, &format!("SELECT pg_cancel_backend({})", pids[1]));
    sql::execute(
        &mut observer,
        &format!("SELECT pg_terminate_backend({})", pids[2]),
    );
    let codes: Vec<String> = others
        .into_iter()
        .map(|session| {
            wait_for("the session ends", Duration::from_secs(5), || {
                session.is_finished()
            });
            let error = session.join().expect("a client");
            // If a FATAL error and the end of the connection arrive together, the client library reports only the latter.
            let closed = SqlState::ADMIN_SHUTDOWN;
            let code = error.code().or(error.is_closed().then_some(&closed));
            code.expect("the server's word").code().to_owned()
        })
        .collect();
    assert_eq!(codes, ["55P03", "57014", "57P01"]);
    assert!(!first.is_finished(), "acknowledged without a quorum");
    (0..3).for_each(|index| cluster.start_node(index));
    first.join().expect("it commits when there is a quorum");
    assert_eq!(
        sql::value(&mut observer, "SELECT string_agg(value::text, ' ') FROM t"),
        "0"
    );
}

/// The worker's signal handler ends it immediately, wherever it is. A FATAL in the middle of a commit would be a PANIC.
#[test]
fn a_worker_that_is_terminated_in_its_commit_takes_no_server_with_it() {
    let cluster = Cluster::start("terminated-worker");
    background::install(&cluster);
    let mut observer = cluster.connect();
    sql::execute(&mut observer, "CREATE TABLE t (a int)");
    let postmaster_started = sql::value(&mut observer, "SELECT pg_backend_pid()");
    (0..3).for_each(|index| cluster.pause_node(index));
    let mut client = cluster.connect();
    let worker = std::thread::spawn(move || {
        sql::execute(&mut client, "SELECT run_in_worker('INSERT INTO t VALUES (1)')")
    });
    let pid = "SELECT coalesce(max(pid), 0) FROM pg_stat_activity WHERE backend_type = 'test worker' AND wait_event = 'SyncRep'";
    wait_for("the worker's commit waits", Duration::from_secs(30), || {
        sql::value(&mut observer, pid) != "0"
    });
    let pid = sql::value(&mut observer, pid);
    sql::execute(&mut observer, &format!("SELECT pg_terminate_backend({pid})"));
    std::thread::sleep(Duration::from_millis(500));
    assert!(!worker.is_finished(), "its commit is not durable");
    (0..3).for_each(|index| cluster.resume_node(index));
    worker.join().expect("the worker ends");
    assert_eq!(sql::value(&mut observer, "SELECT count(*) FROM t"), "1");
    assert_eq!(
        sql::value(&mut observer, "SELECT pg_backend_pid()"),
        postmaster_started
    );
    assert!(!cluster.server_log().contains("PANIC"));
}
