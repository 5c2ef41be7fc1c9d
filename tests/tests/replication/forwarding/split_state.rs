//! The state of a session is on two servers. That changes no result, unless the statement is refused.

use std::time::Duration;

use deployment::Signal;
use pg_quorum_tests::replica::wait_until;
use pg_quorum_tests::sql::{connect, execute, value};
use postgres::error::SqlState;

use super::cases::run_cases;
use crate::forwarding::rig::{Rig, code};

#[test]
fn the_state_of_a_session_is_the_same_on_both_servers_or_the_statement_is_refused() {
    run_cases!(
        "forwarding-state",
        a_lock_shows_the_asynchronous_commit_of_its_last_holder,
        a_caught_refusal_fails_its_statement,
        releasing_all_locks_opens_no_companion,
        a_session_sees_its_advisory_lock,
        a_name_never_means_another_cursor,
        xml_is_not_rewritten,
        a_failed_commit_ends_its_chain,
        a_long_setting_comes_back,
        a_prepared_literal_keeps_its_value,
        a_transaction_has_one_now,
        a_refused_fetch_leaves_no_locks,
        a_domain_reports_no_false_violation,
        a_seed_is_for_both_servers,
    );
}

fn a_lock_shows_the_asynchronous_commit_of_its_last_holder(rig: &Rig) {
    rig.define("CREATE TABLE t AS SELECT 0 AS a");
    let (mut writer, mut session) = (rig.writer(), rig.session(0));
    execute(&mut writer, "SET synchronous_commit = off");
    for number in 1..=20 {
        execute(&mut writer, &format!("UPDATE t SET a = {number}"));
        execute(&mut session, "SELECT pg_advisory_lock(1)");
        assert_eq!(value(&mut session, "TABLE t"), number.to_string());
    }
}

fn a_caught_refusal_fails_its_statement(rig: &Rig) {
    rig.define(
        "CREATE TABLE t AS SELECT 1 AS a; CREATE TABLE late (a int);
         CREATE FUNCTION empty() RETURNS void LANGUAGE plpgsql AS 'BEGIN TRUNCATE t; EXCEPTION WHEN OTHERS THEN END';
         CREATE FUNCTION at_commit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN TRUNCATE t; EXCEPTION WHEN OTHERS THEN RETURN NULL; END';
         CREATE CONSTRAINT TRIGGER late AFTER INSERT ON late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION at_commit();
         CREATE FUNCTION add() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (2) RETURNING a';
         CREATE FUNCTION stable(what text) RETURNS void LANGUAGE plpgsql STABLE AS 'BEGIN EXECUTE what; EXCEPTION WHEN OTHERS THEN END'",
    );
    let mut session = rig.session(0);
    assert_eq!(code(&mut session, "INSERT INTO late VALUES (1)"), "0A000");
    for call in [
        "stable('SELECT add()')",
        "stable('SELECT pg_advisory_lock(1)')",
        "empty()",
    ] {
        assert_eq!(code(&mut session, &format!("SELECT {call}")), "0A000", "{call}");
        assert_eq!(
            code(&mut session, &format!("BEGIN; SAVEPOINT s; SELECT {call}")),
            "0A000",
            "{call}"
        );
        execute(&mut session, "ROLLBACK TO s; UPDATE t SET a = a + 1; COMMIT");
    }
    assert_eq!(
        value(
            &mut session,
            "SELECT sum(a) FROM (TABLE t UNION ALL TABLE late) rows"
        ),
        "4"
    );
}

fn releasing_all_locks_opens_no_companion(rig: &Rig) {
    let (mut writer, mut session) = (rig.writer(), rig.session(0));
    execute(
        &mut session,
        "SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL",
    );
    wait_until(
        &mut writer,
        "SELECT count(*) = 1 FROM pg_stat_activity WHERE backend_type = 'client backend'",
    );
    execute(&mut session, "SELECT pg_advisory_lock(1)");
    execute(&mut session, "SELECT pg_advisory_unlock_all()");
    assert_eq!(value(&mut writer, "SELECT pg_try_advisory_lock(1)"), "t");
}

