//! `quorum.wait_for_lsn` on a replica, when the log before the LSN removes a row that the statement's snapshot sees.

use deployment::Settings;
use pg_quorum_tests::cluster::Plan;
use pg_quorum_tests::sql;

use crate::failovers::group::{Group, wait_until};
use crate::replica_faults::servers::{run, value};

#[test]
fn a_wait_holds_redo_back_only_if_its_snapshot_is_still_needed() {
    let plan = Plan {
        settings: Settings::default().with("max_standby_streaming_delay", -1),
        ..Plan::default()
    };
    let group = Group::start_with("own-writes", &[0], plan);
    let (writer, replica) = (&group.cluster.server, &group.replicas[0]);
    let alone = "SELECT quorum.wait_for_lsn($1::text::pg_lsn, '20s')";
    let brief = "SELECT quorum.wait_for_lsn($1::text::pg_lsn, '1s')";
    // Redo already waits for this statement when the function is called.
    let late = "SELECT quorum.wait_for_lsn(($1::text || pg_sleep(1)::text)::pg_lsn, '20s')";
    for (before, query, is_reached) in [
        ("", alone, true),
        ("BEGIN; TABLE t", late, true),
        ("BEGIN ISOLATION LEVEL REPEATABLE READ", brief, false),
        ("BEGIN; DECLARE c CURSOR FOR TABLE t", brief, false),
        ("", &format!("{brief}, (TABLE t)"), false),
    ] {
        group.wait_until_all_follow();
        run(replica, "SELECT pg_wal_replay_pause()");
        wait_until(replica, "pg_get_wal_replay_pause_state() = 'paused'");
        run(writer, "UPDATE t SET a = a + 1");
        run(writer, "VACUUM t");
        let written = value(writer, "UPDATE t SET a = a + 1 RETURNING a");
        let lsn = value(writer, "SELECT quorum.durable_lsn()");
        let mut reader = sql::connect(&replica.uri());
        let pid = sql::backend_pid(&mut reader);
        sql::execute(&mut reader, before);
        let row = std::thread::scope(|scope| {
            let waiting = scope.spawn(|| reader.query_one(query, &[&lsn]));
            let waits = format!(
                "SELECT wait_event IN ('SyncRep', 'PgSleep') FROM pg_stat_activity WHERE pid = {pid}"
            );
            while !waiting.is_finished() && value(replica, &waits) != "t" {}
            run(replica, "SELECT pg_wal_replay_resume()");
            waiting.join().expect("no panic").expect("an answer")
        });
        assert_eq!(row.get::<_, bool>(0), is_reached, "{before}; {query}");
        if is_reached {
            assert_eq!(sql::value(&mut reader, "TABLE t"), written);
        }
    }
}
