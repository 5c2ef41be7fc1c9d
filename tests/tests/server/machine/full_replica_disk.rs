//! A replica's cache gives way when its disk is full.

use deployment::ShutdownMode;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::sql;

/// Room for the postmaster's own files, but not for a WAL segment.
const LEFT_BYTES: u64 = 256 << 10;

#[test]
fn a_replica_starts_and_reads_on_a_disk_that_is_full() {
    let mut cluster = Cluster::start("full-replica-disk");
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE t WITH (fillfactor = 10) AS SELECT generate_series(1, 150000) a; CHECKPOINT",
    );
    let mut replica = cluster.create_replica();
    let disk = LoopDisk::mount(&replica.account, &cluster.layout.compute("disk"), 1024);
    let moved = disk.path().join("replica");
    deployment::run(replica.account.command("mv").arg(&replica.pgdata).arg(&moved)).expect("mv");
    replica.pgdata = moved;
    let sum = || sql::value(&mut sql::connect(&replica.uri()), "SELECT sum(a) FROM t");
    replica.start().expect("start the replica");
    assert_eq!(sum(), "11250075000");
    replica.stop(ShutdownMode::Immediate).expect("pg_ctl stop");

    disk.sync();
    disk.fill(LEFT_BYTES);
    replica.start().expect("start the replica on a full disk");
    disk.fill(LEFT_BYTES);
    assert_eq!(sum(), "11250075000");
    replica.stop(ShutdownMode::Immediate).expect("pg_ctl stop");
    let log = std::fs::read_to_string(&replica.log).expect("read the log");
    assert!(log.contains("of cached files have been dropped"), "{log}");
}