fn a_session_sees_its_advisory_lock(rig: &Rig) {
    let mut session = rig.session(0);
    execute(&mut session, "SELECT pg_advisory_lock(1)");
    let own = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()";
    assert_eq!(value(&mut session, own), "1");
}

fn a_name_never_means_another_cursor(rig: &Rig) {
    let body = "RETURNS refcursor LANGUAGE plpgsql AS 'DECLARE c refcursor; BEGIN OPEN c FOR SELECT 1; RETURN c; END'";
    rig.define(&format!("CREATE TABLE t AS SELECT 1 AS a; CREATE FUNCTION here() {body} STABLE; CREATE FUNCTION there() {body}"));
    for statements in [
        "BEGIN; SELECT here(); SELECT there()",
        "BEGIN; DECLARE c CURSOR FOR TABLE t; FETCH c; DELETE FROM t WHERE CURRENT OF c",
        "BEGIN; DECLARE c CURSOR FOR TABLE t; DO 'BEGIN EXECUTE ''MOVE c''; EXCEPTION WHEN OTHERS THEN END'",
        "DO 'BEGIN EXECUTE ''DECLARE c CURSOR WITH HOLD FOR TABLE t''; END'",
    ] {
        assert_eq!(code(&mut rig.session(0), statements), "0A000", "{statements}");
    }
}

fn xml_is_not_rewritten(rig: &Rig) {
    rig.define("CREATE TABLE t (document xml)");
    let document = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\n<a/>";
    let (mut writer, mut session) = (rig.writer(), rig.session(0));
    if writer.batch_execute("SELECT '<a/>'::xml").is_err() {
        // This build of PostgreSQL lacks libxml, and has no such values.
        return assert_eq!(code(&mut session, "INSERT INTO t VALUES ('<a/>')"), "0A000");
    }
    let insert =
        format!("PREPARE p (xml) AS INSERT INTO t VALUES ($1) RETURNING document; EXECUTE p ('{document}')");
    assert_eq!(value(&mut session, &insert), value(&mut writer, "TABLE t"));
    assert_eq!(value(&mut writer, "SELECT document::text FROM t"), document);
    let nested = "PREPARE q (xml[]) AS INSERT INTO t VALUES ($1[1]); EXECUTE q ('{<a/>}')";
    assert_eq!(code(&mut session, nested), "0A000");
}

fn a_failed_commit_ends_its_chain(rig: &Rig) {
    rig.define("CREATE TABLE t (a int UNIQUE DEFERRABLE INITIALLY DEFERRED)");
    let mut session = rig.session(0);
    execute(&mut session, "SET default_transaction_read_only = on");
    execute(&mut session, "BEGIN READ WRITE; INSERT INTO t VALUES (1), (1)");
    assert_eq!(code(&mut session, "COMMIT AND CHAIN"), "23505");
    assert_eq!(code(&mut session, "INSERT INTO t VALUES (7)"), "25006");

    // An error undoes READ ONLY before the chain inherits it.
    execute(&mut session, "RESET default_transaction_read_only");
    assert_eq!(code(&mut session, "BEGIN READ ONLY; SELECT 1 / 0"), "22012");
    execute(&mut session, "ROLLBACK AND CHAIN");
    execute(&mut session, "INSERT INTO t VALUES (7); COMMIT");
}

fn a_long_setting_comes_back(rig: &Rig) {
    let mut session = rig.session(0);
    for sign in ["a", ","] {
        execute(
            &mut session,
            &format!("DO 'BEGIN PERFORM set_config(''app.long'', repeat(''{sign}'', 100000), false); END'"),
        );
        assert_eq!(value(&mut session, "SHOW app.long"), sign.repeat(100_000));
    }
}

