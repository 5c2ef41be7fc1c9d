//! A replica's files are as of its attach, but its redo begins at the checkpoint before that.

use deployment::{Settings, ShutdownMode};
use pg_quorum_tests::replica::content;
use pg_quorum_tests::sql;

use crate::recovery::pair::{Pair, SUBTRANSACTIONS, start, wait_for_log};

#[test]
fn a_replica_attaches_in_the_middle_of_anything() {
    let pair = Pair::start_with(
        "attach",
        &Settings::default().with("track_commit_timestamp", "on"),
    );
    files_have_changed_since_the_checkpoint(&pair);
    transactions_are_prepared_around_the_checkpoint(&pair);
    many_subtransactions_are_running(&pair);
}

/// 018
fn files_have_changed_since_the_checkpoint(pair: &Pair) {
    pair.write(
        "CREATE EXTENSION pg_visibility; CREATE TABLE dropped (a int); \
         CREATE TABLE regrown AS SELECT generate_series(1, 5000) AS a; VACUUM regrown; CHECKPOINT; \
         DELETE FROM regrown WHERE a > 300; VACUUM regrown; \
         INSERT INTO regrown SELECT generate_series(1, 3000); VACUUM regrown; \
         INSERT INTO dropped SELECT generate_series(1, 1000); DELETE FROM dropped; VACUUM dropped; DROP TABLE dropped; \
         BEGIN; CREATE TABLE new (a int PRIMARY KEY); INSERT INTO new VALUES (1); TRUNCATE new; \
         COPY new FROM PROGRAM 'seq 1000' FREEZE; SAVEPOINT s; TRUNCATE new; ROLLBACK TO s; COMMIT",
    );
    pair.restart_replica();
    assert_eq!(content(&mut pair.reader()), content(&mut pair.cluster.connect()));
    for query in [
        "SELECT pg_relation_size('regrown')",
        "SELECT pg_visibility_map_summary('regrown')",
        "SELECT max(pg_xact_commit_timestamp(xmin)) FROM regrown",
    ] {
        assert_eq!(pair.read(query), pair.on_writer(query), "{query}");
    }
}

/// 009. Transactions are prepared before and after the checkpoint, and end before and after the attach.
fn transactions_are_prepared_around_the_checkpoint(pair: &Pair) {
    let prepare = |a: u32| {
        pair.write(&format!(
            "BEGIN; SAVEPOINT s; INSERT INTO t VALUES ({a}); PREPARE TRANSACTION '{a}'"
        ))
    };
    prepare(1);
    prepare(10);
    pair.write("CHECKPOINT");
    prepare(100);
    prepare(1000);
    pair.write("COMMIT PREPARED '1'; COMMIT PREPARED '100'");
    pair.restart_replica();
    assert_eq!(pair.read("SELECT sum(a) FROM t"), "101");
    pair.write("COMMIT PREPARED '10'; COMMIT PREPARED '1000'");
    assert_eq!(pair.read("SELECT sum(a) FROM t"), "1111");
}

/// 012
fn many_subtransactions_are_running(pair: &Pair) {
    pair.write("TRUNCATE t");
    let mut writer = pair.cluster.connect();
    sql::execute(&mut writer, &format!("BEGIN; {SUBTRANSACTIONS}"));
    assert_eq!(pair.read("SELECT count(*) FROM t"), "0");
    pair.replica.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    pair.write("CHECKPOINT");
    pair.wait_until_nodes_know_the_end();
    // As any standby, the replica opens only after the transaction has ended.
    let replica = pair.replica.clone();
    let starting = std::thread::spawn(move || start(&replica));
    wait_for_log(&pair.replica, "more than 64 subtransactions");
    sql::execute(&mut writer, "COMMIT");
    pair.write("CHECKPOINT");
    starting.join().expect("the replica starts");
    assert_eq!(pair.read("SELECT count(*) FROM t"), "100");
}

/// The checkpoint lists the transaction as running, but its commit record is before the redo point. No later transaction
/// ends, which would make it visible.
#[test]
fn a_commit_that_waited_during_the_checkpoint_is_visible() {
    let pair = Pair::start("waiting-commit");
    pair.during_a_waiting_commit("INSERT INTO t VALUES (1)", |writer| {
        sql::execute(writer, "CHECKPOINT")
    });
    pair.restart_replica();
    assert_eq!(sql::value(&mut pair.reader(), "SELECT count(*) FROM t"), "1");
}
