//! What a transcript of one session cannot show: other sessions, cancels, binary parameters, and where a statement runs.

use std::process::Command;
use std::thread;

use deployment::capture;
use pg_quorum_tests::sql::{backend_pid, cancel, connect, execute, message, value};
use postgres::Client;
use postgres::error::SqlState;
use postgres::fallible_iterator::FallibleIterator;
use postgres::types::{ToSql, Type};

use super::cases::run_cases;
use super::wire::{Protocol, Wire};
use crate::failovers::group::PATIENCE;
use crate::forwarding::rig::{Rig, code};

#[test]
fn sessions_on_a_replica_behave_as_sessions_on_the_writer() {
    run_cases!(
        "forwarding-sessions",
        only_what_needs_the_writer_moves_a_transaction,
        every_session_of_the_replica_sees_a_commit,
        advisory_locks_exclude_sessions_on_the_writer_until_their_session_ends,
        a_cancel_and_a_timeout_reach_the_companion,
        a_terminated_session_releases_its_locks,
        a_session_that_loses_its_companion_ends,
        a_deadlock_with_a_session_on_the_writer_is_detected,
        a_notification_reaches_listeners_at_the_commit,
        binary_parameters_and_results_are_exact,
        a_large_result_arrives_whole,
        a_portal_returns_its_rows_in_parts_and_writes_once,
        a_cursor_from_before_the_move_keeps_its_rows,
        explain_analyze_writes_on_the_writer_or_is_refused,
        turning_forwarding_off_does_not_split_a_transaction,
        idle_timeouts_count_the_sessions_time_and_not_the_companions,
        an_asynchronous_commit_is_read_too,
        a_function_that_is_replaced_by_a_volatile_one_is_forwarded,
        a_portal_does_not_see_what_is_written_after_its_bind,
        a_fast_path_call_does_not_miss_its_transactions_writes,
        pg_dump_works_with_forwarding_on,
    );
}

const TABLE: &str = "CREATE TABLE t (a int PRIMARY KEY); INSERT INTO t VALUES (1), (2)";

fn sum(client: &mut Client) -> String {
    value(client, "SELECT sum(a) FROM t")
}

fn only_what_needs_the_writer_moves_a_transaction(rig: &Rig) {
    rig.define(TABLE);
    let mut session = rig.session(0);
    for (statement, moves) in [
        ("TABLE t", false),
        (
            "SELECT random(), clock_timestamp(), gen_random_uuid(), pg_sleep(0)",
            false,
        ),
        ("SELECT set_config('app.a', 'b', true)", false),
        ("SELECT pg_is_in_recovery(), pg_last_wal_replay_lsn()", false),
        ("SELECT count(*) FROM pg_stat_activity, pg_locks", false),
        ("SELECT quorum.wait_for_lsn('0/1')", false),
        ("SELECT * FROM t TABLESAMPLE SYSTEM (50)", false),
        ("EXPLAIN DELETE FROM t", false),
        ("PREPARE unused AS DELETE FROM t", false),
        ("SAVEPOINT a; SET work_mem = '5MB'", false),
        ("TABLE t FOR KEY SHARE", true),
        ("LOCK t IN ACCESS SHARE MODE", true),
        ("NOTIFY channel", true),
        ("SELECT pg_advisory_xact_lock(1)", true),
        ("SELECT pg_current_xact_id()", true),
        ("SELECT txid_current()", true),
        ("SAVEPOINT a; DELETE FROM t; ROLLBACK TO a", true),
    ] {
        execute(&mut session, &format!("BEGIN; {statement}"));
        assert_eq!(rig.runs_on_the_writer(&mut session), moves, "{statement}");
        execute(&mut session, "ROLLBACK");
    }
}

fn every_session_of_the_replica_sees_a_commit(rig: &Rig) {
    rig.define("CREATE TABLE t AS SELECT 0 AS a");
    let mut session = rig.session(0);
    let mut other = connect(&rig.replica(0).uri());
    for number in 1..=100 {
        let update = format!("UPDATE t SET a = {number}");
        match number % 3 {
            0 => execute(&mut session, &update),
            1 => execute(&mut session, &format!("BEGIN; {update}; COMMIT")),
            _ => assert_eq!(session.execute(&update, &[]).expect("update"), 1),
        }
        assert_eq!(sum(&mut other), number.to_string());
    }
}

