//! Read replicas: stock hot standbys whose pages come from the volume that their writer writes to.

use std::time::{Duration, Instant};

use deployment::{Server, Settings, ShutdownMode, Signal};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::replica::{catch_up, content, counter, wait_until};
use pg_quorum_tests::{sql, wait_for};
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

/// Redo reads the visibility map of a truncated table before the replica opens.
#[test]
fn a_replica_whose_processes_restart_replays_a_truncation() {
    let (cluster, replica) = with_replica("replica-truncation", Settings::default());
    let (mut writer, mut reader) = (cluster.connect(), sql::connect(&replica.uri()));
    execute_each(
        &mut writer,
        "CREATE TABLE t AS SELECT generate_series(1, 10000) AS a; VACUUM t; DELETE FROM t WHERE a > 500; VACUUM t",
    );
    assert_eq!(
        sql::value(&mut writer, "SELECT pg_relation_size('t') / 8192"),
        "3"
    );
    catch_up(&mut writer, &mut reader);
    let backend = sql::value(&mut reader, "SELECT pg_backend_pid()");
    let mut witness = sql::connect(&replica.uri());
    deployment::kill(backend.parse().expect("a process"), Signal::KILL);
    wait_for("the sessions have ended", Duration::from_secs(60), || {
        witness.batch_execute("SELECT 1").is_err()
    });
    wait_for("the replica opens", Duration::from_secs(60), || {
        let count = Client::connect(&replica.uri(), NoTls)
            .and_then(|mut reader| reader.query_one("SELECT count(*) FROM t", &[]));
        count.is_ok_and(|row| row.get::<_, i64>(0) == 500)
    });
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

#[test]
fn a_replica_reads_pages_from_its_files_until_the_log_changes_them() {
    let settings = Settings::default()
        .with("shared_buffers", "1MB")
        .with("autovacuum", "off");
    let plan = Plan {
        settings,
        initdb: vec!["--data-checksums"],
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("replica-cache", plan);
    let mut writer = cluster.connect();
    execute_each(
        &mut writer,
        "CREATE EXTENSION pg_quorum; CREATE TABLE t WITH (fillfactor = 10) AS \
         SELECT a, repeat('x', 900) AS b FROM generate_series(1, 1000) a; VACUUM t",
    );
    let replica = cluster.create_replica();
    replica.start().unwrap_or_else(|error| panic!("{error:#}"));
    let mut reader = sql::connect(&replica.uri());
    // Compares the table after a change. Returns how many hundreds of pages the replica has fetched for that.
    let mut fetched_after = |reader: &mut Client, change: &str| {
        const SUM: &str = "SELECT sum(a) FROM t";
        execute_each(&mut writer, change);
        let expected = sql::value(&mut writer, SUM);
        catch_up(&mut writer, reader);
        let before = counter(reader, "pages_fetched");
        assert_eq!(sql::value(reader, SUM), expected, "after {change}");
        (counter(reader, "pages_fetched") - before) / 100
    };
    assert!(fetched_after(&mut reader, "") >= 9);
    assert_eq!(fetched_after(&mut reader, ""), 0);
    assert_eq!(
        fetched_after(&mut reader, "UPDATE t SET a = -a WHERE a % 50 = 0"),
        0
    );
    fetched_after(
        &mut reader,
        "DELETE FROM t WHERE abs(a) > 10; VACUUM t; INSERT INTO t SELECT 7, repeat('y', 900) FROM generate_series(1, 990)",
    );
    sql::execute(&mut reader, "SELECT quorum.drop_cache()");
    assert!(fetched_after(&mut reader, "") >= 8);
    execute_each(
        &mut reader,
        "SELECT quorum.drop_cache(); SELECT quorum.prewarm('t')",
    );
    assert_eq!(fetched_after(&mut reader, ""), 0);

    // The file system loses the pages.
    let path = sql::value(
        &mut reader,
        "SELECT current_setting('data_directory') || '/' || pg_relation_filepath('t')",
    );
    let bytes = std::fs::read(&path).expect("read the table's file").len();
    std::fs::write(&path, vec![0; bytes]).expect("overwrite the table's file");
    assert!(fetched_after(&mut reader, "") >= 8);

    // The pages of a dropped database no longer count.
    fetched_after(&mut reader, "CREATE DATABASE other");
    let cached = sql::value(&mut reader, "SELECT cached FROM quorum.cache");
    sql::execute(
        &mut sql::connect(&replica.database_uri("other")),
        "TABLE pg_proc; TABLE pg_attribute",
    );
    let has_grown = format!("SELECT cached > {cached} + 100 * 8192 FROM quorum.cache");
    assert_eq!(sql::value(&mut reader, &has_grown), "t");
    fetched_after(&mut reader, "DROP DATABASE other");
    assert_eq!(sql::value(&mut reader, &has_grown), "f");

    execute_each(
        &mut reader,
        "ALTER SYSTEM SET pg_quorum.cache_size = '4MB'; SELECT pg_reload_conf()",
    );
    wait_until(&mut reader, "SELECT cached <= 4 << 20 FROM quorum.cache");
    assert!(fetched_after(&mut reader, "") >= 3);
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
