//! Each kind of file that a server writes meets a full disk, and gets room from the cache.

use std::time::Duration;

use deployment::{ShutdownMode, Signal, kill};
use pg_quorum_tests::{eviction, sql, wait_for};

use crate::machine::disks::ClusterOnDisks;

/// Kinds of files, and statements that write them.
const WRITERS: [(&str, &[&str]); 10] = [
    (
        "relations",
        &[
            "CREATE TABLE logged AS SELECT generate_series(1, 50000) a",
            "CHECKPOINT",
        ],
    ),
    (
        "unlogged tables",
        &["CREATE UNLOGGED TABLE unlogged AS TABLE logged", "CHECKPOINT"],
    ),
    (
        "temporary tables",
        &[
            "CREATE TEMP TABLE temporary AS TABLE logged",
            "DROP TABLE temporary",
        ],
    ),
    (
        "sorts",
        &["SELECT count(*) FROM (TABLE logged ORDER BY -a OFFSET 1) sorted"],
    ),
    (
        "slots",
        &["SELECT pg_create_logical_replication_slot('s', 'test_decoding')"],
    ),
    (
        "spills of decoding",
        &[
            "UPDATE logged SET a = -a",
            "SELECT count(*) FROM pg_logical_slot_get_changes('s', NULL, NULL)",
        ],
    ),
    (
        "multixacts and two-phase state",
        &[
            "BEGIN; SELECT FROM logged FOR SHARE; SAVEPOINT s; SELECT FROM logged FOR UPDATE; PREPARE TRANSACTION 'p'",
            "CHECKPOINT",
            "COMMIT PREPARED 'p'",
        ],
    ),
    (
        "the commit log",
        &[
            "DO 'BEGIN FOR i IN 1..33000 LOOP PERFORM txid_current(); ROLLBACK; END LOOP; END'",
            "CHECKPOINT",
        ],
    ),
    ("relation maps", &["VACUUM FULL pg_class"]),
    (
        "WAL",
        &["SELECT pg_switch_wal()", "DELETE FROM logged WHERE a = -1"],
    ),
];

#[test]
fn every_kind_of_file_gets_room_on_a_full_disk() {
    let settings = eviction::few_buffers()
        .with("wal_level", "logical")
        .with("max_prepared_transactions", 1)
        .with("work_mem", "64kB")
        .with("logical_decoding_work_mem", "64kB")
        .with("temp_buffers", 100);
    let machine = ClusterOnDisks::start("full-server-disk", settings);
    let (cluster, disk) = (&machine.cluster, &machine.server);
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "CREATE EXTENSION pg_quorum; \
         CREATE TABLE cached WITH (fillfactor = 10) AS SELECT generate_series(1, 150000) a; CHECKPOINT",
    );
    let worker = cluster.worker("pg_quorum cache");
    let fill = |client: &mut postgres::Client| {
        wait_for("the table is cached", Duration::from_secs(60), || {
            sql::value(client, "SELECT quorum.prewarm('cached')") == "0"
                && eviction::cache(client, "cached") > 40 << 20
        });
        // The worker would make room before anything is written.
        kill(worker, Signal::STOP);
        disk.sync();
        disk.fill(0);
    };
    let mut without_need = 0;
    for (kind, statements) in WRITERS {
        fill(&mut client);
        let before = eviction::cache(&mut client, "pages_dropped");
        statements
            .iter()
            .for_each(|statement| sql::execute(&mut client, statement));
        let dropped = eviction::cache(&mut client, "pages_dropped") - before;
        println!("{kind}: {dropped} pages dropped");
        without_need += usize::from(dropped == 0);
        disk.free();
        kill(worker, Signal::CONT);
    }
    // The smallest files may fit into the last blocks.
    assert!(without_need <= 3, "the disk was not full");
    // A stop writes statistics and pg_control, and needs the worker to end.
    fill(&mut client);
    drop(client);
    kill(worker, Signal::CONT);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster.start_server();
    let sums =
        "SELECT ((SELECT sum(a) FROM logged), (SELECT sum(a) FROM unlogged), (SELECT count(*) FROM cached))";
    assert_eq!(
        sql::value(&mut cluster.connect(), sums),
        "(-1250024999,1250025000,150000)"
    );
    let log = cluster.server_log();
    assert!(!log.contains("No space left") && !log.contains("PANIC"), "{log}");
}
