//! Which of the server's files reach its disk before the kernel would write them.

use std::process::Command;

use deployment::{Settings, capture};
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::{c_library, sql};

use crate::machine::disks::ClusterOnDisks;

/// Whether the file's last page was never written back. ext4 gives it a block only then.
fn is_end_unwritten(cluster: &Cluster, file: &str) -> bool {
    let mut filefrag = Command::new("filefrag");
    let extents = capture(filefrag.arg("-v").arg(cluster.server.pgdata.join(file))).expect("filefrag");
    let last = extents.lines().find(|line| line.contains("last,"));
    last.unwrap_or_else(|| panic!("{extents}")).contains("delalloc")
}

#[test]
fn checkpoint_flush_after_applies_to_the_cache() {
    let settings = Settings::default().with("autovacuum", "off");
    let on_disks = ClusterOnDisks::start("writeback", settings);
    let cluster = &on_disks.cluster;
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE TABLE t (a int)");
    sql::execute(&mut client, "CHECKPOINT");
    // The table's pages are then nearly all that the next checkpoint writes, in a period of their own.
    sql::execute(&mut client, "SELECT pg_sleep(0.2)");
    sql::execute(&mut client, "INSERT INTO t SELECT generate_series(1, 10000)");
    sql::execute(&mut client, "CHECKPOINT");

    let path = sql::value(&mut client, "SELECT pg_relation_filepath('t')");
    assert!(!is_end_unwritten(cluster, &path));
}

#[test]
fn commits_wait_for_no_sync_of_a_new_wal_segment() {
    let on_disks = ClusterOnDisks::start("new-segment", Settings::default());
    let cluster = &on_disks.cluster;
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE TABLE t (a int)");
    // A checkpoint may have created a segment in advance, and the kernel may have written one back.
    let is_any_unsynced = (0..4).any(|_| {
        sql::execute(&mut client, "SELECT pg_switch_wal()");
        sql::execute(&mut client, "INSERT INTO t VALUES (1)");
        let segment = sql::value(&mut client, "SELECT pg_walfile_name(pg_current_wal_lsn())");
        is_end_unwritten(cluster, &format!("pg_wal/{segment}"))
    });
    assert!(is_any_unsynced);
}

#[test]
fn large_files_are_written_back_before_the_check_after_a_crash() {
    let settings = Settings::default()
        .with("autovacuum", "off")
        .with("shared_buffers", "16MB")
        .with("bgwriter_flush_after", "0");
    let on_disks = ClusterOnDisks::start("pieces", settings);
    let cluster = &on_disks.cluster;
    let mut client = cluster.connect();
    let load = |number| {
        sql::execute(
            &mut client,
            &format!("CREATE TABLE t{number} AS SELECT generate_series(1, 200000)"),
        );
        sql::value(&mut client, &format!("SELECT pg_relation_filepath('t{number}')"))
    };
    // The kernel may have written one back.
    let path = (0..4).map(load).find(|path| is_end_unwritten(cluster, path));
    let path = path.expect("a file with dirty pages");
    cluster.server.kill_everything().expect("kill the server");

    let library = c_library::start_with_held_syncfs(cluster);
    let is_unwritten = is_end_unwritten(cluster, &path);
    std::fs::write(library.with_added_extension("passes"), "").expect("end the check");
    cluster.wait_until_kept_pages_are_checked();
    assert!(!is_unwritten);
}
