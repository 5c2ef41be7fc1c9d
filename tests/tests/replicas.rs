//! Read replicas: stock hot standbys whose pages come from the volume that their writer writes to.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::Scope;
use std::time::{Duration, Instant};

use deployment::{Server, Settings, ShutdownMode, Signal};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::{is_full, sql, wait_for};
use postgres::error::SqlState;
use postgres::{Client, NoTls};

/// Every kind of index on a table whose balances always add up to zero.
const ACCOUNTS: &str = "\
    CREATE TABLE accounts (id int PRIMARY KEY, branch int, balance int, place point, tags int[], note text); \
    INSERT INTO accounts SELECT g, g % 100, 0, point(g % 200, g / 200), ARRAY[g % 50, g % 7], md5(g::text) \
        FROM generate_series(1, 20000) g; \
    CREATE INDEX by_branch ON accounts (branch); CREATE INDEX by_note ON accounts USING hash (note); \
    CREATE INDEX by_tags ON accounts USING gin (tags); CREATE INDEX by_place ON accounts USING gist (place); \
    CREATE INDEX by_point ON accounts USING spgist (place); CREATE INDEX by_range ON accounts USING brin (id); \
    CREATE SEQUENCE s; VACUUM ANALYZE accounts";

fn execute_each(client: &mut Client, statements: &str) {
    for statement in statements.split("; ") {
        sql::execute(client, statement);
    }
}