fn advisory_locks_exclude_sessions_on_the_writer_until_their_session_ends(rig: &Rig) {
    let mut session = rig.session(0);
    execute(&mut session, "SELECT pg_advisory_lock(1)");
    let try_lock = "SELECT pg_try_advisory_xact_lock(1)";
    assert_eq!(value(&mut rig.writer(), try_lock), "f");
    assert_eq!(value(&mut rig.session(0), try_lock), "f");
    drop(session);
    rig.wait_on_writer(try_lock);
}

fn a_cancel_and_a_timeout_reach_the_companion(rig: &Rig) {
    rig.define(TABLE);
    let mut holder = rig.writer();
    execute(&mut holder, "BEGIN; DELETE FROM t WHERE a = 1");
    let mut session = rig.session(0);
    let pid = backend_pid(&mut session);
    execute(&mut session, "BEGIN; INSERT INTO t VALUES (10); SAVEPOINT a");
    let blocked = "DELETE FROM t WHERE a = 1";
    thread::scope(|scope| {
        scope.spawn(|| {
            rig.wait_for_a_lock_wait();
            cancel(pid);
        });
        assert_eq!(code(&mut session, blocked), "57014");
    });
    for (timeout, expected) in [("statement_timeout", "57014"), ("lock_timeout", "55P03")] {
        execute(
            &mut session,
            &format!("ROLLBACK TO a; SET LOCAL {timeout} = '1s'"),
        );
        assert_eq!(code(&mut session, blocked), expected);
        rig.wait_on_writer("SELECT NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted)");
    }
    execute(&mut session, "ROLLBACK TO a; INSERT INTO t VALUES (20); COMMIT");
    assert_eq!(sum(&mut session), "33");
}

fn a_terminated_session_releases_its_locks(rig: &Rig) {
    rig.define(TABLE);
    let mut holder = rig.writer();
    execute(&mut holder, "SELECT pg_advisory_lock(1)");
    // The driver reports only the end of the connection, if that arrives together with the error.
    let mut session = Wire::open(rig.replica(0));
    let terminate = format!("SELECT pg_terminate_backend({})", session.pid);
    thread::scope(|scope| {
        scope.spawn(|| {
            rig.wait_for_a_lock_wait();
            execute(&mut connect(&rig.replica(0).uri()), &terminate);
        });
        let answers = session.run(Protocol::Simple, &["DELETE FROM t; SELECT pg_advisory_lock(1)"]);
        assert!(answers.last().unwrap().contains("C57P01"), "{answers:?}");
    });
    rig.wait_on_writer("SELECT count(*) = 2 FROM (TABLE t FOR UPDATE SKIP LOCKED) free");
}

fn a_session_that_loses_its_companion_ends(rig: &Rig) {
    rig.define(TABLE);
    let mut session = rig.session(0);
    let companion = value(&mut session, "BEGIN; DELETE FROM t; SELECT pg_backend_pid()");
    let terminate = format!("SELECT pg_terminate_backend({companion}, 60000)");
    assert_eq!(value(&mut rig.writer(), &terminate), "t");
    assert!(session.batch_execute("COMMIT").is_err());
    assert!(session.batch_execute("SELECT").is_err());
    assert_eq!(sum(&mut rig.writer()), "3");
}

fn a_deadlock_with_a_session_on_the_writer_is_detected(rig: &Rig) {
    rig.define(TABLE);
    let (mut direct, mut session) = (rig.writer(), rig.session(0));
    execute(
        &mut direct,
        "SET deadlock_timeout = '1h'; BEGIN; DELETE FROM t WHERE a = 1",
    );
    execute(&mut session, "BEGIN; DELETE FROM t WHERE a = 2");
    thread::scope(|scope| {
        scope.spawn(|| execute(&mut direct, "DELETE FROM t WHERE a = 2"));
        rig.wait_for_a_lock_wait();
        // The error releases the locks, before any ROLLBACK.
        assert_eq!(code(&mut session, "DELETE FROM t WHERE a = 1"), "40P01");
    });
}

fn a_notification_reaches_listeners_at_the_commit(rig: &Rig) {
    let mut listener = rig.writer();
    execute(&mut listener, "LISTEN channel");
    let mut session = rig.session(0);
    execute(
        &mut session,
        "BEGIN; NOTIFY channel, 'lost'; ROLLBACK; NOTIFY channel, 'sent'",
    );
    let mut notifications = listener.notifications();
    let first = notifications.timeout_iter(PATIENCE).next().expect("listen");
    assert_eq!(first.expect("a notification").payload(), "sent");
}

