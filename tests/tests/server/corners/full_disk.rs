//! A full disk under the local page cache.

use deployment::ShutdownMode;
use pg_quorum_tests::checks::{assert_same_dump, check_everything, dump};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::{eviction, is_full, sql};
use postgres::error::SqlState;

use super::small_cluster;

const DISK_MEGABYTES: u64 = 28;

/// The cache has no limit but the disk, which fills up. Cold pages make room for what is read and written, even for
/// what has no place in storage. A write that finds no room gets an error, and nothing is lost.
#[test]
fn a_full_disk_under_the_cache_makes_it_smaller_and_loses_nothing() {
    let mut cluster = small_cluster("full-disk");
    let place = cluster.layout.root.join("small");
    let disk = LoopDisk::mount(&cluster.server.account, &place, DISK_MEGABYTES);
    let (mut client, mut other) = (cluster.connect(), cluster.connect());
    sql::execute(
        &mut client,
        &format!("CREATE TABLESPACE small LOCATION '{}'", place.display()),
    );
    sql::execute(
        &mut client,
        "CREATE TABLE t (a int PRIMARY KEY USING INDEX TABLESPACE small, b text) \
         WITH (autovacuum_enabled = off) TABLESPACE small; CHECKPOINT",
    );
    assert_eq!(eviction::cache(&mut client, "pages_dropped"), 0);
    for first in (1..=60_000).step_by(5000) {
        sql::execute(
            &mut client,
            &format!(
                "INSERT INTO t SELECT g, repeat(md5(g::text), 28) FROM generate_series({first}, {first} + 4999) g"
            ),
        );
    }
    let size: u64 = sql::value(&mut client, "SELECT pg_total_relation_size('t') >> 20")
        .parse()
        .expect("a number");
    assert!(size > 2 * DISK_MEGABYTES, "{size} MB on the small disk");
    let look = "SELECT count(*) || ' ' || sum(a) || ' ' || count(*) FILTER (WHERE b = repeat(md5(a::text), 28)) FROM t";
    for _ in 0..2 {
        assert_eq!(sql::value(&mut client, look), "60000 1800030000 60000");
    }
    let dropped = eviction::cache(&mut client, "pages_dropped");
    let refetched = eviction::cache(&mut client, "pages_refetched");
    println!(
        "{size} MB on {} MB: {dropped} pages dropped, {refetched} refetched",
        DISK_MEGABYTES
    );
    assert!(dropped > 4000 && refetched > 4000);

    // Temporary tables exist only here, while the disk is full of pages that storage has, too.
    sql::execute(
        &mut client,
        "SET temp_tablespaces = small; SET temp_buffers = 100; \
         CREATE TEMP TABLE temporary AS SELECT g, repeat('x', 900) FROM generate_series(1, 8000) g",
    );
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM temporary"), "8000");
    assert!(eviction::cache(&mut client, "pages_dropped") > dropped);

    // With more of them than the disk has room for, there is nothing left to drop there, and nothing is dropped on
    // other disks.
    sql::execute(
        &mut other,
        "CREATE TABLE elsewhere AS SELECT g AS a, repeat('x', 900) AS b FROM generate_series(1, 9000) g; CHECKPOINT",
    );
    let error = client
        .batch_execute(
            "CREATE TEMP TABLE larger AS SELECT g, repeat('x', 900) FROM generate_series(1, 40000) g",
        )
        .expect_err("no room");
    assert_eq!(error.code(), Some(&SqlState::DISK_FULL), "{error}");
    println!("{}", sql::message(&error));
    let misses = eviction::cache(&mut other, "misses");
    assert_eq!(sql::value(&mut other, "SELECT sum(a) FROM elsewhere"), "40504500");
    assert_eq!(eviction::cache(&mut other, "misses"), misses);
    // The error arrives before its transaction has removed the table's file. The session does not answer again until
    // that is done.
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM temporary"), "8000");
    // The log is on another disk, so other sessions can read and write.
    assert_eq!(sql::value(&mut other, look), "60000 1800030000 60000");
    for statement in [
        "UPDATE t SET b = '' WHERE a <= 1000",
        "UPDATE t SET b = repeat(md5(a::text), 28) WHERE b = ''",
    ] {
        sql::execute(&mut other, statement);
    }
    sql::execute(&mut other, "CHECKPOINT");
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM temporary"), "8000");
    drop(client);

    check_everything(&cluster.server);
    let before = dump(&cluster.server);
    drop(other);
    cluster.burn_compute();
    drop(disk);
    let _disk = LoopDisk::mount(&cluster.server.account, &place, DISK_MEGABYTES);
    cluster.create_compute();
    cluster.start_server();
    assert_same_dump(&before, &dump(&cluster.server));
    check_everything(&cluster.server);
}

/// The disk of the data directory holds much less than what is written, and WAL and sorts come in bursts. Everything on
/// it except the cache has to stay for a while.
#[test]
fn the_cache_gives_way_to_log_and_temporary_files() {
    let mut cluster = Cluster::nodes_only("small-compute", Plan::default());
    let place = cluster.layout.root.join("small");
    let _disk = LoopDisk::mount(&cluster.server.account, &place, 450);
    cluster.server.pgdata = place.join("pgdata");
    cluster.make_cluster();
    cluster.start_server();
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "CREATE EXTENSION pg_quorum; CREATE TABLE t (a int, b text); SET work_mem = '1MB'",
    );
    let rounds: i64 = if is_full() { 60 } else { 16 };
    for round in 0..rounds {
        let insert = "INSERT INTO t SELECT g, repeat(md5(g::text), 28) FROM generate_series(1, 27000) g";
        sql::execute(&mut client, insert);
        if round % 8 != 7 {
            continue;
        }
        let sort = "SELECT count(*) FROM (SELECT repeat(md5(g::text), 28) AS b FROM generate_series(1, 120000) g \
                    ORDER BY b OFFSET 1) AS sorted";
        assert_eq!(sql::value(&mut client, sort), "119999");
        let log = "SELECT count(pg_logical_emit_message(false, 'burst', repeat('x', 1000000))) FROM generate_series(1, 150)";
        assert_eq!(sql::value(&mut client, log), "150");
    }
    assert!(eviction::cache(&mut client, "pages_dropped") > 5000);
    let sum = format!("{} {}", rounds * 27_000, rounds * 364_513_500);
    let look = "SELECT count(*) || ' ' || sum(a) FROM t";
    assert_eq!(sql::value(&mut client, look), sum);
    drop(client);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster.start_server();
    assert_eq!(sql::value(&mut cluster.connect(), look), sum);
    let log = std::fs::read_to_string(&cluster.server.log).expect("the server's log");
    for word in ["PANIC", "No space left"] {
        let line = log.lines().find(|line| line.contains(word));
        assert_eq!(line, None);
    }
}
