//! A replica that follows its writer.

use std::process::Command;

use deployment::{Server, Settings, ShutdownMode, Signal, capture, kill};
use pg_quorum_tests::checks::assert_same_dump;
use pg_quorum_tests::postgres_tests::{CORE_REGRESSION_DATABASE, PostgresTests};
use pg_quorum_tests::replica::{catch_up, wait_until};
use pg_quorum_tests::{sql, wait_for};
use postgres::{Client, NoTls};

use crate::recovery::pair::{PATIENCE, Pair, assert_contains, failure, follow, set, start, wait_for_log};

#[test]
fn a_replica_behaves_like_a_streaming_standby() {
    let mut pair = Pair::start_with(
        "streaming",
        &Settings::default().with("recovery_min_apply_delay", "1h"),
    );
    rows_appear_with_their_commit(&pair);
    only_the_writer_writes(&pair);
    redo_pauses_but_is_never_delayed(&pair);
    statistics_go_with_their_objects(&pair);
    a_replica_passes_the_log_on(&mut pair);
    a_killed_backend_ends_in_an_attach(&pair);
}

/// 021
fn rows_appear_with_their_commit(pair: &Pair) {
    let (mut writer, mut reader) = (pair.cluster.connect(), pair.reader());
    for (statements, sum) in [
        ("INSERT INTO t VALUES (1)", "1"),
        ("BEGIN; UPDATE t SET a = 2; UPDATE t SET a = 3", "1"),
        ("COMMIT", "3"),
        ("BEGIN; INSERT INTO t VALUES (10); PREPARE TRANSACTION 'yes'", "3"),
        ("BEGIN; INSERT INTO t VALUES (100); PREPARE TRANSACTION 'no'", "3"),
        ("COMMIT PREPARED 'yes'", "13"),
        ("ROLLBACK PREPARED 'no'", "13"),
    ] {
        sql::execute(&mut writer, statements);
        pair.catch_up();
        assert_eq!(
            sql::value(&mut reader, "SELECT sum(a) FROM t"),
            sum,
            "after {statements}"
        );
    }
}

/// 001
fn only_the_writer_writes(pair: &Pair) {
    pair.write("CREATE SEQUENCE s; SELECT nextval('s'); CREATE UNLOGGED TABLE u (a int)");
    // A sequence is logged 32 values ahead.
    assert_eq!(pair.read("SELECT last_value FROM s"), "33");
    assert_contains(
        &failure(&mut pair.reader(), "INSERT INTO t VALUES (1)"),
        "read-only",
    );
    assert_contains(&failure(&mut pair.reader(), "TABLE u"), "unlogged");
    let (writer, replica) = (pair.cluster.server.port, pair.replica.port);
    for (wanted, first, second) in [("read-write", replica, writer), ("read-only", writer, replica)] {
        let uri = format!(
            "postgresql://postgres@127.0.0.1:{first},127.0.0.1:{second}/postgres?target_session_attrs={wanted}"
        );
        assert_eq!(
            sql::value(&mut sql::connect(&uri), "SHOW port"),
            second.to_string()
        );
    }
}

/// 005, 007
fn redo_pauses_but_is_never_delayed(pair: &Pair) {
    assert_eq!(pair.read("SHOW recovery_min_apply_delay"), "0");
    assert_eq!(
        pair.on_writer("SELECT sync_state FROM pg_stat_replication"),
        "async"
    );
    let mut reader = pair.reader();
    sql::execute(&mut reader, "SELECT pg_wal_replay_pause()");
    wait_until(&mut reader, "SELECT pg_get_wal_replay_pause_state() = 'paused'");
    pair.write("DELETE FROM t");
    let end = pair.on_writer("SELECT quorum.durable_lsn()");
    wait_until(
        &mut reader,
        &format!("SELECT pg_last_wal_receive_lsn() >= '{end}'"),
    );
    let wait = |timeout| format!("SELECT quorum.wait_for_lsn('{end}', '{timeout}')");
    assert_eq!(sql::value(&mut reader, &wait("10 ms")), "f");
    assert_eq!(sql::value(&mut reader, "SELECT count(*) FROM t"), "2");
    sql::execute(&mut reader, "SELECT pg_wal_replay_resume()");
    assert_eq!(sql::value(&mut reader, &wait("2 min")), "t");
    assert_eq!(sql::value(&mut reader, "SELECT count(*) FROM t"), "0");
}

/// 030
fn statistics_go_with_their_objects(pair: &Pair) {
    pair.write("CREATE SCHEMA gone; CREATE TABLE gone.t AS SELECT 1");
    let table = pair.read("SELECT 'gone.t'::regclass::oid FROM gone.t");
    let has_statistics = format!(
        "SELECT pg_stat_have_stats('relation', oid, {table}) FROM pg_database WHERE datname = 'postgres'"
    );
    wait_until(
        &mut pair.reader(),
        &format!("SELECT pg_stat_get_numscans({table}) > 0"),
    );
    assert_eq!(pair.read(&has_statistics), "t");
    pair.write("DROP SCHEMA gone CASCADE");
    assert_eq!(pair.read(&has_statistics), "f");
}

