//! Another writer continues the log.

use deployment::{ShutdownMode, Signal, kill};
use pg_quorum_tests::checks::check_everything;
use pg_quorum_tests::replica::{catch_up, wait_until};
use pg_quorum_tests::{sql, wait_for};

use crate::recovery::pair::{PATIENCE, Pair, SUBTRANSACTIONS, assert_contains, start};

/// 004, 009, 012, 025
#[test]
fn prepared_transactions_and_other_replicas_outlast_takeovers() {
    let mut pair = Pair::start("takeover-prepared");
    let bystander = pair.cluster.create_replica();
    start(&bystander);
    let mut reader = sql::connect(&bystander.uri());
    let rows = "SELECT count(*) FROM t";
    for (mode, end, before) in [
        (ShutdownMode::Fast, "COMMIT", "0"),
        (ShutdownMode::Immediate, "ROLLBACK", "100"),
    ] {
        pair.write(&format!(
            "BEGIN; {SUBTRANSACTIONS}; CREATE TABLE after_{end} (); PREPARE TRANSACTION 'p'"
        ));
        let mut unfinished = pair.cluster.connect();
        sql::execute(&mut unfinished, &format!("BEGIN; {SUBTRANSACTIONS}"));
        assert_eq!(pair.read(rows), before);
        pair.fail_over(mode);
        catch_up(&mut pair.cluster.connect(), &mut reader);
        assert_eq!(
            [
                pair.on_writer(rows),
                pair.read(rows),
                sql::value(&mut reader, rows)
            ],
            [before; 3]
        );
        pair.write(&format!("{end} PREPARED 'p'"));
        catch_up(&mut pair.cluster.connect(), &mut reader);
        assert_eq!(
            [
                pair.on_writer(rows),
                pair.read(rows),
                sql::value(&mut reader, rows)
            ],
            ["100"; 3]
        );
    }
    assert_eq!(
        pair.read("SELECT string_agg(tablename, ' ') FROM pg_tables WHERE tablename ~ '^after_'"),
        "after_commit"
    );
    assert_eq!(
        pair.on_writer("SELECT timeline_id FROM pg_control_checkpoint()"),
        "1"
    );
}

/// 008, 014, 015
#[test]
fn truncated_and_unlogged_tables_are_usable_after_a_takeover() {
    let mut pair = Pair::start("takeover-files");
    pair.create_tablespace("elsewhere");
    pair.write(
        "CREATE UNLOGGED TABLE u (a serial PRIMARY KEY) TABLESPACE elsewhere; INSERT INTO u DEFAULT VALUES; \
         INSERT INTO t SELECT generate_series(1, 10000); DELETE FROM t WHERE a > 500; VACUUM (TRUNCATE off) t; CHECKPOINT",
    );
    assert_eq!(pair.read("SELECT count(*) FROM t"), "500");
    // The free space map has offered the blocks that this removes.
    pair.write("VACUUM t");
    assert_eq!(pair.read("SELECT pg_relation_size('t') / 8192"), "3");
    pair.fail_over(ShutdownMode::Fast);
    assert_eq!(pair.on_writer("SELECT count(*) FROM u"), "0");
    assert_eq!(pair.on_writer("INSERT INTO u DEFAULT VALUES RETURNING a"), "1");
    pair.write("INSERT INTO t SELECT generate_series(501, 5000); DELETE FROM t WHERE a > 1000; VACUUM t");
    pair.cluster.server.kill_everything().expect("kill the writer");
    pair.cluster.start_server();
    assert_eq!(pair.read("SELECT sum(a) FROM t"), "500500");
    check_everything(&pair.cluster.server);
}