fn a_prepared_literal_keeps_its_value(rig: &Rig) {
    rig.define("CREATE TABLE t (day date)");
    let mut session = rig.session(0);
    let (doubtful, plain) = (
        "INSERT INTO t VALUES ('01/02/2020')",
        "INSERT INTO t VALUES ('2020-01-02')",
    );
    execute(
        &mut session,
        &format!("SET DateStyle = 'ISO, MDY'; PREPARE p AS {doubtful}"),
    );
    let [doubtful, plain] = [doubtful, plain].map(|text| session.prepare(text).expect("prepare"));
    execute(&mut session, "SET DateStyle = 'ISO, DMY'");
    assert_eq!(code(&mut session, "EXECUTE p"), "0A000");
    let refusal = session.execute(&doubtful, &[]).expect_err("a refusal");
    assert_eq!(refusal.code(), Some(&SqlState::FEATURE_NOT_SUPPORTED));
    session.execute(&plain, &[]).expect("insert");
    execute(&mut session, "SET DateStyle = 'ISO, MDY'; EXECUTE p");
    assert_eq!(
        value(&mut session, "SELECT string_agg(day::text, ' ') FROM t"),
        "2020-01-02 2020-01-02"
    );
}

fn a_transaction_has_one_now(rig: &Rig) {
    rig.define(
        "CREATE TABLE t (at timestamptz DEFAULT now()); CREATE ROLE clocked LOGIN; GRANT ALL ON t TO clocked",
    );
    let mut session = connect(&rig.uri("clocked", 0));
    for clock in ["now()", "current_timestamp"] {
        let before = value(&mut session, &format!("BEGIN; SELECT {clock}"));
        assert_eq!(
            value(&mut session, "INSERT INTO t DEFAULT VALUES RETURNING at; COMMIT"),
            before
        );
    }
}

fn a_refused_fetch_leaves_no_locks(rig: &Rig) {
    let mut session = rig.session(0);
    let mut transaction = session.transaction().expect("begin");
    let portal = transaction.bind("SELECT pg_try_advisory_lock(n) FROM generate_series(1, 3) n", &[]);
    assert!(transaction.query_portal(&portal.expect("bind"), 1).is_err());
    rig.wait_on_writer("SELECT count(*) = 0 FROM pg_locks WHERE locktype = 'advisory'");
}

fn a_domain_reports_no_false_violation(rig: &Rig) {
    rig.define(
        "CREATE TABLE t (a int); CREATE FUNCTION is_known(int) RETURNS boolean LANGUAGE sql STABLE AS 'SELECT $1 IN (TABLE t)';
         CREATE DOMAIN known AS int CHECK (is_known(VALUE)); CREATE TABLE links (targets known[])",
    );
    let mut session = rig.session(0);
    assert_eq!(code(&mut session, "INSERT INTO links VALUES ('{1}')"), "23514");
    execute(&mut session, "BEGIN; INSERT INTO t VALUES (1); SAVEPOINT s");
    assert_eq!(code(&mut session, "INSERT INTO links VALUES ('{1}')"), "0A000");
    execute(&mut session, "ROLLBACK TO s; INSERT INTO links VALUES (ARRAY[1])");
    assert_eq!(code(&mut session, "INSERT INTO links VALUES (ARRAY[2])"), "23514");
}

fn a_seed_is_for_both_servers(rig: &Rig) {
    rig.define("CREATE TABLE t (a float8)");
    for seed in ["SELECT setseed(0.5)", "SET seed = 0.5"] {
        let numbers = |mut session| {
            execute(&mut session, seed);
            [
                "SELECT random()",
                "INSERT INTO t VALUES (random()) RETURNING a",
                "SELECT random()",
            ]
            .map(|draw| value(&mut session, draw))
        };
        assert_eq!(numbers(rig.session(0)), numbers(rig.writer()), "{seed}");
    }
}

/// A frozen writer closes no connection. A leader that checks its session with a query must not take that for its lock.
#[test]
fn a_session_ends_when_its_lock_is_lost_with_a_frozen_writer() {
    let mut rig = Rig::start("forwarding-leader", &[1, 0]);
    let (mut leader, uri) = (rig.session(1), rig.uri("postgres", 1));
    let lock = "SELECT pg_try_advisory_lock(7)";
    assert_eq!(value(&mut leader, lock), "t");
    rig.group.cluster.server.signal_everything(Signal::STOP);
    rig.group.wait_for_successor();
    assert_eq!(value(&mut rig.writer(), lock), "t");
    assert!(leader.batch_execute("SELECT 1").is_err());
    assert!(leader.is_valid(Duration::from_secs(60)).is_err());
    assert_eq!(value(&mut connect(&uri), "SELECT 1"), "1");
}