/// Starts a cluster with its writer, and a replica of it.
fn with_replica(name: &str, settings: Settings) -> (Cluster, Server) {
    let plan = Plan {
        settings,
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with(name, plan);
    execute_each(&mut cluster.connect(), ACCOUNTS);
    let replica = cluster.create_replica();
    replica.start().unwrap_or_else(|error| panic!("{error:#}"));
    (cluster, replica)
}

/// Waits until the replica shows everything that the writer has committed.
fn catch_up(writer: &mut Client, replica: &mut Client) {
    let end = sql::value(writer, "SELECT pg_current_wal_insert_lsn()");
    let wait = format!("SELECT quorum.wait_for_lsn('{end}', '30 s')");
    loop {
        match replica.query_one(&wait, &[]) {
            Ok(row) => return assert!(row.get::<_, bool>(0), "the replica is not at {end}"),
            // The statement has a snapshot, as every statement.
            Err(error) => assert_is_conflict(&error),
        }
    }
}

/// Checks that a statement was canceled because it was in the way of redo.
fn assert_is_conflict(error: &postgres::Error) {
    let message = sql::message(error);
    assert!(message.contains("conflict with recovery"), "{message}");
}

/// Returns checksums of all tables of the schema `public`.
fn content(client: &mut Client) -> Vec<String> {
    let tables = client
        .query("SELECT relname::text FROM pg_class WHERE relkind = 'r' AND relpersistence = 'p' AND relnamespace = 'public'::regnamespace ORDER BY 1", &[])
        .expect("list tables");
    let tables = tables.iter().map(|row| row.get::<_, String>(0));
    tables
        .map(|table| {
            let sum = format!("SELECT md5(string_agg(md5(t::text), '' ORDER BY t::text)) FROM {table} t");
            format!("{table}: {}", sql::value(client, &sum))
        })
        .collect()
}

fn counter(client: &mut Client, name: &str) -> u64 {
    let query = format!("SELECT value FROM quorum.counters() WHERE name = '{name}'");
    sql::value(client, &query).parse().expect("a number")
}

#[test]
fn a_replica_shows_what_its_writer_has_committed() {
    let (mut cluster, replica) = with_replica(
        "replica",
        Settings::default().with("max_prepared_transactions", "5"),
    );
    let mut writer = cluster.connect();
    sql::execute(&mut writer, "CREATE EXTENSION pg_quorum");
    let mut reader = sql::connect(&replica.uri());
    assert_eq!(sql::value(&mut reader, "SELECT pg_is_in_recovery()"), "t");
    assert_eq!(sql::value(&mut reader, "SELECT count(*) FROM accounts"), "20000");
    let elsewhere = cluster.layout.computes().join("elsewhere");
    cluster
        .server
        .account
        .create_dir(&elsewhere)
        .expect("create a directory");
    // Each step changes files in another way.
    let steps = [
        "CREATE TABLE t AS SELECT g AS a, repeat('x', 500) AS b FROM generate_series(1, 10000) g",
        "DELETE FROM t WHERE a > 100",
        "VACUUM t",
        "INSERT INTO t SELECT g, 'new' FROM generate_series(1, 5000) g",
        "CREATE INDEX ON t (a)",
        "BEGIN; TRUNCATE t; INSERT INTO t VALUES (1, 'after'); COMMIT",
        "VACUUM FULL accounts",
        "CREATE UNLOGGED TABLE u AS SELECT 1",
        &format!("CREATE TABLESPACE elsewhere LOCATION '{}'", elsewhere.display()),
        "ALTER TABLE t SET TABLESPACE elsewhere",
        "CREATE DATABASE other",
        "ALTER DATABASE other SET TABLESPACE elsewhere",
        "BEGIN; INSERT INTO t VALUES (2, 'prepared'); PREPARE TRANSACTION 'p'",
        "COMMIT PREPARED 'p'",
        "SELECT nextval('s'); DROP INDEX by_tags; CHECKPOINT",
    ];
    for step in steps {
        for statement in step.split("; ") {
            sql::execute(&mut writer, statement);
        }
        catch_up(&mut writer, &mut reader);
        assert_eq!(content(&mut reader), content(&mut writer), "after {step}");
    }
    let mut other = sql::connect(&replica.database_uri("other"));
    assert_eq!(sql::value(&mut other, "SELECT count(*) > 0 FROM pg_class"), "t");
    drop(other);
    // Both servers are on this machine, and use the same location.
    sql::execute(&mut writer, "DROP DATABASE other");
    catch_up(&mut writer, &mut reader);
    assert_eq!(content(&mut reader), content(&mut writer));
    assert!(counter(&mut reader, "records_passed_over") > 0);
    assert!(counter(&mut reader, "records_replayed") > 0);

    // Everything is as before after a stop, a crash and a promotion that is refused.
    let refused = reader
        .batch_execute("SELECT pg_promote()")
        .expect_err("no promotion");
    assert!(
        sql::message(&refused).contains("quorumctl failover"),
        "{}",
        sql::message(&refused)
    );
    replica.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    sql::execute(&mut writer, "INSERT INTO t VALUES (3, 'meanwhile')");
    replica.start().unwrap_or_else(|error| panic!("{error:#}"));
    replica.kill_everything().expect("kill the replica");
    replica.start().unwrap_or_else(|error| panic!("{error:#}"));
    let mut reader = sql::connect(&replica.uri());
    catch_up(&mut writer, &mut reader);
    assert_eq!(content(&mut reader), content(&mut writer));

    // The writer's next start, under a new epoch, does not disturb the replica.
    drop(writer);
    cluster.server.kill_everything().expect("kill the writer");
    assert_eq!(sql::value(&mut reader, "SELECT sum(balance) FROM accounts"), "0");
    cluster.start_server();
    let mut writer = cluster.connect();
    sql::execute(
        &mut writer,
        "INSERT INTO t VALUES (4, 'later'); UPDATE accounts SET note = note || 'x' WHERE id < 50",
    );
    catch_up(&mut writer, &mut reader);
    assert_eq!(content(&mut reader), content(&mut writer));

    // The replica becomes the writer.
    let expected = content(&mut writer);
    drop((writer, reader));
    cluster.server.kill_everything().expect("kill the writer");
    cluster.fail_over_to(replica);
    let mut writer = cluster.connect();
    assert_eq!(content(&mut writer), expected);
    sql::execute(&mut writer, "INSERT INTO t VALUES (5, 'promoted')");
}

/// Queries that must give the same answer in one snapshot, whatever plan they have.
const PAIRS: [(&str, &str); 6] = [
    ("branch = 7", "branch + 0 = 7"),
    ("tags @> ARRAY[3, 5]", "3 = ANY (tags) AND 5 = ANY (tags)"),
    (
        "place <@ box '(10,10),(40,40)'",
        "place[0] BETWEEN 10 AND 40 AND place[1] BETWEEN 10 AND 40",
    ),
    ("id BETWEEN 1000 AND 1500", "id + 0 BETWEEN 1000 AND 1500"),
    ("note = md5('77')", "note || '' = md5('77')"),
    ("id > 0", "id + 0 > 0"),
];

/// How many snapshots a busy replica must at least have answered, and how much longer than planned that may take.
const LEAST_CHECKS: u64 = 20;
const PATIENCE: Duration = Duration::from_secs(120);

/// The replica has few buffers, so pages come and go while redo changes them. `wal_consistency_checking` adds an image of
/// each changed page to the log, and the replica compares it with its own page after every record.
#[test]
fn a_busy_replica_agrees_with_its_writer() {
    let settings = Settings::default()
        .with("wal_consistency_checking", "all")
        .with("autovacuum_naptime", "1")
        .with("max_standby_streaming_delay", "1s")
        .with("shared_buffers", "2MB");
    let (cluster, replica) = with_replica("busy-replica", settings);
    sql::execute(&mut cluster.connect(), "CREATE EXTENSION pg_quorum");
    let is_over = AtomicBool::new(false);
    let checks = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for seed in 0..2 {
            transfer(scope, &cluster.server, seed, &is_over);
        }
        maintain(scope, &cluster.server, &is_over);
        for seed in 0..2 {
            check_snapshots(scope, &replica, seed, &is_over, &checks);
        }
        let began = Instant::now();
        let least = Duration::from_secs(if is_full() { 1800 } else { 20 });
        // On a slow machine, the checks need more time.
        while began.elapsed() < least
            || checks.load(Ordering::Relaxed) <= LEAST_CHECKS && began.elapsed() < least + PATIENCE
        {
            std::thread::sleep(Duration::from_millis(100));
        }
        is_over.store(true, Ordering::Relaxed);
    });
    let mut writer = cluster.connect();
    let end = sql::value(&mut writer, "SELECT pg_current_wal_insert_lsn()");
    let is_there = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
    wait_for("the replica has caught up", Duration::from_secs(300), || {
        let row =
            Client::connect(&replica.uri(), NoTls).and_then(|mut client| client.query_one(&is_there, &[]));
        row.is_ok_and(|row| row.get(0))
    });
    // Over a long time, the replica may fall so far behind that it loses its position. It has no other reason to crash.
    let log = std::fs::read_to_string(&replica.log).expect("read the replica's log");
    let count = |text| log.matches(text).count();
    let attaches = count("it attaches again at the end of the volume");
    assert_eq!(count("was terminated by signal"), attaches, "{log}");
    let mut reader = sql::connect(&replica.uri());
    assert_eq!(content(&mut reader), content(&mut writer));
    assert!(
        checks.load(Ordering::Relaxed) > LEAST_CHECKS,
        "only {checks:?} snapshots were checked"
    );
    let counts = [
        "records_passed_over",
        "records_replayed_in_part",
        "records_replayed",
    ];
    let counts = counts.map(|name| counter(&mut reader, name));
    println!("{checks:?} snapshots; records passed over, replayed in part, replayed: {counts:?}");
    // The counters begin again with each attach.
    assert!(attaches > 0 || counts.iter().all(|count| *count > 1000));
    drop((writer, reader));
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
}

