//! `pg_quorum.hibernate_cache`.

use std::os::unix::fs::MetadataExt;

use deployment::ShutdownMode;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::{c_library, replica, sql, wait_for};

use crate::admission::setup::{TIMEOUT, configure, prepare};

const ROWS: &str = "20000";

/// Returns a stopped server with the tables `logged` and `only_here`.
pub fn hibernated(name: &str) -> Cluster {
    let cluster = prepare(name);
    configure(&cluster.server, "pg_quorum.hibernate_cache", "on");
    cluster.start_server();
    sql::execute(
        &mut cluster.connect(),
        &format!(
            "CREATE EXTENSION pg_quorum;
             CREATE TABLE logged AS SELECT repeat('x', 200) FROM generate_series(1, {ROWS});
             CREATE UNLOGGED TABLE only_here AS TABLE logged"
        ),
    );
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    cluster
}

pub fn has_unlogged_rows(cluster: &Cluster) -> bool {
    sql::value(&mut cluster.connect(), "SELECT count(*) FROM only_here") == ROWS
}

pub fn has_cache(cluster: &Cluster) -> bool {
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM logged"), ROWS);
    replica::counter(&mut client, "pages_fetched") < 300
}

/// Starts the server with a `syncfs` that lasts until the stop, where it ends with `outcome`. Then starts the server again.
pub fn restart_with_write_out(cluster: &Cluster, outcome: &str) {
    let library = c_library::start_with_preloaded(cluster, "held_syncfs");
    assert!(!cluster.server.pgdata.join("in_syncfs").exists());
    let fetched_wal =
        "SELECT file_offset FROM pg_control_checkpoint(), pg_walfile_name_offset(checkpoint_lsn)";
    assert!(
        sql::value(&mut cluster.connect(), fetched_wal)
            .parse::<u32>()
            .unwrap()
            < 1 << 20
    );
    assert!(has_cache(cluster) && has_unlogged_rows(cluster));
    let outcome = library.with_added_extension(outcome);
    std::fs::write(&outcome, "").unwrap();
    let postmaster = cluster.server.postmaster().unwrap();
    deployment::kill(postmaster, deployment::Signal::INT);
    wait_for("the stop writes out", TIMEOUT, || {
        cluster.server.pgdata.join("in_syncfs").exists()
    });
    assert!(deployment::wait_until_reaped(postmaster, TIMEOUT));
    cluster.start_server();
}

#[test]
fn a_hibernated_cache_takes_little_memory_and_wakes_without_a_write_out_unless_a_write_was_lost() {
    let cluster = hibernated("admission-hibernation");
    let table = pgdata::presence_table_path(&cluster.server.pgdata).unwrap();
    let bytes = table.metadata().unwrap().blocks() * 512;
    assert!(bytes < 256 << 10, "{bytes}");
    restart_with_write_out(&cluster, "fails");
    assert!(cluster.server_log().contains("a file system has lost writes"));
    assert!(!has_cache(&cluster) && !has_unlogged_rows(&cluster));
}