/// 001
fn a_replica_passes_the_log_on(pair: &mut Pair) {
    let second = pair.cluster.create_replica();
    start(&second);
    follow(&second, &pair.replica);
    wait_until(&mut pair.reader(), "SELECT count(*) = 1 FROM pg_stat_replication");
    pair.write("SELECT pg_switch_wal(); INSERT INTO t SELECT generate_series(1, 1000)");
    let mut reader = sql::connect(&second.uri());
    catch_up(&mut pair.cluster.connect(), &mut reader);
    assert_eq!(sql::value(&mut reader, "SELECT count(*) FROM t"), "1000");
    // Without any sender, the log comes from the nodes (002).
    pair.replica.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    pair.write("SELECT pg_switch_wal(); UPDATE t SET a = 3");
    catch_up(&mut pair.cluster.connect(), &mut reader);
    assert_eq!(sql::value(&mut reader, "SELECT sum(a) FROM t"), "3000");
    start(&pair.replica);
    second.stop(ShutdownMode::Fast).expect("pg_ctl stop");
}

/// 013, 016, 022
fn a_killed_backend_ends_in_an_attach(pair: &Pair) {
    const TEMPORARY_FILES: &str = "SELECT count(*) > 0 FROM pg_ls_tmpdir()";
    let mut victim = pair.reader();
    sql::execute(
        &mut victim,
        "TABLE t; SET work_mem = 64; DECLARE c CURSOR WITH HOLD FOR SELECT generate_series(1, 50000)",
    );
    pair.write("UPDATE t SET a = 1; CHECKPOINT; UPDATE t SET a = 2");
    assert_eq!(pair.read(TEMPORARY_FILES), "t");
    sql::execute(&mut pair.reader(), "CHECKPOINT");
    pair.wait_until_nodes_know_the_end();
    kill(
        sql::value(&mut victim, "SELECT pg_backend_pid()")
            .parse()
            .expect("a number"),
        Signal::KILL,
    );
    wait_for_log(&pair.replica, "reinitializing");
    wait_for("the replica answers again", PATIENCE, || {
        Client::connect(&pair.replica.uri(), NoTls).is_ok()
    });
    assert_eq!(sql::value(&mut pair.reader(), "SELECT sum(a) FROM t"), "2000");
    assert_eq!(pair.read(TEMPORARY_FILES), "f");
}

/// Each walsender finds two commits in the local log, of which only the first one is durable. `pg_receivewal` ends if it
/// receives a byte twice.
#[test]
fn a_commit_does_not_wait_for_later_log_on_its_way_to_a_replica() {
    let pair = Pair::start("send-ahead");
    let (mut writer, mut reader) = (pair.cluster.connect(), pair.reader());
    let mut receive = Command::new(pair.replica.binaries.postgres("pg_receivewal"));
    receive.args([
        "--no-loop",
        "--synchronous",
        "--dbname",
        &pair.cluster.server.uri(),
    ]);
    let mut receiver = receive
        .arg("--directory")
        .arg(&pair.cluster.layout.root)
        .spawn()
        .expect("start pg_receivewal");
    let both_have_everything =
        "SELECT count(*) = 2 FROM pg_stat_replication WHERE flush_lsn >= pg_current_wal_flush_lsn()";
    let rows = "SELECT count(*) FROM t";
    assert_eq!(sql::value(&mut reader, rows), "0");
    wait_until(&mut writer, both_have_everything);
    let senders = writer
        .query("SELECT pid::oid FROM pg_stat_replication", &[])
        .expect("list the walsenders");
    let signal_senders = |signal| senders.iter().for_each(|row| kill(row.get(0), signal));
    signal_senders(Signal::STOP);
    sql::execute(&mut writer, "INSERT INTO t VALUES (1)");
    pair.during_a_waiting_commit("INSERT INTO t VALUES (2)", |_| {
        signal_senders(Signal::CONT);
        wait_until(&mut reader, &format!("SELECT ({rows}) > 0"));
        assert_eq!(sql::value(&mut reader, rows), "1");
    });
    assert_eq!(pair.read(rows), "2");
    wait_until(&mut writer, both_have_everything);
    receiver.kill().expect("kill pg_receivewal");
    receiver.wait().expect("wait for pg_receivewal");
}

mod full_length {
    use super::*;

    /// 027. The replica reads the catalogs all the time, so that records are not only passed over.
    #[test]
    fn a_replica_has_the_writers_dump_after_the_core_regression_tests() {
        let pair = Pair::start("stream-regress");
        set(&pair.replica, "max_standby_streaming_delay", "100ms");
        let (writer, directory) = (&pair.cluster.server, pair.cluster.layout.root.join("regress"));
        std::thread::scope(|scope| {
            let tests = scope.spawn(|| PostgresTests::CoreRegression.pass(writer, &directory));
            while !tests.is_finished() {
                // The database may not exist yet, and redo may cancel the query.
                let _outcome = Client::connect(&pair.replica.database_uri(CORE_REGRESSION_DATABASE), NoTls)
                    .and_then(|mut client| {
                        client.batch_execute("SELECT count(*) FROM information_schema.columns")
                    });
                std::thread::sleep(std::time::Duration::from_secs(1));
            }
        });
        // Sequences are logged ahead, unless they are set.
        pair.write_in(
            CORE_REGRESSION_DATABASE,
            "SELECT setval(seqrelid, seqstart) FROM pg_sequence",
        );
        pair.catch_up();
        assert_same_dump(&dump_logged(writer), &dump_logged(&pair.replica));
    }
}

fn dump_logged(server: &Server) -> String {
    let mut command = Command::new(server.binaries.postgres("pg_dumpall"));
    let text =
        capture(command.args(["--no-unlogged-table-data", "--dbname", &server.uri()])).expect("pg_dumpall");
    // These lines have a random key.
    let lines = text
        .lines()
        .filter(|line| !line.starts_with("\\restrict") && !line.starts_with("\\unrestrict"));
    lines.collect::<Vec<_>>().join("\n")
}