/// Moves money between accounts, and accounts between pages.
fn transfer<'scope>(
    scope: &'scope Scope<'scope, '_>,
    server: &Server,
    seed: u32,
    is_over: &'scope AtomicBool,
) {
    let mut client = sql::connect(&server.uri());
    scope.spawn(move || {
        sql::value(&mut client, &format!("SELECT setseed({seed} / 10.0)"));
        while !is_over.load(Ordering::Relaxed) {
            let statements = "DO $$ DECLARE a int := 1 + random() * 19998; b int := 1 + random() * 19998; m int := random() * 100; \
                BEGIN \
                    UPDATE accounts SET balance = balance - m, branch = random() * 100, note = md5(random()::text) WHERE id = least(a, b); \
                    UPDATE accounts SET balance = balance + m, place = point(random() * 200, random() * 100), \
                        tags = ARRAY[(random() * 50)::int, 3, 5] WHERE id = greatest(a, b); \
                    IF a = b THEN NULL; ELSIF m < 5 THEN \
                        WITH gone AS (DELETE FROM accounts WHERE id = a RETURNING *) INSERT INTO accounts SELECT * FROM gone; \
                    END IF; \
                END $$";
            // Two clients may wait for each other's rows.
            if let Err(error) = client.batch_execute(statements) {
                assert_eq!(error.code(), Some(&SqlState::T_R_DEADLOCK_DETECTED), "{error}");
            }
        }
    });
}

