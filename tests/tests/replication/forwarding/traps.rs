//! The mistakes that a simple implementation of forwarding would make.

use std::sync::mpsc::{Receiver, channel};
use std::thread;

use pg_quorum_tests::replica::wait_until;
use pg_quorum_tests::sql::{connect, execute, message, value};
use pg_quorum_tests::wait_for;
use postgres::error::SqlState;
use postgres::{Client, Config, NoTls};

use super::wire::{Protocol, Wire};
use crate::failovers::group::PATIENCE;
use crate::forwarding::rig::{MAX_CONNECTIONS, Rig, code, error};

#[test]
fn a_prepared_select_sees_its_transactions_insert() {
    let rig = Rig::start("forwarding-prepared", &[0]);
    let mut session = rig.session(0);
    let select = session
        .prepare("SELECT count(*) FROM t WHERE a >= $1")
        .expect("prepare");
    let count = |session: &mut Client| session.query_one(&select, &[&0]).expect("count").get::<_, i64>(0);
    execute(&mut session, "PREPARE total AS SELECT count(*) FROM t");
    // After five executions, the plan is kept.
    (0..10).for_each(|_| assert_eq!(count(&mut session), 1));
    for (end, rows) in [("ROLLBACK", 1), ("COMMIT", 2)] {
        assert_eq!(value(&mut session, "BEGIN; EXECUTE total"), "1");
        execute(&mut session, "INSERT INTO t VALUES (1)");
        assert_eq!(count(&mut session), 2);
        assert_eq!(value(&mut session, "EXECUTE total"), "2");
        execute(&mut session, end);
        assert_eq!(count(&mut session), rows);
    }
}

