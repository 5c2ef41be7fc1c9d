//! A database that is only started and stopped does not collect epochs.

use deployment::ShutdownMode;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::sql;

#[test]
fn the_history_of_an_idle_volume_stays_short() {
    let mut cluster = Cluster::start("many-starts");
    sql::execute(&mut cluster.connect(), "CREATE TABLE t AS SELECT 7 a");
    for start in 2..=600 {
        cluster.server.stop(ShutdownMode::Fast).unwrap();
        if start % 140 == 0 {
            // The nodes turn little log into pages only while none arrives, as between two real runs.
            pg_quorum_tests::wait_for(
                "the log has become pages",
                std::time::Duration::from_secs(120),
                || cluster.status().iter().all(|node| node.applied_lsn >= node.vdl),
            );
        }
        cluster.start_server();
        let epochs = pgdata::load_attachment(&cluster.server.pgdata)
            .unwrap()
            .unwrap()
            .history
            .entries()
            .len();
        if epochs + 100 < start {
            println!("{epochs} epochs are left after {start} starts");
            cluster.server.stop(ShutdownMode::Fast).unwrap();
            for node in 0..6 {
                cluster.kill_node(node);
                cluster.start_node(node);
            }
            cluster.create_compute();
            cluster.start_server();
            return assert_eq!(sql::value(&mut cluster.connect(), "SELECT a FROM t"), "7");
        }
    }
    panic!("the history was never shortened");
}