fn binary_parameters_and_results_are_exact(rig: &Rig) {
    rig.define("CREATE TABLE t (a bigint, b float8, c bytea, d text, e text[], f boolean, g timestamptz)");
    let mut session = rig.session(0);
    // With these, the text of a value loses digits, or names a zone that means another one as input.
    execute(
        &mut session,
        "SET extra_float_digits = -10; SET datestyle = SQL; SET timezone = 'Asia/Kolkata'",
    );
    let bytes = Vec::from_iter((0..300_000).map(|index| index as u8));
    let (number, text, list) = (0.1 + 0.2, "'; \\ $1 é", vec![Some("a,\"b"), None]);
    let moment = std::time::UNIX_EPOCH + std::time::Duration::from_micros(1_600_000_000_123_456);
    let parameters: [&(dyn ToSql + Sync); 7] =
        [&i64::MIN, &number, &bytes, &text, &list, &None::<bool>, &moment];
    let insert = "INSERT INTO t VALUES ($1, $2, $3, $4, $5, $6, $7) RETURNING *";
    let returned = session.query_one(insert, &parameters).expect("insert");
    for row in [returned, rig.writer().query_one("TABLE t", &[]).expect("read")] {
        assert_eq!((row.get(0), row.get(1), row.get(3)), (i64::MIN, number, text));
        assert!(row.get::<_, &[u8]>(2) == bytes);
        assert_eq!(row.get::<_, Vec<Option<&str>>>(4), list);
        assert_eq!((row.get(5), row.get(6)), (None::<bool>, moment));
    }
    // The statement uses neither the first parameter, nor the type that it would infer for the second.
    let typed = session.query_typed(
        "DELETE FROM t RETURNING pg_typeof($2)::text",
        &[(&1_i32, Type::INT4), (&2_i16, Type::INT2)],
    );
    assert_eq!(typed.expect("delete")[0].get::<_, &str>(0), "smallint");
}

fn a_large_result_arrives_whole(rig: &Rig) {
    rig.define("CREATE TABLE t (a int)");
    let insert = "INSERT INTO t SELECT generate_series(1, 20000) RETURNING a, repeat('x', 1000)";
    let rows = rig.session(0).query(insert, &[]).expect("insert");
    assert!(rows.iter().map(|row| row.get::<_, i32>(0)).eq(1..=20_000));
}

/// JDBC reads like this if it has a fetch size.
fn a_portal_returns_its_rows_in_parts_and_writes_once(rig: &Rig) {
    rig.define("CREATE TABLE t (a int)");
    let mut session = rig.session(0);
    let mut transaction = session.transaction().expect("begin");
    for query in [
        "INSERT INTO t SELECT generate_series(1, 5) RETURNING a",
        "SELECT a FROM t ORDER BY a",
    ] {
        let portal = transaction.bind(query, &[]).expect("bind");
        for expected in [&[1, 2][..], &[3, 4], &[5]] {
            let rows = transaction.query_portal(&portal, 2);
            let rows = rows.unwrap_or_else(|error| panic!("{query}: {}", message(&error)));
            assert_eq!(
                Vec::from_iter(rows.iter().map(|row| row.get::<_, i32>(0))),
                expected
            );
            transaction.batch_execute("SELECT 1").expect("another statement");
        }
    }
    transaction.commit().expect("commit");
    assert_eq!(sum(&mut session), "15");
}

fn a_cursor_from_before_the_move_keeps_its_rows(rig: &Rig) {
    rig.define(TABLE);
    let mut session = rig.session(0);
    assert_eq!(
        value(
            &mut session,
            "BEGIN; DECLARE c CURSOR FOR TABLE t ORDER BY a; FETCH c"
        ),
        "1"
    );
    execute(&mut session, "DELETE FROM t");
    match session.query_one("FETCH c", &[]) {
        Ok(row) => assert_eq!(row.get::<_, i32>(0), 2),
        Err(error) => assert_eq!(error.code(), Some(&SqlState::FEATURE_NOT_SUPPORTED)),
    }
}

fn explain_analyze_writes_on_the_writer_or_is_refused(rig: &Rig) {
    rig.define(TABLE);
    let mut session = rig.session(0);
    match session.batch_execute("EXPLAIN ANALYZE INSERT INTO t VALUES (3)") {
        Ok(()) => assert_eq!(sum(&mut session), "6"),
        Err(error) => assert_eq!(error.code(), Some(&SqlState::FEATURE_NOT_SUPPORTED)),
    }
    execute(&mut session, "BEGIN; DELETE FROM t");
    match session.query("EXPLAIN ANALYZE TABLE t", &[]) {
        Ok(rows) => assert!(rows[0].get::<_, &str>(0).contains(" rows=0")),
        Err(error) => assert_eq!(error.code(), Some(&SqlState::FEATURE_NOT_SUPPORTED)),
    }
}