#[test]
fn repeatable_read_loses_no_update_across_replicas() {
    const INCREMENTS: usize = 30;
    let rig = Rig::start("forwarding-repeatable", &[0, 0]);
    let [mut first, mut second] = [0, 1].map(|replica| rig.session(replica));
    for level in ["REPEATABLE READ", "SERIALIZABLE"] {
        let read = format!("BEGIN ISOLATION LEVEL {level}; SELECT a FROM t");
        let before = value(&mut first, &read);
        execute(&mut second, "UPDATE t SET a = a + 1");
        assert_eq!(value(&mut first, "SELECT a FROM t"), before);
        assert_eq!(
            code(&mut first, &format!("UPDATE t SET a = {before} + 1")),
            "40001"
        );
        execute(&mut first, "ROLLBACK");
    }
    thread::scope(|scope| {
        for session in [&mut first, &mut second] {
            scope.spawn(move || (0..INCREMENTS).for_each(|_| increment(session)));
        }
    });
    assert_eq!(
        value(&mut rig.writer(), "SELECT a FROM t"),
        (2 + 2 * INCREMENTS).to_string()
    );

    // The snapshot is the writer's, however much the replica lags.
    rig.pause_replay(0);
    execute(&mut second, "UPDATE t SET a = -1");
    assert_eq!(
        value(
            &mut first,
            "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT a FROM t"
        ),
        "-1"
    );
    execute(&mut second, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY");
    assert!(!rig.runs_on_the_writer(&mut second));
}

/// Reads the number and writes the next one, until that commits.
fn increment(session: &mut Client) {
    loop {
        let before = value(session, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT a FROM t");
        let Err(error) = session.batch_execute(&format!("UPDATE t SET a = {before} + 1; COMMIT")) else {
            return;
        };
        assert_eq!(
            error.code(),
            Some(&SqlState::T_R_SERIALIZATION_FAILURE),
            "{}",
            message(&error)
        );
        execute(session, "ROLLBACK");
    }
}

#[test]
fn an_implicit_transaction_stays_atomic() {
    let rig = Rig::start("forwarding-implicit", &[0]);
    let mut wire = Wire::open(rig.replica(0));
    let insert = "INSERT INTO t VALUES (1)";
    let rows = || value(&mut rig.writer(), "SELECT count(*) FROM t");
    // These fail on the writer, in the replica's planner, and in its parser.
    for last in ["UPDATE t SET a = 1 / a", "SELECT 1 / 0", "TABLE missing"] {
        for protocol in [Protocol::Simple, Protocol::Extended] {
            let answers = wire.run(protocol, &[insert, insert, last]);
            let count = |start| answers.iter().filter(|answer| answer.starts_with(start)).count();
            assert_eq!((count("C INSERT 0 1"), count("E ")), (2, 1), "{answers:?}");
            assert_eq!(rows(), "1", "{protocol:?}: {last}");
        }
    }
    for protocol in [Protocol::Simple, Protocol::Extended] {
        wire.run(protocol, &[insert, insert]);
    }
    let transactions = "SELECT count(DISTINCT xmin::text) FROM t WHERE a = 1";
    assert_eq!(
        (rows(), value(&mut rig.writer(), transactions)),
        ("5".into(), "2".into())
    );
}

/// Redo waits for a lock that the session has taken on the replica. If the session waited for redo with that lock, both
/// would wait until `forward_wait` ends.
#[test]
fn a_commit_beside_ddl_does_not_stall_redo() {
    let rig = Rig::start("forwarding-ddl", &[0]);
    rig.configure("max_standby_streaming_delay", "-1");
    rig.define("CREATE TABLE altered (a int)");
    let (mut session, notices) = session_with_notices(&rig);
    for (column, end) in [("b", "COMMIT"), ("c", "ROLLBACK")] {
        execute(&mut session, "BEGIN; TABLE altered; INSERT INTO t VALUES (1)");
        execute(
            &mut rig.writer(),
            &format!("ALTER TABLE altered ADD {column} int"),
        );
        let mut replica = connect(&rig.replica(0).uri());
        wait_until(
            &mut replica,
            "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)",
        );
        execute(&mut session, end);
        assert_eq!(Vec::from_iter(notices.try_iter()), [""; 0]);
        assert_eq!(value(&mut replica, "SELECT count(*) FROM t"), "2");
        execute(&mut session, &format!("SELECT {column} FROM altered"));
    }
}

#[test]
fn a_companion_has_exactly_the_sessions_rights() {
    let rig = Rig::start("forwarding-rights", &[0]);
    rig.define(
        "CREATE ROLE tenant; CREATE ROLE stranger; CREATE ROLE app LOGIN NOINHERIT IN ROLE tenant;
         CREATE TABLE documents (owner text, body text);
         INSERT INTO documents VALUES ('a', ''), ('b', '');
         ALTER TABLE documents ENABLE ROW LEVEL SECURITY;
         CREATE POLICY own ON documents USING (owner = current_setting('app.tenant', true));
         GRANT ALL ON documents TO tenant;
         CREATE FUNCTION who() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN current_user || '' '' || session_user; END';
         CREATE FUNCTION leave() RETURNS void LANGUAGE plpgsql AS 'BEGIN RESET ROLE; RESET SESSION AUTHORIZATION; END'",
    );
    let update = "WITH changed AS (UPDATE documents SET body = 'x' RETURNING owner) SELECT string_agg(owner, ' ') FROM changed";
    let mut session = connect(&rig.uri("app", 0));
    assert_eq!(code(&mut session, update), "42501");
    execute(&mut session, "SET ROLE tenant");
    assert_eq!(value(&mut session, "SELECT who()"), "tenant app");
    for (change, visible) in [
        ("", ""),
        ("SET app.tenant = 'a'", "a"),
        ("SELECT set_config('app.tenant', 'b', false)", "b"),
        ("BEGIN; SET LOCAL app.tenant = 'a'", "a"),
        ("COMMIT", "b"),
        ("DO 'BEGIN SET app.tenant = ''a''; END'", "a"),
        ("RESET app.tenant", ""),
    ] {
        execute(&mut session, change);
        assert_eq!(value(&mut session, update), visible, "after {change}");
        let read = value(&mut session, "SELECT string_agg(owner, ' ') FROM documents");
        assert_eq!(read, visible, "after {change}");
    }
    assert_eq!(code(&mut session, "INSERT INTO documents VALUES ('b')"), "42501");

    execute(&mut session, "SELECT leave()");
    assert_eq!(value(&mut session, "SELECT who()"), "app app");
    assert_eq!(value(&mut session, "SELECT current_user"), "app");
    for statement in [
        update,
        "DO 'BEGIN SET ROLE stranger; END'",
        "DO 'BEGIN SET SESSION AUTHORIZATION postgres; END'",
        "DO 'BEGIN SET session_replication_role = replica; END'",
        "SELECT pg_switch_wal()",
    ] {
        assert_eq!(code(&mut session, statement), "42501", "{statement}");
    }
    let redirect = "SET pg_quorum.forward_conninfo = 'user=postgres'";
    assert_eq!(code(&mut session, redirect), "55P02");
}

#[test]
fn a_changed_result_type_is_an_error() {
    let rig = Rig::start("forwarding-types", &[0]);
    let mut session = rig.session(0);
    execute(&mut session, "SET pg_quorum.forward_wait = '10ms'");
    for change in [
        "ALTER a TYPE real",
        "ALTER b TYPE varchar(20)",
        "ADD c int",
        "DROP b",
        "DROP a, ADD a int",
    ] {
        rig.define("DROP TABLE t; CREATE TABLE t (a int, b varchar(10))");
        rig.pause_replay(0);
        execute(&mut rig.writer(), &format!("ALTER TABLE t {change}"));
        let insert = "INSERT INTO t DEFAULT VALUES RETURNING *";
        assert_eq!(code(&mut session, insert), "0A000", "{change}");
        assert_eq!(value(&mut rig.writer(), "SELECT count(*) FROM t"), "0");
        rig.resume_replay(0);
        execute(&mut session, insert);
    }
}

#[test]
fn a_session_reads_its_writes_on_a_paused_replica() {
    let rig = Rig::start("forwarding-paused", &[0]);
    let (mut session, notices) = session_with_notices(&rig);
    execute(&mut session, "SET pg_quorum.forward_wait = '50ms'");
    rig.pause_replay(0);
    execute(&mut session, "UPDATE t SET a = 1");
    let warnings = Vec::from_iter(notices.try_iter());
    assert!(
        matches!(&warnings[..], [only] if only.starts_with("WARNING")),
        "{warnings:?}"
    );
    for begin in [
        "",
        "BEGIN;",
        "COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;",
    ] {
        assert_eq!(
            value(&mut session, &format!("{begin} SELECT a FROM t")),
            "1",
            "{begin}"
        );
    }
    assert_eq!(code(&mut session, "UPDATE t SET a = 2"), "25006");
    execute(&mut session, "ROLLBACK");
    assert_eq!(value(&mut rig.session(0), "SELECT a FROM t"), "0");

    rig.resume_replay(0);
    wait_for("the session reads on the replica again", PATIENCE, || {
        !rig.runs_on_the_writer(&mut session)
    });
    assert_eq!(value(&mut session, "SELECT a FROM t"), "1");
}

#[test]
fn forwarding_leaves_room_on_the_writer() {
    let rig = Rig::start("forwarding-room", &[0, 0]);
    rig.define("CREATE ROLE app LOGIN; GRANT ALL ON t TO app");
    let insert = "INSERT INTO t VALUES (1)";
    let quarter = MAX_CONNECTIONS / 4;
    let mut sessions = Vec::from_iter((0..quarter).map(|number| connect(&rig.uri("app", number % 2))));
    sessions.iter_mut().for_each(|session| execute(session, insert));
    let mut late = connect(&rig.uri("app", 1));
    let refusal = error(&mut late, insert);
    assert_eq!(refusal.code(), &SqlState::TOO_MANY_CONNECTIONS, "{refusal}");
    assert!(format!("{refusal}").contains("max_companions"), "{refusal}");
    execute(&mut late, "SELECT FROM t");
    let direct = rig.group.cluster.server.uri().replace("postgres@", "app@");
    execute(&mut connect(&direct), insert);

    sessions.pop();
    wait_for("a companion's place is free again", PATIENCE, || {
        late.batch_execute(insert).is_ok()
    });
    let inserted = value(&mut rig.writer(), "SELECT sum(a) FROM t");
    assert_eq!(inserted, (quarter + 2).to_string());
}

/// Opens a session on the first replica. Its notices begin with their severity.
fn session_with_notices(rig: &Rig) -> (Client, Receiver<String>) {
    let (sender, notices) = channel();
    let mut config: Config = rig.uri("postgres", 0).parse().expect("a URI");
    config.notice_callback(move |notice| drop(sender.send(notice.to_string())));
    (config.connect(NoTls).expect("connect"), notices)
}
