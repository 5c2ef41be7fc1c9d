//! Placeholders for transaction state, beside a release that does not know them.

use deployment::{Binaries, Release, Settings, ShutdownMode};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::sql;

/// Restarts the server. Returns whether it has a placeholder then.
fn restart(cluster: &Cluster, mode: ShutdownMode) -> bool {
    cluster.server.stop(mode).unwrap();
    cluster.start_server();
    cluster.server.pgdata.join("pg_commit_ts/0001").is_symlink()
}

fn assert_all_have_timestamps(cluster: &Cluster) {
    let count = "SELECT count(pg_xact_commit_timestamp(xmin)) FROM t";
    assert_eq!(sql::value(&mut cluster.connect(), count), "54000");
}

#[test]
fn an_older_server_keeps_no_placeholder_and_older_nodes_fill_them() {
    let (old, new) = (Release { commit: "aa0334b" }.binaries(), Binaries::locate());
    let settings = Settings::default().with("track_commit_timestamp", "on");
    let mut cluster = Cluster::start_with(
        "placeholders",
        Plan {
            settings,
            ..Plan::default()
        },
    );
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE t (a int); DO $$ BEGIN FOR i IN 1..54000 LOOP BEGIN INSERT INTO t VALUES (i); \
         EXCEPTION WHEN unique_violation THEN NULL; END; END LOOP; END $$",
    );
    assert!(restart(&cluster, ShutdownMode::Immediate));
    cluster.install(&old);
    assert!(!restart(&cluster, ShutdownMode::Fast));
    assert_all_have_timestamps(&cluster);

    cluster.install(&new);
    assert!(restart(&cluster, ShutdownMode::Immediate));
    cluster.install(&old);
    for node in 0..6 {
        cluster.stop_node(node);
        cluster.downgrade_node(node);
        cluster.start_node(node);
    }
    cluster.install(&new);
    assert!(restart(&cluster, ShutdownMode::Fast));
    assert_all_have_timestamps(&cluster);
    assert!(!restart(&cluster, ShutdownMode::Immediate));
    assert_all_have_timestamps(&cluster);
}
