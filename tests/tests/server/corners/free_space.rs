//! Free space maps after every way in which a server can end.

use std::path::Path;

use deployment::{ShutdownMode, Signal, kill};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::replica::counter;
use pg_quorum_tests::{eviction, sql};
use postgres::Client;

use super::{burn, small_cluster};

/// A table in which half of each page is free. All pages are all-visible, so VACUUM will not visit them again.
const HALF_EMPTY_TABLE: [&str; 5] = [
    "DROP TABLE IF EXISTS t",
    "CREATE TABLE t (a int, b text)",
    "INSERT INTO t SELECT g, repeat('x', 500) FROM generate_series(1, 14000) g",
    "DELETE FROM t WHERE a % 2 = 0",
    "VACUUM t",
];
const AS_MUCH_AS_WAS_DELETED: &str =
    "INSERT INTO t SELECT g, repeat('y', 500) FROM generate_series(1, 7000) g";

fn make_half_empty_table(client: &mut Client) {
    for statement in HALF_EMPTY_TABLE {
        sql::execute(client, statement);
    }
}

fn pages(client: &mut Client) -> u64 {
    let size = sql::value(client, "SELECT pg_relation_size('t') / 8192");
    size.parse().expect("pages")
}

fn stop(cluster: &Cluster) {
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
}

fn stop_and_start(cluster: &mut Cluster) {
    stop(cluster);
    cluster.start_server();
}

fn stop_and_move(cluster: &mut Cluster) {
    stop(cluster);
    burn(cluster);
}

fn crash(cluster: &mut Cluster) {
    sql::execute(&mut cluster.connect(), "CHECKPOINT");
    cluster.server.kill_everything().expect("kill the server");
    cluster.start_server();
}

fn crash_and_move(cluster: &mut Cluster) {
    sql::execute(&mut cluster.connect(), "CHECKPOINT");
    burn(cluster);
}

/// Returns the number of free space maps in a data directory. None may exist without the relation's own file.
fn count_maps(pgdata: &Path) -> usize {
    let entries = |directory: &Path| std::fs::read_dir(directory).expect("read a directory").flatten();
    let databases = entries(&pgdata.join("base")).map(|entry| entry.path());
    let files = databases.flat_map(|directory| entries(&directory).map(|entry| entry.path()));
    let maps = files.filter_map(|path| Some(path.to_str()?.strip_suffix("_fsm")?.to_owned()));
    maps.inspect(|main| assert!(Path::new(main).exists(), "{main} is gone, its map is there"))
        .count()
}

/// Ends a server, and starts it or another one.
type End = fn(&mut Cluster);

/// Without its map the table grows by half.
#[test]
fn what_was_free_is_found_after_every_end_of_a_server() {
    let mut cluster = small_cluster("free-space");
    let ends: [(&str, End); 4] = [
        ("a clean stop", stop_and_start),
        ("a clean stop, another directory", stop_and_move),
        ("a crash", crash),
        ("a crash, another directory", crash_and_move),
    ];
    for (end, happen) in ends {
        let mut client = cluster.connect();
        make_half_empty_table(&mut client);
        let before = pages(&mut client);
        drop(client);
        happen(&mut cluster);
        assert!(count_maps(&cluster.server.pgdata) > 10, "after {end}");
        let mut client = cluster.connect();
        sql::execute(&mut client, AS_MUCH_AS_WAS_DELETED);
        let by = pages(&mut client) - before;
        println!("after {end} {before} pages grow by {by}");
        assert!(by < before / 20, "after {end} {before} pages grew by {by}");
    }
}

/// After a kill, a stock server still has the maps that the checkpoint wrote to its disk. Without them, each round adds
/// 130 pages.
#[test]
fn a_table_does_not_grow_when_each_checkpoint_is_followed_by_a_kill() {
    let cluster = small_cluster("free-space-kills");
    sql::execute(&mut cluster.connect(), "CREATE TABLE t (a int, b text)");
    let round = [
        "INSERT INTO t SELECT g, repeat('x', 500) FROM generate_series(1, 2000) g",
        // Keeps VACUUM from truncating the pages before it.
        "INSERT INTO t VALUES (0, 'stays')",
        "DELETE FROM t WHERE a > 0",
        "VACUUM t",
        "CHECKPOINT",
    ];
    let mut sizes = Vec::new();
    for _ in 0..4 {
        let mut client = cluster.connect();
        for statement in round {
            sql::execute(&mut client, statement);
        }
        cluster.server.kill_everything().expect("kill the server");
        cluster.start_server();
        sizes.push(pages(&mut cluster.connect()));
    }
    println!("pages after each round: {sizes:?}");
    assert!(sizes[3] < sizes[0] + 20, "{sizes:?}");
}

