//! A replica that stands still while the nodes turn later log into pages.

use std::time::Duration;

use pg_quorum_tests::cluster::{Cluster, Plan, parse_lsn};
use pg_quorum_tests::replica::{self, catch_up, content, wait_until};
use pg_quorum_tests::{sql, wait_for};

#[test]
fn a_replica_keeps_its_sessions_and_its_rows_when_the_nodes_have_passed_it() {
    let plan = Plan {
        node_flags: vec!["--log-retention-bytes=0".into()],
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("paused-replica", plan);
    let standby = cluster.create_replica();
    standby.start().expect("start the replica");
    let (mut writer, mut reader) = (cluster.connect(), replica::connect(&standby));
    sql::execute(&mut writer, "SET allow_in_place_tablespaces = on");
    sql::execute(&mut writer, "CREATE TABLESPACE other LOCATION ''");
    sql::execute(
        &mut writer,
        "CREATE TABLE changed AS SELECT generate_series(1, 5000) a; CREATE TABLE dropped AS TABLE changed",
    );
    let before = content(&mut writer);
    catch_up(&mut writer, &mut reader);
    sql::execute(&mut reader, "SELECT pg_wal_replay_pause()");
    wait_until(&mut reader, "SELECT pg_get_wal_replay_pause_state() = 'paused'");

    sql::execute(&mut writer, "UPDATE changed SET a = -a; DROP TABLE dropped");
    sql::execute(&mut writer, "VACUUM changed");
    // More than one file of log, so that the first one could be trimmed.
    sql::execute(
        &mut writer,
        "SELECT pg_logical_emit_message(true, '', repeat('x', 1 << 20)) FROM generate_series(1, 85)",
    );
    let end = parse_lsn(&sql::value(&mut writer, "SELECT pg_current_wal_lsn()")).expect("an LSN");
    // Like a large load, this makes the nodes persist everything before it.
    sql::execute(&mut writer, "ALTER DATABASE template1 SET TABLESPACE other");
    wait_for("the nodes have moved on", Duration::from_secs(120), || {
        cluster.status().iter().all(|node| node.applied_lsn >= end)
    });
    std::thread::sleep(Duration::from_secs(3)); // for a trim
    assert_eq!(content(&mut reader), before);
    sql::execute(&mut reader, "SELECT pg_wal_replay_resume()");
    catch_up(&mut writer, &mut reader);
    assert_eq!(content(&mut reader), content(&mut writer));
}