fn maintain<'scope>(scope: &'scope Scope<'scope, '_>, server: &Server, is_over: &'scope AtomicBool) {
    let mut client = sql::connect(&server.uri());
    scope.spawn(move || {
        let steps = [
            "VACUUM accounts",
            "CREATE TABLE scratch AS SELECT g, repeat('y', 200) AS b FROM generate_series(1, 20000) g",
            "DELETE FROM scratch WHERE g > 10",
            "VACUUM scratch",
            "DROP TABLE scratch",
            "REINDEX INDEX CONCURRENTLY by_branch",
            "CHECKPOINT",
        ];
        for step in steps.iter().cycle() {
            if is_over.load(Ordering::Relaxed) {
                return sql::execute(&mut client, "DROP TABLE IF EXISTS scratch");
            }
            sql::execute(&mut client, step);
        }
    });
}

/// Compares the answers of different plans in one snapshot. A query may be canceled because of a conflict with recovery.
fn check_snapshots<'scope>(
    scope: &'scope Scope<'scope, '_>,
    server: &Server,
    seed: usize,
    is_over: &'scope AtomicBool,
    checks: &'scope AtomicU64,
) {
    let uri = server.uri();
    scope.spawn(move || {
        let mut client = sql::connect(&uri);
        for (by_index, by_scan) in PAIRS.iter().cycle().skip(seed * 3) {
            if is_over.load(Ordering::Relaxed) {
                return;
            }
            match compare(&mut client, by_index, by_scan) {
                Ok(()) => {
                    checks.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) => {
                    if !client.is_closed() {
                        assert_is_conflict(&error);
                    }
                    while client.is_closed() && !is_over.load(Ordering::Relaxed) {
                        std::thread::sleep(Duration::from_millis(100));
                        client = Client::connect(&uri, NoTls).unwrap_or(client);
                    }
                }
            }
        }
    });
}

fn compare(client: &mut Client, by_index: &str, by_scan: &str) -> Result<(), postgres::Error> {
    let mut snapshot = client
        .build_transaction()
        .isolation_level(postgres::IsolationLevel::RepeatableRead)
        .read_only(true)
        .start()?;
    let sum: i64 = snapshot
        .query_one("SELECT sum(balance) FROM accounts", &[])?
        .get(0);
    assert_eq!(sum, 0, "a transaction is visible in part");
    let mut count = |condition: &str, may_scan: bool| -> Result<i64, postgres::Error> {
        // A scan of an index in place of the table would fetch a page for each row.
        snapshot.batch_execute(&format!(
            "SET LOCAL enable_seqscan = {may_scan}; SET LOCAL enable_indexonlyscan = {}",
            !may_scan
        ))?;
        let query = format!("SELECT count(*) FROM accounts WHERE {condition}");
        Ok(snapshot.query_one(&query, &[])?.get(0))
    };
    let (indexed, scanned) = (count(by_index, false)?, count(by_scan, true)?);
    assert_eq!(indexed, scanned, "{by_index}");
    snapshot.commit()
}