/// A database that is copied from another one, and one that is moved, have maps of their own.
#[test]
fn maps_are_copied_and_moved_with_their_database() {
    let mut cluster = small_cluster("free-space-databases");
    let mut client = cluster.connect();
    make_half_empty_table(&mut client);
    let before = pages(&mut client);
    sql::execute(&mut client, "SET allow_in_place_tablespaces = on");
    sql::execute(&mut client, "CREATE TABLESPACE elsewhere LOCATION ''");
    drop(client);
    let mut other = sql::connect(&cluster.server.database_uri("template1"));
    sql::execute(&mut other, "CREATE DATABASE copy TEMPLATE postgres");
    sql::execute(&mut other, "CREATE DATABASE moved TEMPLATE postgres");
    sql::execute(&mut other, "ALTER DATABASE moved SET TABLESPACE elsewhere");
    drop(other);
    crash_and_move(&mut cluster);
    for database in ["copy", "moved"] {
        let mut client = sql::connect(&cluster.server.database_uri(database));
        assert_eq!(pages(&mut client), before);
        sql::execute(&mut client, AS_MUCH_AS_WAS_DELETED);
        let by = pages(&mut client) - before;
        println!("in {database} {before} pages grow by {by}");
        assert!(by < before / 20, "in {database} {before} pages grew by {by}");
    }
}

/// A free space map is a hint: a process that needs one of its pages continues without it.
#[test]
fn a_map_that_no_node_gives_is_taken_for_an_empty_one() {
    let cluster = small_cluster("free-space-away");
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE EXTENSION pg_freespacemap");
    make_half_empty_table(&mut client);
    sql::execute(&mut client, "CHECKPOINT");
    let knows = "SELECT sum(avail) > 1000000 FROM pg_freespace('t')";
    assert_eq!(sql::value(&mut client, knows), "t");
    eviction::evict(&mut client, Some("t"));
    (0..6).for_each(|index| cluster.pause_node(index));
    assert_eq!(sql::value(&mut client, knows), "f");
    (0..6).for_each(|index| cluster.resume_node(index));
    // The empty page that was used instead has not been kept.
    eviction::evict(&mut client, Some("t"));
    assert_eq!(sql::value(&mut client, knows), "t");
}

/// The worker has no lock on the table. A buffer that it filled could outlive a drop or a truncation, and make whoever
/// extends the map, or takes the buffer next, fail or wait forever.
#[test]
fn a_map_is_logged_without_being_read_into_shared_buffers() {
    const BUFFERS_OF_MAP: &str = "SELECT count(*) FROM pg_buffercache WHERE relfilenode = pg_relation_filenode('t') AND relforknumber = 1";
    let plan = Plan {
        settings: eviction::few_buffers(),
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("free-space-buffers", plan);
    let mut client = cluster.connect();
    eviction::prepare(&mut client);
    sql::execute(&mut client, "CREATE EXTENSION pg_buffercache");
    // Ends a round of the worker, which then sleeps.
    sql::execute(&mut client, "CHECKPOINT");
    let worker = cluster.worker("pg_quorum free space");
    kill(worker, Signal::STOP);
    make_half_empty_table(&mut client);
    let before = pages(&mut client);
    eviction::evict(&mut client, Some("t"));
    assert_eq!(sql::value(&mut client, BUFFERS_OF_MAP), "0");
    let logged = counter(&mut client, "free_space_pages_logged");
    kill(worker, Signal::CONT);
    sql::execute(&mut client, "CHECKPOINT");
    assert_eq!(sql::value(&mut client, BUFFERS_OF_MAP), "0");
    assert!(counter(&mut client, "free_space_pages_logged") >= logged + 3);
    drop(client);
    burn(&mut cluster);
    let mut client = cluster.connect();
    sql::execute(&mut client, AS_MUCH_AS_WAS_DELETED);
    assert!(pages(&mut client) - before < before / 20);
}