fn turning_forwarding_off_does_not_split_a_transaction(rig: &Rig) {
    rig.define(TABLE);
    let mut session = rig.session(0);
    execute(&mut session, "BEGIN; INSERT INTO t VALUES (3)");
    execute(&mut session, "SET pg_quorum.forward_writes = off");
    assert_eq!(sum(&mut session), "6");
    execute(&mut session, "COMMIT");
    assert_eq!(sum(&mut session), "6");
    assert_eq!(code(&mut session, "DELETE FROM t"), "25006");
}

fn idle_timeouts_count_the_sessions_time_and_not_the_companions(rig: &Rig) {
    rig.define(TABLE);
    let mut session = rig.session(0);
    let busy = "SELECT pg_sleep(3); INSERT INTO t VALUES (4); RESET idle_session_timeout";
    execute(
        &mut session,
        "SET idle_session_timeout = '2s'; INSERT INTO t VALUES (3)",
    );
    execute(&mut session, busy);
    assert_eq!(sum(&mut session), "10");
    execute(
        &mut session,
        "SET idle_in_transaction_session_timeout = '1s'; BEGIN; DELETE FROM t",
    );
    rig.wait_on_writer("SELECT count(*) = 4 FROM (TABLE t FOR UPDATE SKIP LOCKED) free");
    assert!(session.batch_execute("COMMIT").is_err());
}

fn an_asynchronous_commit_is_read_too(rig: &Rig) {
    rig.define("CREATE TABLE t AS SELECT 0 AS a");
    let mut session = rig.session(0);
    execute(&mut session, "SET synchronous_commit = off");
    for number in 1..=20 {
        let inside = "SELECT set_config('synchronous_commit', 'off', true);".repeat(number % 2);
        execute(&mut session, &format!("UPDATE t SET a = {number}; {inside}"));
        assert_eq!(sum(&mut session), number.to_string());
    }
    assert_eq!(value(&mut session, "SHOW synchronous_commit"), "off");
}

fn a_function_that_is_replaced_by_a_volatile_one_is_forwarded(rig: &Rig) {
    let function = "CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE plpgsql";
    rig.define(&format!("{TABLE}; {function} STABLE AS 'BEGIN RETURN 0; END'"));
    let mut session = rig.session(0);
    let call = session.prepare("SELECT f()").expect("prepare");
    session.execute(&call, &[]).expect("call");
    rig.define(&format!(
        "{function} AS 'BEGIN INSERT INTO t VALUES (3); RETURN 0; END'"
    ));
    session.execute(&call, &[]).expect("call");
    assert_eq!(sum(&mut session), "6");
}

fn a_portal_does_not_see_what_is_written_after_its_bind(rig: &Rig) {
    rig.define(TABLE);
    let mut session = rig.session(0);
    let mut transaction = session.transaction().expect("begin");
    transaction
        .batch_execute("INSERT INTO t VALUES (3)")
        .expect("insert");
    let portal = transaction.bind("TABLE t", &[]).expect("bind");
    let rows = transaction
        .batch_execute("DELETE FROM t")
        .and_then(|()| transaction.query_portal(&portal, 0));
    match rows {
        Ok(rows) => assert_eq!(rows.len(), 3),
        Err(error) => assert_eq!(error.code(), Some(&SqlState::FEATURE_NOT_SUPPORTED)),
    }
}

fn a_fast_path_call_does_not_miss_its_transactions_writes(rig: &Rig) {
    rig.define(&format!(
        "{TABLE}; CREATE FUNCTION total() RETURNS bigint LANGUAGE sql STABLE AS 'SELECT sum(a) FROM t'"
    ));
    let function = value(&mut rig.writer(), "SELECT 'total'::regproc::oid")
        .parse()
        .expect("an OID");
    let mut wire = Wire::open(rig.replica(0));
    assert!(wire.call(function)[0].ends_with('3'));
    wire.run(Protocol::Simple, &["BEGIN", "INSERT INTO t VALUES (4)"]);
    let answer = &wire.call(function)[0];
    assert!(answer.ends_with('7') || answer.contains("|C0A000|"), "{answer}");
}

fn pg_dump_works_with_forwarding_on(rig: &Rig) {
    rig.define(&format!(
        "{TABLE}; CREATE SEQUENCE numbers; INSERT INTO t VALUES (12345)"
    ));
    let mut pg_dump = Command::new(rig.replica(0).binaries.postgres("pg_dump"));
    let dump = capture(pg_dump.arg(rig.uri("postgres", 0))).expect("pg_dump");
    assert!(dump.contains("\n12345\n"));
}
