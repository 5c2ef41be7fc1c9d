//! Whatever cannot keep PostgreSQL's semantics fails, and changes nothing.

use pg_quorum_tests::sql::{execute, value};
use postgres::Client;

use crate::forwarding::rig::Rig;

const SCHEMA: &str = "
    CREATE UNLOGGED TABLE unlogged (a int);
    CREATE MATERIALIZED VIEW summary AS TABLE t;
    CREATE TABLE audited (a int);
    CREATE RULE audit AS ON INSERT TO audited DO ALSO UPDATE t SET a = 1;
    CREATE VIEW inbox AS TABLE t;
    CREATE RULE deliver AS ON INSERT TO inbox DO INSTEAD (UPDATE t SET a = 1; UPDATE t SET a = 2);
    CREATE FUNCTION stable_lock() RETURNS void LANGUAGE plpgsql STABLE AS 'BEGIN PERFORM pg_advisory_lock(1); END';
    CREATE FUNCTION run(statement text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE statement; END';
    CREATE FUNCTION change() RETURNS int LANGUAGE sql AS 'UPDATE t SET a = 1 RETURNING a';
    CREATE FUNCTION stable_change() RETURNS int LANGUAGE plpgsql STABLE AS 'BEGIN RETURN change(); END';
    CREATE FUNCTION open_cursor() RETURNS refcursor LANGUAGE plpgsql
      AS 'DECLARE c refcursor := ''c''; BEGIN OPEN c FOR TABLE t; RETURN c; END';
    CREATE PROCEDURE commits() LANGUAGE plpgsql AS 'BEGIN UPDATE t SET a = 1; COMMIT; END'";

/// Refused by themselves, in a moved transaction, and inside a function.
const DDL: [&str; 14] = [
    "CREATE TABLE u (a int)",
    "CREATE TEMPORARY TABLE u (a int)",
    "CREATE TABLE u AS SELECT 1",
    "EXPLAIN ANALYZE CREATE TABLE u AS SELECT 1",
    "CREATE INDEX ON t (a)",
    "ALTER TABLE t ADD b int",
    "DROP TABLE unlogged",
    "CREATE ROLE someone",
    "GRANT ALL ON t TO PUBLIC",
    "COMMENT ON TABLE t IS 'text'",
    "TRUNCATE t",
    "REFRESH MATERIALIZED VIEW summary",
    "ANALYZE t",
    "REINDEX TABLE t",
];
const MOVE: &str = "BEGIN; UPDATE t SET a = 1;";
const OTHERS: [&str; 23] = [
    "SET standard_conforming_strings = off; SELECT change(), 'a\\\\b'",
    "SET datestyle = SQL; SELECT change(), now(), NULL::aclitem",
    "PREPARE echo (bigint) AS SELECT $1; BEGIN; UPDATE t SET a = 1; EXECUTE echo (stable_change())",
    "INSERT INTO audited VALUES (1)",
    "INSERT INTO inbox VALUES (1)",
    "BEGIN; LOCK t",
    "SELECT stable_lock()",
    "BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '00000003-00000002-1'",
    "SELECT 1 INTO u",
    "VACUUM t",
    "CLUSTER",
    "CREATE DATABASE other",
    "COPY t FROM STDIN",
    "COMMIT PREPARED 'name'",
    "ROLLBACK PREPARED 'name'",
    "BEGIN; UPDATE t SET a = 1; PREPARE TRANSACTION 'name'",
    "BEGIN; UPDATE t SET a = 1; DECLARE c CURSOR FOR TABLE t",
    "BEGIN; DECLARE c CURSOR FOR TABLE t FOR UPDATE",
    "BEGIN; SELECT open_cursor(); FETCH c",
    "BEGIN; UPDATE t SET a = 1; COPY t TO STDOUT",
    "COPY (UPDATE t SET a = 1 RETURNING a) TO STDOUT",
    "UPDATE t SET a = 1 RETURNING ROW(a, a)",
    "UPDATE t SET a = 1 RETURNING ARRAY[ROW(a, a)]",
];
/// These keep PostgreSQL's own errors.
const STOCK: [(&str, &str); 8] = [
    ("SELECT change(), most_common_vals FROM pg_stats", "0A000"),
    (
        "PREPARE echo (int) AS SELECT $1; EXECUTE echo (change())",
        "25006",
    ),
    ("LISTEN channel", "25006"),
    ("TABLE unlogged", "0A000"),
    ("SELECT stable_change()", "25006"),
    ("CALL commits()", "2D000"),
    ("DO 'BEGIN UPDATE t SET a = 1; COMMIT; END'", "2D000"),
    (
        "SET default_transaction_isolation = serializable; COMMIT; TABLE t",
        "0A000",
    ),
];

#[test]
fn each_refusal_says_0a000_and_names_the_writer() {
    let rig = Rig::start("forwarding-refusals", &[0]);
    rig.define(SCHEMA);
    let quoted = |statement: &str| statement.replace('\'', "''");
    let ddl = DDL.into_iter().flat_map(|statement| {
        [
            statement.to_owned(),
            format!("{MOVE} {statement}"),
            format!("SELECT run('{}')", quoted(statement)),
        ]
    });
    let mut problems = Vec::new();
    let mut session = rig.session(0);
    let port = rig.group.cluster.server.port.to_string();
    for statements in ddl.chain(OTHERS.map(str::to_owned)) {
        let answer = answer(&mut session, &statements);
        if !answer.starts_with("0A000") || !answer.contains(&port) {
            problems.push(format!("{statements}: {answer}"));
        }
    }
    for (statements, code) in STOCK {
        let answer = answer(&mut rig.session(0), statements);
        if !answer.starts_with(code) {
            problems.push(format!("{statements}: {answer}"));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
    let mut writer = rig.writer();
    assert_eq!(
        value(&mut writer, "SELECT string_agg(t::text, ' ') FROM t"),
        "(0)"
    );
    assert_eq!(
        value(&mut writer, "SELECT count(*) FROM pg_class WHERE relname = 'u'"),
        "0"
    );
    assert_eq!(value(&mut session, "SELECT change()"), "1");
}

/// Runs statements, ends their transaction, and returns the error.
fn answer(session: &mut Client, statements: &str) -> String {
    let answer = match session.batch_execute(statements) {
        Ok(()) => "no error".to_owned(),
        Err(error) => match error.as_db_error() {
            Some(error) => format!("{} {error}", error.code().code()),
            None => panic!("{statements}: {error}"),
        },
    };
    execute(session, "ROLLBACK");
    answer
}
