//! Sessions that are in the way of redo (031).

use deployment::Settings;
use pg_quorum_tests::replica::{catch_up, wait_until};
use pg_quorum_tests::{sql, wait_for};
use postgres::Client;

use crate::recovery::pair::{PATIENCE, Pair, assert_contains, failure, set, wait_for_log};

#[test]
fn sessions_that_conflict_with_redo_are_canceled() {
    let pair = Pair::start_with(
        "conflicts",
        &Settings::default()
            .with("max_standby_streaming_delay", "200ms")
            .with("deadlock_timeout", "10ms"),
    );
    a_snapshot_conflicts_even_if_the_page_is_not_cached(&pair);
    a_pin_conflicts(&pair);
    a_lock_conflicts(&pair);
    a_temporary_file_conflicts(&pair);
    a_session_in_a_dropped_database_ends(&pair);
    set(&pair.replica, "max_standby_streaming_delay", "-1");
    a_deadlock_with_redo_is_found(&pair);
    feedback_keeps_the_rows_of_a_snapshot(&pair);
}

/// Returns a session on the replica with an open transaction.
fn begin(pair: &Pair, statements: &str) -> Client {
    pair.catch_up();
    let mut reader = pair.reader();
    sql::execute(
        &mut reader,
        &format!("BEGIN ISOLATION LEVEL REPEATABLE READ; {statements}"),
    );
    reader
}

/// Checks that redo ends the session because of the writer's statements, and counts that as this kind of conflict.
fn assert_conflict(pair: &Pair, mut reader: Client, statements: &str, kind: &str) {
    let count = format!("SELECT sum(confl_{kind}) FROM pg_stat_database_conflicts");
    // Opened first, because the start of a session can conflict, too.
    let mut observer = pair.reader();
    let before = sql::value(&mut observer, &count);
    pair.write(statements);
    pair.write("SELECT pg_logical_emit_message(true, 'flush', '')");
    wait_for("redo ends the session", PATIENCE, || {
        reader.batch_execute("").is_err()
    });
    drop(reader);
    catch_up(&mut pair.cluster.connect(), &mut observer);
    wait_until(&mut observer, &format!("SELECT ({count}) > {before}"));
}

/// PostgreSQL's redo, which finds conflicts, never sees these records.
fn a_snapshot_conflicts_even_if_the_page_is_not_cached(pair: &Pair) {
    pair.write("CREATE TABLE cold WITH (vacuum_truncate = off) AS SELECT generate_series(1, 100) AS a");
    for change in ["DELETE FROM cold", "INSERT INTO cold VALUES (1)"] {
        let reader = begin(pair, "SELECT 1");
        assert_conflict(pair, reader, &format!("{change}; VACUUM cold"), "snapshot");
    }
}

/// Leaves a row that a vacuum can remove without a conflict with any snapshot.
const ABORTED_ROW: &str = "BEGIN; INSERT INTO t VALUES (0); ROLLBACK";
const PIN: &str = "DECLARE c CURSOR FOR TABLE t; FETCH c";

fn a_pin_conflicts(pair: &Pair) {
    pair.write(&format!("INSERT INTO t VALUES (1), (2); {ABORTED_ROW}"));
    assert_conflict(pair, begin(pair, PIN), "VACUUM t", "bufferpin");
}

fn a_lock_conflicts(pair: &Pair) {
    assert_conflict(pair, begin(pair, "TABLE t"), "BEGIN; LOCK t; COMMIT", "lock");
}

fn a_temporary_file_conflicts(pair: &Pair) {
    pair.create_tablespace("spill");
    let reader = begin(
        pair,
        "SET temp_tablespaces = spill; SET work_mem = 64; DECLARE c CURSOR FOR SELECT * FROM generate_series(1, 50000); FETCH c",
    );
    assert_conflict(pair, reader, "DROP TABLESPACE spill", "tablespace");
}

fn a_session_in_a_dropped_database_ends(pair: &Pair) {
    pair.write("CREATE DATABASE dropped STRATEGY FILE_COPY");
    pair.catch_up();
    let mut reader = sql::connect(&pair.replica.database_uri("dropped"));
    pair.write("DROP DATABASE dropped");
    pair.catch_up();
    wait_for_log(&pair.replica, "database that must be dropped");
    assert!(reader.batch_execute("SELECT 1").is_err());
}

/// Redo waits for a pin whose session waits for a lock that redo holds.
fn a_deadlock_with_redo_is_found(pair: &Pair) {
    pair.write(&format!(
        "{ABORTED_ROW}; BEGIN; LOCK cold; PREPARE TRANSACTION 'lock'"
    ));
    let mut reader = begin(pair, PIN);
    pair.write("VACUUM t; SELECT pg_logical_emit_message(true, 'flush', '')");
    assert_contains(
        &failure(&mut reader, "SET statement_timeout = '2min'; TABLE cold"),
        "deadlock with recovery",
    );
    pair.write("ROLLBACK PREPARED 'lock'");
}

/// 001, 043 (vacuum horizon). The replica reads the pages only after the vacuum.
fn feedback_keeps_the_rows_of_a_snapshot(pair: &Pair) {
    pair.write("CREATE TABLE kept AS SELECT generate_series(1, 1000) AS a");
    let mut reader = begin(pair, "SELECT 1");
    set(&pair.replica, "hot_standby_feedback", "on");
    wait_until(
        &mut pair.cluster.connect(),
        "SELECT backend_xmin IS NOT NULL FROM pg_stat_replication",
    );
    pair.write("DELETE FROM kept; VACUUM kept");
    assert_eq!(pair.read("SELECT count(*) FROM kept"), "0");
    assert_eq!(sql::value(&mut reader, "SELECT count(*) FROM kept"), "1000");
}