/// 026, 039, 043 (continuation records). The writer dies with a record over two WAL segments that only it has.
#[test]
fn a_replica_never_receives_a_record_that_is_lost() {
    let mut pair = Pair::start("lost-record");
    let (mut writer, mut reader) = (pair.cluster.connect(), pair.reader());
    let message = |bytes: u32| format!("SELECT pg_logical_emit_message(false, '', repeat('x', {bytes}))");
    sql::execute(&mut writer, &message(1));
    let mut observer = pair.cluster.connect();
    let is_written = "SELECT pg_current_wal_flush_lsn() - quorum.durable_lsn() > (16 << 20)";
    sql::execute(&mut observer, is_written);
    (0..6).for_each(|node| pair.cluster.kill_node(node));
    let lost = std::thread::spawn(move || writer.batch_execute(&message(24 << 20)));
    wait_until(&mut observer, is_written);
    let durable = sql::value(&mut observer, "SELECT quorum.durable_lsn()");
    pair.cluster.server.kill_everything().expect("kill the writer");
    let _outcome = lost.join().expect("the thread does not panic");
    (0..6).for_each(|node| pair.cluster.start_node(node));
    assert_eq!(
        sql::value(
            &mut reader,
            &format!("SELECT pg_last_wal_receive_lsn() <= '{durable}'")
        ),
        "t"
    );
    pair.cluster.start_server();
    pair.write(&format!("{}; INSERT INTO t VALUES (1)", message(17 << 20)));
    pair.catch_up();
    assert_eq!(sql::value(&mut reader, "SELECT sum(a) FROM t"), "1");
}

/// One node has a tail that the next writer cuts everywhere else. The replica replays the new writer's log before its link
/// worker learns of the new epoch, and then reaches only that node.
#[test]
fn a_node_that_missed_a_takeover_serves_no_page_of_the_new_log() {
    let mut pair = Pair::start("missed-takeover");
    pair.write("INSERT INTO t SELECT generate_series(1, 100); VACUUM FREEZE t");
    let (mut writer, mut reader) = (pair.cluster.connect(), pair.reader());
    let sum = "SELECT sum(a) FROM t";
    let tail = "DELETE FROM t WHERE a > 50; SELECT pg_logical_emit_message(true, '', repeat('x', 1000000))";
    // Both sessions load the catalogs that they need later. The table's page stays out of the replica's buffers.
    sql::execute(&mut writer, &format!("BEGIN; {tail}; ROLLBACK"));
    catch_up(&mut writer, &mut reader);
    sql::execute(&mut reader, &format!("EXPLAIN {sum}"));
    let processes = deployment::descendants(pair.replica.postmaster().expect("the replica runs"));
    let is_link = |pid: &u32| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|name| name.contains("pg_quorum link"))
    };
    let link = processes.into_iter().find(is_link).expect("a link worker");

    // Otherwise the log of the rehearsal could pass for the tail.
    pair.wait_until_nodes_know_the_end();
    (1..6).for_each(|node| pair.cluster.kill_node(node));
    let lost = std::thread::spawn(move || writer.batch_execute(tail));
    wait_for("one node has the tail", PATIENCE, || {
        pair.cluster
            .status()
            .iter()
            .any(|node| node.scl > node.vdl + 1_000_000)
    });
    pair.cluster.server.kill_everything().expect("kill the writer");
    assert!(lost.join().expect("the thread does not panic").is_err());
    kill(link, Signal::STOP);
    pair.cluster.kill_node(0);
    (1..6).for_each(|node| pair.cluster.start_node(node));
    pair.cluster.start_server();
    pair.write("DELETE FROM t WHERE a > 10");
    catch_up(&mut pair.cluster.connect(), &mut reader);
    pair.cluster.server.kill_everything().expect("kill the writer");
    (1..6).for_each(|node| pair.cluster.kill_node(node));
    pair.cluster.start_node(0);
    kill(link, Signal::CONT);

    sql::execute(&mut reader, "SET statement_timeout = '3s'");
    match reader.query_one(sum, &[]) {
        Ok(row) => panic!("the node has answered, and the sum is {}", row.get::<_, i64>(0)),
        Err(error) => assert_contains(&sql::message(&error), "statement timeout"),
    }
    (1..6).for_each(|node| pair.cluster.start_node(node));
    assert_eq!(sql::value(&mut pair.reader(), sum), "55");
}
