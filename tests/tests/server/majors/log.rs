//! The log: what is written to it, and when it may leave the server.

use deployment::Settings;
use pg_quorum_tests::eviction::evict;
use pg_quorum_tests::replica::{self, catch_up, wait_until};
use pg_quorum_tests::{c_library, sql};
use types::PgMajor;

use crate::majors::{number, start, wait_for_process};

/// The commit is small, so a walsender of 17 and 18 finds all of it in the WAL buffers.
#[test]
fn a_commit_without_a_quorum_reaches_no_replica_and_outlasts_its_timeouts() {
    let (mut cluster, mut observer) = start(
        "undurable",
        &Settings::default().with("pg_quorum.stale_reads_timeout", 0),
    );
    sql::execute(&mut observer, "CREATE TABLE t (a int)");
    let standby = cluster.create_replica();
    standby.start().expect("start the replica");
    let (mut reader, mut writer) = (replica::connect(&standby), cluster.connect());
    sql::execute(
        &mut writer,
        "INSERT INTO t VALUES (1); SET statement_timeout = '3s'",
    );
    catch_up(&mut observer, &mut reader);
    let pid = number(&mut writer, "SELECT pg_backend_pid()");
    [0, 2, 4].into_iter().for_each(|node| cluster.kill_node(node));
    if cluster.server.binaries.major >= PgMajor::V17 {
        sql::execute(&mut writer, "SET transaction_timeout = '3s'");
    }
    let commit = std::thread::spawn(move || writer.batch_execute("INSERT INTO t VALUES (2)"));
    wait_for_process(
        &mut observer,
        &format!("pid = {pid} AND wait_event = 'SyncRep' AND now() - query_start > '4s'"),
    );
    let is_held_back = "SELECT sent_lsn <= quorum.durable_lsn() AND sent_lsn < pg_current_wal_flush_lsn() FROM pg_stat_replication";
    assert_eq!(sql::value(&mut observer, is_held_back), "t");
    assert_eq!(number(&mut observer, "SELECT sum(a) FROM t"), 1);
    assert_eq!(number(&mut reader, "SELECT sum(a) FROM t"), 1);
    assert!(!commit.is_finished());
    cluster.start_node(0);
    commit
        .join()
        .expect("the session")
        .expect("the commit is acknowledged");
    wait_until(&mut reader, "SELECT sum(a) = 3 FROM t");
}

/// Since 16, such a commit does not read the clock, where the commit window opens.
#[test]
fn a_local_commit_whose_time_is_known_already_waits_for_the_quorum() {
    let (mut cluster, mut observer) = start("stop-time", &Settings::default());
    c_library::install(&cluster, "stop_time", &["stop_time() RETURNS timestamptz"]);
    let mut writer = cluster.connect();
    let pid = number(
        &mut writer,
        "SET synchronous_commit = local; SELECT pg_backend_pid()",
    );
    [0, 2, 4].into_iter().for_each(|node| cluster.kill_node(node));
    let commit =
        std::thread::spawn(move || writer.batch_execute("INSERT INTO filler VALUES (0, stop_time())"));
    wait_for_process(&mut observer, &format!("pid = {pid} AND wait_event = 'SyncRep'"));
    assert_eq!(
        number(&mut observer, "SELECT count(*) FROM filler WHERE g = 0"),
        0
    );
    cluster.start_node(0);
    commit
        .join()
        .expect("the session")
        .expect("the commit is acknowledged");
}

/// A page gets a record for its hint bits if it is older than the server's redo point, which shows where that point is.
#[test]
fn hint_bits_cost_no_images_and_light_checkpoints_do_not_move_the_redo_point() {
    const POSITION: &str = "SELECT pg_current_wal_insert_lsn() - '0/0'";
    let (mut cluster, mut client) = start("hint-bits", &Settings::default());
    sql::execute(
        &mut client,
        "CREATE EXTENSION pg_walinspect; CREATE TABLE older AS TABLE filler",
    );
    sql::execute(&mut client, "CHECKPOINT");
    sql::execute(&mut client, "CREATE TABLE newer AS TABLE filler");
    let loaded = sql::value(&mut client, "SELECT pg_current_wal_flush_lsn()");
    // Two segments further on, a light checkpoint is due.
    for _ in 0..2 {
        sql::execute(
            &mut client,
            "SELECT pg_switch_wal(), pg_logical_emit_message(true, '', '')",
        );
    }
    let records = format!("FROM pg_get_wal_records_info('{loaded}', pg_current_wal_flush_lsn())");
    wait_until(
        &mut client,
        &format!("SELECT count(*) > 0 {records} WHERE record_type = 'CHECKPOINT_ONLINE'"),
    );
    let before = number(&mut client, POSITION);
    sql::execute(
        &mut client,
        "SELECT count(*) FROM older; SELECT count(*) FROM newer; SELECT pg_logical_emit_message(true, '', '')",
    );
    let written = number(&mut client, POSITION) - before;
    assert!(
        written < number(&mut client, "SELECT pg_relation_size('older')") / 10,
        "{written} bytes"
    );
    let hints = |table: &str| {
        format!(
            "SELECT count(*) {records} WHERE record_type = 'FPI_FOR_HINT' AND block_ref ~ ('/' || pg_relation_filenode('{table}') || ' fork main')"
        )
    };
    assert!(number(&mut client, &hints("older")) > 500);
    assert_eq!(number(&mut client, &hints("newer")), 0);
    assert!(evict(&mut client, Some("older")) > 500);
    assert_eq!(number(&mut client, "SELECT count(*) FROM older"), 9000);

    cluster.wait_until_caught_up();
    let standby = cluster.create_replica();
    standby.start().expect("start the replica");
    let mut reader = replica::connect(&standby);
    let is_from_light = format!("SELECT redo_lsn >= '{loaded}' FROM pg_control_checkpoint()");
    assert_eq!(sql::value(&mut reader, &is_from_light), "t");
    assert_eq!(number(&mut reader, "SELECT count(*) FROM newer"), 9000);
}

/// On 18, only the record of an update in place has its invalidations.
#[test]
fn a_replicas_session_learns_of_an_update_in_place_that_was_passed_over() {
    let (mut cluster, mut writer) = start("in-place", &Settings::default());
    let standby = cluster.create_replica();
    standby.start().expect("start the replica");
    let mut reader = replica::connect(&standby);
    catch_up(&mut writer, &mut reader);
    assert!(!sql::value(&mut reader, "EXPLAIN TABLE filler").contains("rows=9000 "));
    sql::execute(&mut reader, "SELECT pg_prewarm('filler') + pg_prewarm('filler')");
    sql::execute(&mut writer, "VACUUM (TRUNCATE false) filler");
    catch_up(&mut writer, &mut reader);
    let plan = sql::value(&mut reader, "EXPLAIN TABLE filler");
    assert!(plan.contains("rows=9000 "), "{plan}");
}