/// The replica has cached the visibility map of a table, but not the table.
#[test]
fn a_vacuum_of_a_table_that_is_not_cached_fetches_no_pages() {
    let (cluster, replica) = with_replica("vacuumed-replica", Settings::default());
    let mut writer = cluster.connect();
    let mut reader = sql::connect(&replica.uri());
    execute_each(
        &mut writer,
        "CREATE EXTENSION pg_quorum; CREATE TABLE t WITH (autovacuum_enabled = off) AS \
         SELECT g AS a, repeat('x', 1000) AS b FROM generate_series(1, 20000) g; CREATE INDEX ON t (a); VACUUM t",
    );
    catch_up(&mut writer, &mut reader);
    replica.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    replica.start().unwrap_or_else(|error| panic!("{error:#}"));
    let mut reader = sql::connect(&replica.uri());
    sql::execute(
        &mut reader,
        "SET enable_seqscan = off; SET enable_bitmapscan = off",
    );
    assert_eq!(
        sql::value(&mut reader, "SELECT count(*) FROM t WHERE a < 100"),
        "99"
    );
    let before = counter(&mut reader, "pages_fetched");
    sql::execute(&mut writer, "DELETE FROM t WHERE a % 7 = 0 AND a > 100");
    sql::execute(&mut writer, "VACUUM t");
    catch_up(&mut writer, &mut reader);
    let fetched = counter(&mut reader, "pages_fetched") - before;
    assert!(
        fetched < 300,
        "{fetched} pages were fetched for a table of 2857 pages"
    );
    assert!(counter(&mut reader, "records_replayed_in_part") > 2000);
    assert_eq!(sql::value(&mut reader, "SELECT count(*) FROM t"), "17157");
}

/// A replica that does not replay must not hold its writer back.
#[test]
fn a_paused_replica_does_not_stop_the_writer() {
    let (cluster, replica) = with_replica("paused-replica", Settings::default());
    let mut writer = cluster.connect();
    sql::execute(&mut writer, "CREATE EXTENSION pg_quorum");
    let mut reader = sql::connect(&replica.uri());
    catch_up(&mut writer, &mut reader);
    sql::execute(&mut reader, "SELECT pg_wal_replay_pause()");
    let before = content(&mut reader);
    let since = Instant::now();
    while since.elapsed() < Duration::from_secs(5) {
        sql::execute(
            &mut writer,
            "UPDATE accounts SET note = md5(note) WHERE id % 10 = 0",
        );
    }
    assert_eq!(content(&mut reader), before);
    sql::execute(&mut reader, "SELECT pg_wal_replay_resume()");
    catch_up(&mut writer, &mut reader);
    assert_eq!(content(&mut reader), content(&mut writer));
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
}

/// The replica's machine is suspended, for example, and the nodes no longer keep the volume as it was. Redo is paused, so it
/// cannot reach a position that the nodes have.
#[test]
fn a_replica_that_has_lost_its_position_attaches_again() {
    let (cluster, replica) = with_replica("lost-position", Settings::default());
    let mut writer = cluster.connect();
    sql::execute(&mut writer, "CREATE EXTENSION pg_quorum");
    let mut reader = sql::connect(&replica.uri());
    catch_up(&mut writer, &mut reader);
    sql::execute(&mut reader, "SELECT pg_wal_replay_pause()");
    replica.signal_everything(Signal::STOP);
    sql::execute(&mut writer, "UPDATE accounts SET note = 'later'");
    let end: u64 = sql::value(&mut writer, "SELECT pg_current_wal_insert_lsn() - '0/0'")
        .parse()
        .expect("a number");
    wait_for("the nodes have moved on", Duration::from_secs(120), || {
        cluster.status().iter().all(|node| node.applied_lsn >= end)
    });
    replica.signal_everything(Signal::CONT);
    wait_for("the replica ends its sessions", Duration::from_secs(60), || {
        reader.batch_execute("SELECT 1").is_err()
    });
    let log = std::fs::read_to_string(&replica.log).expect("read the replica's log");
    assert!(
        log.contains("it attaches again at the end of the volume"),
        "{log}"
    );
    wait_for("the replica answers again", Duration::from_secs(60), || {
        Client::connect(&replica.uri(), NoTls).is_ok()
    });
    let mut reader = sql::connect(&replica.uri());
    catch_up(&mut writer, &mut reader);
    assert_eq!(content(&mut reader), content(&mut writer));
}
